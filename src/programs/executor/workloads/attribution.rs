//! Finds the updated packages that a failed workload uses, and the failed units that the update has
//! changed.

use std::collections::BTreeSet;

use lockkeeper_core::{
    error::format_error_chain,
    health::is_system_unit,
    packages::{
        plan::{Plan, PlanId},
        version::NamedVersion,
    },
};
use lockkeeper_packages::plans;
use lockkeeper_workloads::{
    record::RecordedUnit,
    suspect_packages::{self, FileRole, UnitFiles},
};
use tracing::debug;

use super::record_file;
use crate::{context::ExecutorContext, error::WorkloadError, package_manager};

/// What a plan has to do with some workloads.
#[derive(Debug)]
pub(crate) struct Attribution {
    pub(super) plan: Plan,
    missing: Vec<String>,
    pub(super) used: UnitFiles,
}

impl Attribution {
    pub(crate) async fn find(
        context: &ExecutorContext,
        id: &PlanId,
        missing: &[String],
        recorded: &[RecordedUnit],
    ) -> Result<Self, WorkloadError> {
        let plan = plans::load_stored_plan(&context.layout, id)?;
        let names: Vec<String> =
            missing.iter().filter(|name| is_system_unit(name)).cloned().collect();
        let mut used = find_files_and_owners(context, &names, recorded).await?;
        let owners: BTreeSet<String> = used.owners.values().flatten().cloned().collect();
        if !owners.is_empty() {
            used.dependencies = package_manager::detect_package_manager(&context.layout)?
                .dependencies_of(owners)
                .await?;
        }
        Ok(Self { plan, missing: missing.to_vec(), used })
    }

    pub(crate) fn direct_suspects(&self) -> Vec<(NamedVersion, String)> {
        self.used.direct_suspects(&self.plan, &self.missing)
    }

    /// Returns the units, recorded or not, whose program or unit file belongs to a package of the plan.
    pub(super) fn changed_units(&self) -> BTreeSet<String> {
        self.used.units_changed_by(&self.plan, FileRole::Unit)
    }

    /// Like [`Self::changed_units`], and also those that have loaded a library of the plan.
    pub fn touched_units(&self) -> BTreeSet<String> {
        self.used.units_changed_by(&self.plan, FileRole::Library)
    }
}

/// Keeps the last attribution, so that the package manager is not queried at every health check.
#[derive(Debug, Default)]
pub(crate) struct SuspectPackageCache(Option<Attribution>);

impl SuspectPackageCache {
    /// Returns `None` after an error, and tries again with the next call.
    pub(super) async fn get(
        &mut self,
        context: &ExecutorContext,
        plan: &PlanId,
        missing: &[String],
    ) -> Option<&Attribution> {
        if self.0.as_ref().is_none_or(|known| known.plan.id != *plan || known.missing != missing) {
            let record = record_file::load_workload_record(context).ok().flatten();
            let recorded = record.map_or_default(|record| record.units);
            let found = Attribution::find(context, plan, missing, &recorded).await;
            self.0 = found
                .inspect_err(|error| {
                    debug!(
                        "cannot determine which updated packages relate to the failure: {}",
                        format_error_chain(error)
                    );
                })
                .ok();
        }
        self.0.as_ref()
    }
}

/// Returns the files that the units `names` use, and the packages that own each of them.
pub(crate) async fn find_files_and_owners(
    context: &ExecutorContext,
    names: &[String],
    recorded: &[RecordedUnit],
) -> Result<UnitFiles, WorkloadError> {
    let units = context.systemd.read_units(names).await?;
    let mut used = UnitFiles {
        files: suspect_packages::files_used_by_units(&units, recorded),
        ..UnitFiles::default()
    };
    let paths: BTreeSet<String> = used.files.iter().map(|file| file.path.clone()).collect();
    if !paths.is_empty() {
        let manager = package_manager::detect_package_manager(&context.layout)?;
        used.owners = manager.file_owners(&Vec::from_iter(paths)).await?;
    }
    Ok(used)
}
