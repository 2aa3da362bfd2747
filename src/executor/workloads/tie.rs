//! Finds the updated packages that a failed workload uses. The result appears in failure reports
//! and affects no decision.

use std::collections::BTreeMap;

use lockkeeper_core::{error::chain, packages::plan::PlanId, workloads::tie};
use lockkeeper_packages::{PackageError, package_manager, plans};
use tracing::debug;

use crate::context::Context;

/// Caches which updated packages the failed workloads use, so that the package manager is not
/// queried at every health check.
#[derive(Debug, Default)]
pub(crate) struct Known {
    plan: Option<PlanId>,
    missing: Vec<String>,
    ties: Vec<String>,
}

impl Known {
    /// Returns a message for each package of `plan` that a workload in `missing` uses. Returns none
    /// if that cannot be determined.
    pub(crate) async fn ties(
        &mut self,
        context: &Context,
        plan: &PlanId,
        missing: &[String],
    ) -> Vec<String> {
        if self.plan.as_ref() != Some(plan) || self.missing != missing {
            match found(context, plan, missing).await {
                Ok(ties) => {
                    *self = Self { plan: Some(plan.clone()), missing: missing.to_vec(), ties };
                }
                Err(why) => {
                    debug!("cannot determine which updated packages relate to the failure: {why}");
                    return Vec::new();
                }
            }
        }
        self.ties.clone()
    }
}

async fn found(context: &Context, id: &PlanId, missing: &[String]) -> Result<Vec<String>, String> {
    let said = |error: PackageError| chain(&error);
    let plan = plans::load(&context.layout, id).map_err(said)?;
    // Keep only system units. The names of containers, checks and users' workloads contain a space.
    let names: Vec<String> = missing.iter().filter(|name| !name.contains(' ')).cloned().collect();
    let units = context.systemd.units(&names).await.map_err(|error| chain(&error))?;
    let files = tie::files(&units);
    let owners = if files.is_empty() {
        BTreeMap::new()
    } else {
        package_manager::of(&context.layout).map_err(said)?.owners(&files).await.map_err(said)?
    };
    Ok(tie::ties(missing, &units, &owners, &plan))
}
