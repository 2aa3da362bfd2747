//! Finds the updated packages that a failed workload uses, and the failed units that the update has
//! changed.

use std::collections::BTreeMap;

use lockkeeper_core::{
    error::format_error_chain,
    packages::{plan::PlanId, version::NamedVersion},
};
use lockkeeper_packages::{PackageError, plans};
use lockkeeper_workloads::{record::RecordedUnit, suspect_packages};
use tracing::debug;

use super::record_file;
use crate::{context::ExecutorContext, package_manager};

/// Caches which updated packages the failed workloads use, so that the package manager is not
/// queried at every health check.
#[derive(Debug, Default)]
pub(crate) struct SuspectPackageCache {
    plan: Option<PlanId>,
    missing: Vec<String>,
    pub(super) suspects: Vec<(NamedVersion, String)>,
    pub(super) changed_units: Vec<String>,
}

impl SuspectPackageCache {
    /// Returns each package of `plan` that a workload in `missing` uses, with a message. Returns none
    /// if that cannot be determined.
    pub(crate) async fn describe_related_packages(
        &mut self,
        context: &ExecutorContext,
        plan: &PlanId,
        missing: &[String],
    ) -> Vec<(NamedVersion, String)> {
        self.refresh(context, plan, missing).await;
        self.suspects.clone()
    }

    /// Returns the units in `missing`, recorded or not, whose program or unit file belongs to a
    /// package of `plan`. Returns none if that cannot be determined.
    pub(crate) async fn missing_units_changed_by_plan(
        &mut self,
        context: &ExecutorContext,
        plan: &PlanId,
        missing: &[String],
    ) -> Vec<String> {
        self.refresh(context, plan, missing).await;
        self.changed_units.clone()
    }

    /// After an error, the cache is empty, so that the next call tries again.
    async fn refresh(&mut self, context: &ExecutorContext, plan: &PlanId, missing: &[String]) {
        if self.plan.as_ref() != Some(plan) || self.missing != missing {
            let record = record_file::load_workload_record(context).ok().flatten();
            let recorded = record.map(|record| record.units).unwrap_or_default();
            *self = attribute_failures_to_packages(context, plan, missing, &recorded)
                .await
                .unwrap_or_else(|why| {
                    debug!("cannot determine which updated packages relate to the failure: {why}");
                    Self::default()
                });
        }
    }
}

/// Like [`SuspectPackageCache::describe_related_packages`], without the cache.
pub(crate) async fn find_suspects(
    context: &ExecutorContext,
    id: &PlanId,
    missing: &[String],
    recorded: &[RecordedUnit],
) -> Vec<(NamedVersion, String)> {
    attribute_failures_to_packages(context, id, missing, recorded)
        .await
        .unwrap_or_default()
        .suspects
}

pub(super) async fn attribute_failures_to_packages(
    context: &ExecutorContext,
    id: &PlanId,
    missing: &[String],
    recorded: &[RecordedUnit],
) -> Result<SuspectPackageCache, String> {
    let describe = |error: PackageError| format_error_chain(&error);
    let plan = plans::load_stored_plan(&context.layout, id).map_err(describe)?;
    // Keep only system units. The names of containers, checks and users' workloads contain a space.
    let names: Vec<String> = missing.iter().filter(|name| !name.contains(' ')).cloned().collect();
    let units =
        context.systemd.read_units(&names).await.map_err(|error| format_error_chain(&error))?;
    let files = suspect_packages::files_used_by_units(&units, recorded);
    let paths: Vec<String> = files.iter().map(|file| file.path.clone()).collect();
    let owners = if paths.is_empty() {
        BTreeMap::new()
    } else {
        package_manager::detect_package_manager(&context.layout)
            .map_err(describe)?
            .file_owners(&paths)
            .await
            .map_err(describe)?
    };
    Ok(SuspectPackageCache {
        plan: Some(id.clone()),
        missing: missing.to_vec(),
        suspects: suspect_packages::describe_suspect_packages(missing, &files, &owners, &plan),
        changed_units: suspect_packages::find_units_changed_by_plan(&files, &owners, &plan),
    })
}
