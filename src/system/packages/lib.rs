//! The types and the bookkeeping that the apt and dnf backends share.
//!
//! [`PackageManager`] is the interface to both package managers. [`plans`] stores each plan and its progress.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    future::ready,
    time::Duration,
};

use futures_util::{FutureExt as _, future::BoxFuture};
use lockkeeper_config::settings::{
    NewDependencyPolicy, PackageSettings, RemovalPolicy, SnapshotBackend,
};
use lockkeeper_core::{
    cycle::verdict::Verdict,
    health::Evidence,
    packages::{
        kept_back::KeptBackPackage,
        memory::HeaviestStep,
        named::NamedPackages,
        origin::LinuxDistribution,
        plan::{PackageChange, Plan, PlanId},
        version::{InstalledPackage, NamedVersion},
    },
};
use lockkeeper_host::{
    command::HostCommand,
    layout::SystemPathLayout,
    os_release::{read_distribution, running_distribution},
};
use lockkeeper_releases::allowed::AllowedPackages;
use lockkeeper_selection::{
    PackageSelectionRules,
    age::{AgeRule, YoungVersion},
    canary::SoakedVersions,
    data_steps::DataStepRule,
};

use self::plans::{TransactionDirection, TransactionOutcome};
pub use self::{db_status::PackageDbStatus, error::PackageError, refusal::TransactionRefusal};

pub mod batch_marker;
pub mod data_steps;
pub mod database;
pub mod db_status;
pub mod durable;
pub mod error;
pub mod failing;
pub mod faulty;
pub mod file_system;
pub mod going_back;
pub mod held_space;
pub mod locks;
pub mod log;
pub mod plans;
pub mod progress;
pub mod quarantine;
pub mod refusal;
pub mod rollback_plan;
pub mod rollback_retry;
pub mod running_script;
pub mod shortage;
pub mod stage;
pub mod unbooted;

/// The boxed future that the async methods of [`PackageManager`] return.
pub type PackageFuture<'a, T> = BoxFuture<'a, Result<T, PackageError>>;

/// The configuration and external constraints that decide which updates a check selects.
#[derive(Clone, Debug)]
pub struct SelectionCriteria {
    /// The `[packages]` section of the configuration.
    pub packages: PackageSettings,
    /// The canary group that this node follows, and the versions that the group has verified.
    pub canary: Option<(String, SoakedVersions)>,
    pub min_age: Option<AgeRule>,
    /// The only packages to update, with what they need; empty for all.
    pub only: Vec<String>,
    /// The versions that the channel's release allows, if this node follows a release channel.
    pub release: Option<AllowedPackages>,
    pub data_steps: DataStepRule,
    /// Whether reboots have times of their own, which the other updates must not wait for.
    pub defers_reboots: bool,
    /// The setting `fleet.security_limit`.
    pub security_limit: Duration,
}

impl SelectionCriteria {
    /// Builds the package selection rules for the system at `layout`.
    ///
    /// # Errors
    /// If the distribution's archives are unknown, or a list of denied versions cannot be read.
    pub fn selection_rules(
        &self,
        layout: &SystemPathLayout,
    ) -> Result<PackageSelectionRules, PackageError> {
        let packages = &self.packages;
        let rules = PackageSelectionRules::new(&packages.origins, read_distribution(layout));
        let mut rules = rules.map_err(|error| PackageError::Failed {
            operation: "choosing packages",
            message: error.to_string(),
        })?;
        rules.allow.clone_from(&packages.allow);
        rules.deny.clone_from(&packages.deny);
        rules.new_dependencies = packages.new_dependencies == NewDependencyPolicy::Allow;
        rules.removals = packages.removals == RemovalPolicy::Allow;
        rules.common.canary.clone_from(&self.canary);
        rules.common.min_age.clone_from(&self.min_age);
        rules.release.clone_from(&self.release);
        rules.common.data_steps.clone_from(&self.data_steps);
        rules.common.faulty = faulty::load_faulty_versions(layout)?;
        rules.common.quarantine = quarantine::load_quarantine(layout)?;
        Ok(rules)
    }

    /// Returns the versions that wait for a canary's soak time or for their minimum age, or have.
    /// With a channel there are none: its release alone decides which versions are on offer.
    #[must_use]
    pub fn soaking_versions(&self) -> Option<SoakedVersions> {
        if self.release.is_some() {
            return None;
        }
        let by_age = self.min_age.as_ref().map(|rule| &rule.known);
        match (self.canary.clone(), by_age) {
            (Some((_, verified)), Some(by_age)) => Some(verified.also_waiting_for(by_age)),
            (verified, by_age) => verified.map(|(_, verified)| verified).or(by_age.cloned()),
        }
    }
}

/// Returns this machine's distribution and dpkg architecture, the terms in which a channel release
/// names its target system.
pub async fn distribution_and_arch() -> Result<(LinuxDistribution, String), PackageError> {
    let arch = HostCommand::new("dpkg").arg("--print-architecture").output().await?;
    Ok((running_distribution(), arch.trim().to_owned()))
}

