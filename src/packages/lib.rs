//! Package updates with apt or dnf: choosing packages, staging them, installing them offline, and rolling
//! back, from saved packages or from a [`snapshot`] of the root.
//!
//! [`PackageManager`] is the interface to both package managers. [`plans`] stores each plan and its progress.

use std::{collections::BTreeMap, fmt, future::ready, time::Duration};

use futures_util::{FutureExt as _, future::BoxFuture};
use lockkeeper_host::os_release::{distribution, this_distribution};

use self::plans::{Outcome, Way};
pub use self::{condition::Condition, error::PackageError, refusal::Refusal};
use lockkeeper_config::settings::{NewDependencies, Packages, Removals, Snapshot};
use lockkeeper_core::{
    channel::allowed::Allowed,
    cycle::verdict::Verdict,
    packages::{
        canary::Ripe,
        choice::{Distribution, KeptBack, Rules},
        plan::{PackageChange, Plan, PlanId},
    },
    workloads::health::Evidence,
};
use lockkeeper_host::{command::Command, layout::Layout};

pub mod apt;
pub mod condition;
pub mod database;
mod dnf;
pub mod durable;
pub mod error;
pub mod faulty;
mod file_system;
pub mod kernel;
pub mod kernels;
mod lack;
mod locks;
mod log;
mod microcode;
pub mod package_manager;
pub mod plans;
pub mod progress;
mod refusal;
pub mod running_script;
pub mod snapshot;
pub mod stage;
pub mod way_back;

/// The boxed future that the async methods of [`PackageManager`] return.
pub type Answer<'a, T> = BoxFuture<'a, Result<T, PackageError>>;

/// The configuration and external constraints that decide which updates a check selects.
#[derive(Clone, Debug)]
pub struct Wanted {
    /// The `[packages]` section of the configuration.
    pub packages: Packages,
    /// The canary group that this node follows, and the versions that the group has verified.
    pub canary: Option<(String, Ripe)>,
    /// The versions that the channel's release allows, if this node follows a release channel.
    pub release: Option<Allowed>,
}

impl Wanted {
    /// Builds the package selection rules for the system at `layout`.
    ///
    /// # Errors
    /// If the distribution's archives are unknown, or the list of faulty versions cannot be read.
    pub fn rules(&self, layout: &Layout) -> Result<Rules, PackageError> {
        let packages = &self.packages;
        let rules = Rules::of(&packages.origins, distribution(layout));
        let mut rules = rules.map_err(|error| PackageError::Said {
            doing: "choosing packages",
            said: error.to_string(),
        })?;
        rules.allow.clone_from(&packages.allow);
        rules.deny.clone_from(&packages.deny);
        rules.new_dependencies = packages.new_dependencies == NewDependencies::Allow;
        rules.removals = packages.removals == Removals::Allow;
        rules.canary.clone_from(&self.canary);
        rules.release.clone_from(&self.release);
        rules.faulty = faulty::recall(layout)?;
        Ok(rules)
    }
}

/// Returns this machine's distribution and dpkg architecture, the terms in which a channel release
/// names its target system.
pub async fn this_system() -> Result<(Distribution, String), PackageError> {
    let arch = Command::new("dpkg").arg("--print-architecture").output().await?;
    Ok((this_distribution(), arch.trim().to_owned()))
}

/// The result of an update check: the plan to install, and the updates that are kept back.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resolved {
    /// The plan to install, or `None` if there is nothing to install.
    pub plan: Option<Plan>,
    /// Packages that are not updated although a newer version is available.
    pub kept_back: Vec<KeptBack>,
}

/// The packages and files that the rollback of a confirmed plan would leave in place.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Leftovers {
    /// New packages that the running kernel needs.
    pub packages: Vec<String>,
    /// Paths that were changed after the installation.
    pub changed_since: Vec<String>,
}

/// The state that a plan's packages must be in to count as healthy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expected {
    /// All of the plan's packages are installed.
    Installed,
    /// The plan is either completely installed or completely rolled back.
    InstalledOrUndone,
}

/// The part of a package's changelog that an update adds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct News {
    /// The changelog entries that are newer than the installed version.
    pub text: String,
    /// The highest urgency among the new changelog entries, if the format has urgencies.
    pub urgency: Option<String>,
}

/// The operations that apt and dnf each implement for the system that they manage. The bookkeeping
/// around them (which plan is staged, how often a transaction was attempted, and its result) is
/// shared, and lives in [`plans`] and [`stage`].
pub trait PackageManager: fmt::Debug + Send + Sync {
    /// Determines which updates this node should install. Refreshes lockkeeper's private package
    /// lists and changes nothing else on the system.
    fn check<'a>(&'a self, wish: &'a Wanted) -> Answer<'a, Resolved>;

