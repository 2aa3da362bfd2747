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

/// What a package manager answers, some time.
pub type Answer<'a, T> = BoxFuture<'a, Result<T, PackageError>>;

/// What packages are chosen by.
#[derive(Clone, Debug)]
pub struct Wanted {
    /// `[packages]`
    pub packages: Packages,
    /// The canary group that is followed, and what its nodes allow.
    pub canary: Option<(String, Ripe)>,
    /// What the release channel allows, where one is followed.
    pub release: Option<Allowed>,
}

impl Wanted {
    /// The rules it makes on a system.
    ///
    /// # Errors
    /// When it is not known which archives are those of this distribution.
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

/// This machine's distribution and architecture, as a release names them.
pub async fn this_system() -> Result<(Distribution, String), PackageError> {
    let arch = Command::new("dpkg").arg("--print-architecture").output().await?;
    Ok((this_distribution(), arch.trim().to_owned()))
}

/// What a check has found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resolved {
    /// What to install; `None` when there is nothing.
    pub plan: Option<Plan>,
    /// What has a newer version and is left as it is.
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

/// The state in which a plan counts as healthy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expected {
    /// It is installed.
    Installed,
    /// It is installed, or rolled back as a whole.
    InstalledOrUndone,
}

/// What is new in a package.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct News {
    /// The entries of its changelog above the installed version.
    pub text: String,
    /// The most urgent of them, where entries have an urgency.
    pub urgency: Option<String>,
}

/// A package manager, and the system it looks after. The protocol around it (which plan is staged,
/// how often a transaction is begun, what its result is) is not its own.
pub trait PackageManager: fmt::Debug + Send + Sync {
    /// What should this node install? Refreshes private lists; nothing of the system's is changed.
    fn check<'a>(&'a self, wish: &'a Wanted) -> Answer<'a, Resolved>;

    /// The CPU variants (`amd64v3`) whose packages the system takes, the preferred one first.
    fn cpu_variants(&self) -> Answer<'_, Vec<String>> {
        Box::pin(ready(Ok(Vec::new())))
    }

    /// What people should know of the last check, beside its answer.
    fn notes(&self) -> Vec<Verdict> {
        Vec::new()
    }

    /// Why a staged plan could not be begun, as far as that shows before.
    fn against(&self) -> BoxFuture<'_, Option<Refusal>> {
        std::future::ready(None).boxed()
    }

    /// Are the stage of a plan and the rollback of it as they were made?
    fn is_good<'a>(&'a self, plan: &'a Plan) -> BoxFuture<'a, bool>;

    /// Fills the stage of a plan with exactly its packages, verified, and secures the rollback of
    /// it ([`plans::set_way_back`]). Both are durable then.
    fn fill<'a>(&'a self, plan: &'a Plan) -> Answer<'a, ()>;

    /// Shows that the stage alone, without network, gives exactly the plan on the system as it is.
    fn prove<'a>(&'a self, plan: &'a Plan) -> Answer<'a, ()>;

    /// Removes all that a stage consists of; the plan's documents stay.
    fn clear(&self, id: &PlanId) -> Result<(), PackageError>;

    /// As [`Self::clear`], but keeps the rollback if [`Self::preview_rollback`] can use it.
    fn clear_stage(&self, id: &PlanId) -> Result<(), PackageError> {
        self.clear(id)
    }

    /// Simulates the rollback of a confirmed plan, and changes nothing on the system. The inner error says why the
    /// rollback is impossible.
    fn preview_rollback<'a>(&'a self, _plan: &'a Plan) -> Answer<'a, Result<Leftovers, Refusal>> {
        Box::pin(ready(Ok(Err(Refusal::RollbackUnsupported))))
    }

    /// Arranges for a staged plan to begin with a snapshot, if that is configured ([`snapshot`]). A
    /// manager that takes none refuses that.
    fn arrange<'a>(&'a self, _id: &'a PlanId, choice: Snapshot) -> Answer<'a, ()> {
        let answer = match choice {
            Snapshot::Off => Ok(()),
            Snapshot::Btrfs | Snapshot::LvmThin | Snapshot::Zfs => Err(PackageError::NoSnapshots),
        };
        Box::pin(ready(answer))
    }

    /// What in a staged plan needs a package, or recommends it.
    fn needed_by<'a>(&'a self, id: &'a PlanId, name: &'a str) -> Answer<'a, Vec<String>>;

    /// What is new in a package of a plan; `None` when nobody has its changelog.
    fn news<'a>(&'a self, id: &'a PlanId, package: &'a PackageChange) -> Answer<'a, Option<News>>;

    /// One attempt of a transaction, offline. `lock_limit`: how long other package managers are waited
    /// for. What an interrupted one has left is finished first.
    fn attempt<'a>(
        &'a self,
        id: &'a PlanId,
        way: Way,
        lock_limit: Duration,
    ) -> BoxFuture<'a, Outcome>;

    /// What is wrong with the packages of a plan that was installed, or tried, one sentence each.
    fn problems<'a>(&'a self, plan: &'a Plan, expected: Expected) -> Answer<'a, Vec<String>>;

    /// The version of everything installed, by `name:arch`; an error when a package is broken.
    fn installed(&self) -> Answer<'_, BTreeMap<String, String>>;

    /// The packages that have these files, by file; what none has is left out.
    fn owners<'a>(&'a self, files: &'a [String]) -> Answer<'a, BTreeMap<String, Vec<String>>>;

    /// Is somebody at work on the packages, and what was left half done?
    fn condition(&self) -> Answer<'_, Condition>;

    /// Finishes what an interrupted package manager has left, as far as it goes. `lock_limit`: how long
    /// others are waited for.
    fn finish(&self, _lock_limit: Duration) -> Answer<'_, ()> {
        Box::pin(ready(Ok(())))
    }

    /// The packages of old kernels that go once a staged plan is confirmed.
    fn old_kernels<'a>(&'a self, _plan: &'a Plan) -> Answer<'a, Vec<String>> {
        Box::pin(ready(Ok(Vec::new())))
    }

    /// Removes the kernels that nobody needs, and goes on with what was cut off of that. `lock_limit`: how
    /// long others are waited for.
    fn remove_old_kernels(&self, _lock_limit: Duration) -> Answer<'_, ()> {
        Box::pin(ready(Ok(())))
    }

    /// Is a version newer than another?
    fn is_newer(&self, version: &str, than: &str) -> bool;

    /// Does what is installed wait for a reboot?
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
            (&[][..], "neither dpkg's status nor an rpm database"),
            (&[dpkg, rpm][..], "dpkg's status beside an rpm database"),
        ] {
            assert!(found(files).ends_with(words), "{}", found(files));
        }
    }
}
