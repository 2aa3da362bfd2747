//! What ties that something is missing to the update; only to say it.

use std::collections::BTreeMap;

use lockkeeper_core::{error::chain, packages::plan::PlanId, workloads::tie};
use lockkeeper_packages::{PackageError, package_manager, plans};
use tracing::debug;

use crate::context::Context;

/// What was found last: packages are asked for their files once, and not at each look.
#[derive(Debug, Default)]
pub(crate) struct Known {
    plan: Option<PlanId>,
    missing: Vec<String>,
    ties: Vec<String>,
}

impl Known {
    /// See [`tie::ties`]. What cannot be determined is not said.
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
                    debug!("what ties the failure to the update cannot be determined: {why}");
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
    // Containers, checks, and what users run, are no units of the system.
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