    /// Returns the CPU variants (`amd64v3`) whose packages the system accepts, the preferred one
    /// first.
    fn cpu_variants(&self) -> Answer<'_, Vec<String>> {
        Box::pin(ready(Ok(Vec::new())))
    }

    /// Returns warnings for the administrator from the last update check.
    fn notes(&self) -> Vec<Verdict> {
        Vec::new()
    }

    /// Returns why an installation would be refused, as far as that can be detected in advance.
    fn against(&self) -> BoxFuture<'_, Option<Refusal>> {
        std::future::ready(None).boxed()
    }

    /// Returns whether the plan's staged packages and its saved rollback are still intact.
    fn is_good<'a>(&'a self, plan: &'a Plan) -> BoxFuture<'a, bool>;

    /// Downloads and verifies exactly the plan's packages, and prepares its rollback
    /// ([`plans::set_rollback_plan`]). Both are synced to disk on return.
    fn fill<'a>(&'a self, plan: &'a Plan) -> Answer<'a, ()>;

    /// Checks by simulation that the staged packages alone, without network access, install exactly
    /// the plan on the current system.
    fn prove<'a>(&'a self, plan: &'a Plan) -> Answer<'a, ()>;

    /// Deletes a plan's staged packages and its rollback. The plan's state files are kept.
    fn clear(&self, id: &PlanId) -> Result<(), PackageError>;

    /// Like [`Self::clear_stage_and_rollback`], but keeps the rollback if
    /// [`Self::preview_rollback`] can use it.
    fn clear_stage(&self, id: &PlanId) -> Result<(), PackageError> {
        self.clear(id)
    }

    /// Simulates the rollback of a confirmed plan, and changes nothing on the system. The inner error says why the
    /// rollback is impossible.
    fn preview_rollback<'a>(&'a self, _plan: &'a Plan) -> Answer<'a, Result<Leftovers, Refusal>> {
        Box::pin(ready(Ok(Err(Refusal::RollbackUnsupported))))
    }

    /// Arranges for a [`snapshot`] to be taken before a staged plan is installed, if one is
    /// configured. The default implementation, for package managers without snapshot support, fails
    /// in that case.
    fn arrange<'a>(&'a self, _id: &'a PlanId, choice: Snapshot) -> Answer<'a, ()> {
        let answer = match choice {
            Snapshot::Off => Ok(()),
            Snapshot::Btrfs | Snapshot::LvmThin | Snapshot::Zfs => Err(PackageError::NoSnapshots),
        };
        Box::pin(ready(answer))
    }

    /// Returns the packages of a staged plan that depend on or recommend the package `name`.
    fn needed_by<'a>(&'a self, id: &'a PlanId, name: &'a str) -> Answer<'a, Vec<String>>;

    /// Returns the new changelog entries of one of a plan's packages, or `None` if no changelog is
    /// available.
    fn news<'a>(&'a self, id: &'a PlanId, package: &'a PackageChange) -> Answer<'a, Option<News>>;

    /// Makes one attempt to install or roll back a plan, without network access. First finishes the
    /// work of an interrupted attempt. Waits up to `lock_timeout` for other package managers.
    fn attempt<'a>(
        &'a self,
        id: &'a PlanId,
        way: Way,
        lock_limit: Duration,
    ) -> BoxFuture<'a, Outcome>;

    /// Checks a plan's packages after an installation attempt, and returns one sentence for each
    /// problem.
    fn problems<'a>(&'a self, plan: &'a Plan, expected: Expected) -> Answer<'a, Vec<String>>;

    /// Returns the version of every installed package, keyed by `name:arch`. Fails if a package is
    /// broken.
    fn installed(&self) -> Answer<'_, BTreeMap<String, String>>;

    /// Maps each of `files` to the packages that own it. Files that no package owns are omitted.
    fn owners<'a>(&'a self, files: &'a [String]) -> Answer<'a, BTreeMap<String, Vec<String>>>;

    /// Reports whether a package manager is running, and which packages are half installed.
    fn condition(&self) -> Answer<'_, Condition>;

    /// Finishes the work of an interrupted package manager as far as possible. Waits up to
    /// `lock_timeout` for other package managers.
    fn finish(&self, _lock_limit: Duration) -> Answer<'_, ()> {
        Box::pin(ready(Ok(())))
    }

    /// Returns the old kernel packages that will be removed once a staged plan is confirmed.
    fn old_kernels<'a>(&'a self, _plan: &'a Plan) -> Answer<'a, Vec<String>> {
        Box::pin(ready(Ok(Vec::new())))
    }

    /// Removes kernels that are no longer needed, or resumes an interrupted removal. Waits up to
    /// `lock_timeout` for other package managers.
    fn remove_old_kernels(&self, _lock_limit: Duration) -> Answer<'_, ()> {
        Box::pin(ready(Ok(())))
    }

    /// Returns whether `version` is newer than `than` in this package manager's version order.
    fn is_newer(&self, version: &str, than: &str) -> bool;

    /// Determines whether installed updates need a reboot to take effect.
    fn reboot_evidence(&self) -> BoxFuture<'_, Evidence>;
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::package_manager::of;

    fn found(files: &[(&str, &str)]) -> String {
        let dir = tempfile::tempdir().unwrap();
        for (path, text) in files {
            let path = dir.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        let layout = Layout::rooted(dir.path(), dir.path(), dir.path());
        match of(&layout) {
            Ok(manager) => {
                let text = format!("{manager:?}");
                text.split_whitespace().next().unwrap().to_owned()
            }
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn the_package_manager_is_the_one_with_a_record_of_its_packages() {
        let dpkg = ("var/lib/dpkg/status", "");
        let rpm = ("var/lib/rpm/rpmdb.sqlite", "");
        let debian = ("etc/os-release", "ID=raspbian\nID_LIKE=debian\n");
        assert_eq!(found(&[dpkg]), "Apt");
        assert_eq!(found(&[rpm]), "Dnf");
        assert_eq!(found(&[dpkg, rpm, debian]), "Apt");
        assert_eq!(found(&[dpkg, rpm, ("etc/os-release", "ID=fedora\n")]), "Dnf");
        for (files, words) in [
            (&[][..], "neither a dpkg status file nor an rpm database"),
            (&[dpkg, rpm][..], "both a dpkg status file and an rpm database"),
        ] {
            assert!(found(files).ends_with(words), "{}", found(files));
        }
    }
}
