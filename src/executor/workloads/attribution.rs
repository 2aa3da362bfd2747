//! Finds the updated packages that a failed workload uses. The result appears in failure reports
//! and affects no decision.

use std::collections::BTreeMap;

use lockkeeper_core::{error::chain, packages::plan::PlanId, workloads::suspect_packages};
use lockkeeper_packages::{PackageError, package_manager, plans};
use tracing::debug;

use crate::context::ExecutorContext;

/// Caches which updated packages the failed workloads use, so that the package manager is not
/// queried at every health check.
#[derive(Debug, Default)]
pub(crate) struct AttributionCache {
    plan: Option<PlanId>,
    missing: Vec<String>,
    messages: Vec<String>,
}

impl AttributionCache {
    /// Returns a message for each package of `plan` that a workload in `missing` uses. Returns none
    /// if that cannot be determined.
    pub(crate) async fn related_packages(
        &mut self,
        context: &ExecutorContext,
        plan: &PlanId,
        missing: &[String],
    ) -> Vec<String> {
        if self.plan.as_ref() != Some(plan) || self.missing != missing {
            match find_related_packages(context, plan, missing).await {
                Ok(ties) => {
                    *self = Self {
                        plan: Some(plan.clone()),
                        missing: missing.to_vec(),
                        messages: ties,
                    };
                }
                Err(why) => {
                    debug!("cannot determine which updated packages relate to the failure: {why}");
                    return Vec::new();
                }
            }
        }
        self.messages.clone()
    }
}

async fn find_related_packages(
    context: &ExecutorContext,
    id: &PlanId,
    missing: &[String],
) -> Result<Vec<String>, String> {
    let describe = |error: PackageError| chain(&error);
    let plan = plans::load(&context.layout, id).map_err(describe)?;
    // Keep only system units. The names of containers, checks and users' workloads contain a space.
    let names: Vec<String> = missing.iter().filter(|name| !name.contains(' ')).cloned().collect();
    let units = context.systemd.read_units(&names).await.map_err(|error| chain(&error))?;
    let files = suspect_packages::files_used_by_units(&units);
    let owners = if files.is_empty() {
        BTreeMap::new()
    } else {
        package_manager::detect(&context.layout)
            .map_err(describe)?
            .file_owners(&files)
            .await
            .map_err(describe)?
    };
    Ok(suspect_packages::describe_suspect_packages(missing, &units, &owners, &plan))
}