/// The result of an update check: the plan to install, and the updates that are kept back.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ResolvedUpdates {
    /// Further updates follow the plan, for which the disk has no room yet.
    pub is_batch: bool,
    /// The plan to install, or `None` if there is nothing to install.
    pub plan: Option<Plan>,
    /// Packages that are not updated although a newer version is available.
    pub kept_back: Vec<KeptBackPackage>,
    /// All versions that were rejected for their age, not only the newest.
    pub too_young: Vec<YoungVersion>,
    /// The matches of the package names, if the check was limited to some.
    pub named: Option<NamedPackages>,
    /// Why the archives bring no security fixes, or no updates at all.
    pub warnings: Vec<Verdict>,
    /// Identifies the pins under which the plan was selected, if the package manager has pins.
    pub digest_of_pins: Option<String>,
    /// Set if the plan undoes a recalled release.
    pub going_back: Option<going_back::GoingBack>,
}

/// The state that a plan's packages must be in to count as healthy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpectedPlanState {
    /// All of the plan's packages are installed.
    Installed,
    /// The plan is either completely installed or completely rolled back.
    InstalledOrRolledBack,
    /// A person has changed packages since the plan has failed. Any versions will do, if none is broken.
    Repaired,
}

/// The part of a package's changelog that an update adds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PackageChangelog {
    /// The changelog entries that are newer than the installed version.
    pub text: String,
    /// The highest urgency among the new changelog entries, if the format has urgencies.
    pub urgency: Option<String>,
}

/// What the installation of a staged plan needs. dnf leaves the disks to its own test.
#[derive(Clone, Debug, Default)]
pub struct InstallationNeeds {
    pub disk: Vec<file_system::SpaceRequirement>,
    pub heaviest_step: HeaviestStep,
}

