//! The state of a prepared rollback, and queries for the work that it has left.

use lockkeeper_core::packages::plan::{PackageChange, Plan};
use lockkeeper_host::layout::SystemPathLayout;
use lockkeeper_packages::{
    log::TransactionLog,
    rollback_plan::{RestoreMethod, RollbackPlan},
};

use crate::{
    AptError,
    exact::PackagesKeptAtNewVersion,
    installed::{self, DpkgPackage},
    locks::DailyLock,
    repository::{self, LocalRepository},
};

/// A rollback that is ready to run: the saved packages are verified, and other package managers are
/// locked out.
#[derive(Debug)]
pub struct PreparedRollback {
    pub(super) plan: Plan,
    pub(super) rollback_plan: RollbackPlan,
    pub(super) saved: LocalRepository,
    pub(super) retained: PackagesKeptAtNewVersion,
    pub(super) log: TransactionLog,
    /// The guard for apt's daily lock. It is `None` in a preview, which takes no lock.
    pub(super) _lock: Option<DailyLock>,
}

/// A package that the plan has added and the rollback removes, with its entry in dpkg's database.
pub(super) struct PackageToRemove<'a> {
    pub(super) package: &'a PackageChange,
    pub(super) installed: &'a DpkgPackage,
}

impl PreparedRollback {
    /// Indexes the `saved` packages, and returns a rollback that is only simulated. It takes no lock.
    pub(super) async fn for_simulation(
        layout: &SystemPathLayout,
        plan: &Plan,
        rollback_plan: RollbackPlan,
        saved: LocalRepository,
    ) -> Result<Self, AptError> {
        repository::build_local_repository_index(layout, &saved).await?;
        let log = TransactionLog::open(layout.rollback_dir(&plan.id).join("preview.log"))?;
        let retained = PackagesKeptAtNewVersion::default();
        Ok(Self { plan: plan.clone(), rollback_plan, saved, retained, log, _lock: None })
    }

    /// Returns the previous package versions that are not fully installed yet.
    pub(super) fn pending_installs(&self, installed: &[DpkgPackage]) -> Vec<&PackageChange> {
        self.saved
            .packages()
            .iter()
            .filter(|wanted| !installed::is_fully_installed(installed, wanted))
            .collect()
    }

    /// Returns the packages that the plan has added, and that the rollback has yet to remove.
    pub(super) fn pending_removals<'a>(
        &'a self,
        installed: &'a [DpkgPackage],
    ) -> Vec<PackageToRemove<'a>> {
        let pairs = self.plan.packages.iter().zip(&self.rollback_plan.packages);
        let to_remove = pairs.filter_map(|(package, earlier)| {
            let RestoreMethod::Remove { .. } = earlier.method else { return None };
            let have = installed::find_dpkg_entry_for_change(installed, package)?;
            (!have.is_absent() && !self.retained.contains(&package.name))
                .then_some(PackageToRemove { package, installed: have })
        });
        to_remove.collect()
    }
}