/// The operations that apt and dnf each implement for the system that they manage. The bookkeeping
/// around them (which plan is staged, how often a transaction was attempted, and its result) is
/// shared, and lives in [`plans`] and [`stage`].
pub trait PackageManager: fmt::Debug + Send + Sync {
    /// Determines which updates this node should install. Refreshes lockkeeper's private package
    /// lists and changes nothing else on the system.
    fn resolve_available_updates<'a>(
        &'a self,
        criteria: &'a SelectionCriteria,
    ) -> PackageFuture<'a, ResolvedUpdates>;

    /// Returns the CPU variants (`amd64v3`) whose packages the system accepts, the preferred one
    /// first.
    fn cpu_variants(&self) -> PackageFuture<'_, Vec<String>> {
        Box::pin(ready(Ok(Vec::new())))
    }

    /// Returns warnings for the administrator from the last update check.
    fn update_check_warnings(&self) -> Vec<Verdict> {
        Vec::new()
    }

    /// Returns why a plan would be refused, as far as that can be detected in advance.
    fn foreseeable_install_refusal<'a>(
        &'a self,
        _id: &'a PlanId,
    ) -> BoxFuture<'a, Option<TransactionRefusal>> {
        std::future::ready(None).boxed()
    }

    /// Estimates what the installation of a staged plan needs besides its stage.
    fn installation_needs<'a>(&'a self, _plan: &'a Plan) -> PackageFuture<'a, InstallationNeeds> {
        Box::pin(ready(Ok(InstallationNeeds::default())))
    }

    /// Returns whether the plan's staged packages and its saved rollback are still intact.
    fn is_stage_intact<'a>(&'a self, plan: &'a Plan) -> BoxFuture<'a, bool>;

    /// Downloads and verifies exactly the plan's packages, and prepares its rollback
    /// ([`plans::set_rollback_plan`]). Both are synced to disk on return.
    fn fill_stage<'a>(&'a self, plan: &'a Plan) -> PackageFuture<'a, ()>;

    /// Checks by simulation that the staged packages alone, without network access, install exactly
    /// the plan on the current system.
    fn simulate_staged_install<'a>(&'a self, plan: &'a Plan) -> PackageFuture<'a, ()>;

    /// Deletes a plan's staged packages and its rollback. The plan's state files are kept.
    fn clear_stage_and_rollback(&self, id: &PlanId) -> Result<(), PackageError>;

    /// Like [`Self::clear_stage_and_rollback`], but keeps the rollback if
    /// [`Self::preview_rollback`] can use it.
    fn clear_staged_packages(&self, id: &PlanId) -> Result<(), PackageError> {
        self.clear_stage_and_rollback(id)
    }

    /// Simulates the rollback of a confirmed plan, and changes nothing on the system. Returns the new packages
    /// that the running kernel needs, and that would stay. The inner error says why the rollback is impossible.
    fn preview_rollback<'a>(
        &'a self,
        _plan: &'a Plan,
    ) -> PackageFuture<'a, Result<Vec<String>, TransactionRefusal>> {
        Box::pin(ready(Ok(Err(TransactionRefusal::RollbackUnsupported))))
    }

    /// Arranges for a snapshot to be taken before a staged plan is installed, if one is
    /// configured. The default implementation, for package managers without snapshot support, fails
    /// in that case.
    fn arrange_snapshot<'a>(
        &'a self,
        _id: &'a PlanId,
        choice: SnapshotBackend,
    ) -> PackageFuture<'a, ()> {
        let result = match choice {
            SnapshotBackend::Off => Ok(()),
            SnapshotBackend::Btrfs | SnapshotBackend::LvmThin | SnapshotBackend::Zfs => {
                Err(PackageError::SnapshotsUnsupported)
            }
        };
        Box::pin(ready(result))
    }

    /// Returns the packages of a staged plan that depend on or recommend the package `name`.
    fn staged_packages_depending_on<'a>(
        &'a self,
        id: &'a PlanId,
        name: &'a str,
    ) -> PackageFuture<'a, Vec<String>>;

    /// Returns the new changelog entries of one of a plan's packages, or `None` if no changelog is
    /// available.
    fn changelog<'a>(
        &'a self,
        id: &'a PlanId,
        package: &'a PackageChange,
    ) -> PackageFuture<'a, Option<PackageChangelog>>;

    /// Returns the new changelog entries in a package's staged file, without using the network.
    fn staged_changelog_text<'a>(
        &'a self,
        id: &'a PlanId,
        package: &'a PackageChange,
    ) -> PackageFuture<'a, String> {
        Box::pin(
            async move { Ok(self.changelog(id, package).await?.map_or_default(|news| news.text)) },
        )
    }

    /// Makes one attempt to install or roll back a plan, without network access. First finishes the
    /// work of an interrupted attempt. Waits up to `lock_timeout` for other package managers.
    fn attempt_transaction<'a>(
        &'a self,
        id: &'a PlanId,
        direction: TransactionDirection,
        lock_timeout: Duration,
    ) -> BoxFuture<'a, TransactionOutcome>;

    /// Checks a plan's packages after an installation attempt, and returns one sentence for each
    /// problem.
    fn plan_package_problems<'a>(
        &'a self,
        plan: &'a Plan,
        expected: ExpectedPlanState,
    ) -> PackageFuture<'a, Vec<String>>;

    /// Returns the version of every installed package, keyed by `name:arch`. Fails if a package is
    /// broken.
    fn installed_versions(&self) -> PackageFuture<'_, BTreeMap<String, String>>;

    /// Returns the installed packages with their sources. By default, each is its own source.
    fn installed_sources(&self) -> PackageFuture<'_, Vec<InstalledPackage>> {
        let own_source = |(key, version): (String, String)| {
            let binary = NamedVersion::new(key.split(':').next().unwrap_or_default(), &version);
            InstalledPackage { source: binary.clone(), binary }
        };
        async move { Ok(self.installed_versions().await?.into_iter().map(own_source).collect()) }
            .boxed()
    }

    /// Maps each of `files` to the packages that own it. Files that no package owns are omitted.
    fn file_owners<'a>(
        &'a self,
        files: &'a [String],
    ) -> PackageFuture<'a, BTreeMap<String, Vec<String>>>;

    /// Returns the installed packages that `packages` depend on, directly or not, as far as that is known.
    fn dependencies_of(&self, packages: BTreeSet<String>) -> PackageFuture<'_, BTreeSet<String>> {
        async move { Ok(packages) }.boxed()
    }

    /// Returns the files and directories of installed `packages`, each given as `name:arch`, or
    /// `None` if this package manager cannot list them.
    fn installed_files<'a>(
        &'a self,
        _packages: &'a [String],
    ) -> PackageFuture<'a, Option<Vec<String>>> {
        Box::pin(ready(Ok(None)))
    }

    /// Reports whether a package manager is running, and which packages are half installed.
    fn db_status(&self) -> PackageFuture<'_, PackageDbStatus>;

    /// Finishes the work of an interrupted package manager as far as possible. Waits up to
    /// `lock_timeout` for other package managers.
    fn finish_interrupted(&self, _lock_timeout: Duration) -> PackageFuture<'_, ()> {
        Box::pin(ready(Ok(())))
    }

    /// Returns the old kernel packages that will be removed once a staged plan is confirmed.
    fn kernels_to_remove_after_plan<'a>(
        &'a self,
        _plan: &'a Plan,
    ) -> PackageFuture<'a, Vec<String>> {
        Box::pin(ready(Ok(Vec::new())))
    }

    /// Removes kernels that are no longer needed, or resumes an interrupted removal. Waits up to
    /// `lock_timeout` for other package managers.
    fn remove_old_kernels(&self, _lock_timeout: Duration) -> PackageFuture<'_, ()> {
        Box::pin(ready(Ok(())))
    }

    /// Returns whether `version` is newer than `than` in this package manager's version order.
    fn is_newer(&self, version: &str, than: &str) -> bool;

    /// Determines whether installed updates need a reboot to take effect.
    fn reboot_evidence(&self) -> BoxFuture<'_, Evidence>;
}
