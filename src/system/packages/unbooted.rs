//! Confirmed plans whose reboot is still to come. Their rollbacks are kept, also after later updates,
//! because that reboot may show that one of them is bad.

use std::time::Duration;

use lockkeeper_core::packages::plan::{Plan, PlanId};
use lockkeeper_host::{layout::SystemPathLayout, state_file};
use serde::{Deserialize, Serialize};

use crate::{PackageError, failing::is_failing, plans};

const MARKER_FILE: &str = "unbooted.json";
/// Limits the disk space on a machine that is never rebooted.
const RETENTION: Duration = Duration::from_hours(30 * 24);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct UnbootedMarker {
    /// The boot in which the plan was installed.
    pub boot: String,
    /// The plan's packages that take effect only with the reboot.
    pub waiting: Vec<String>,
}

#[derive(Clone, Debug)]
pub struct UnbootedPlan {
    pub plan: Plan,
    pub marker: UnbootedMarker,
}

/// Stores or removes the marker of a plan.
pub fn set_marker(
    layout: &SystemPathLayout,
    id: &PlanId,
    marker: Option<UnbootedMarker>,
) -> Result<(), PackageError> {
    let path = plans::plan_file_path(layout, id, MARKER_FILE);
    match marker {
        Some(marker) => plans::write_plan_file(&path, marker),
        None => Ok(state_file::remove_state_file(&path)?),
    }
}

/// An unreadable marker counts as none, so that the rollback expires as usual.
#[must_use]
pub fn load_marker(layout: &SystemPathLayout, id: &PlanId) -> Option<UnbootedMarker> {
    plans::read_plan_file(&plans::plan_file_path(layout, id, MARKER_FILE)).ok()?
}

/// Returns for how long the rollback of a plan is kept. `keep` is `packages.keep_rollback`.
#[must_use]
pub fn retention(layout: &SystemPathLayout, id: &PlanId, keep: Duration) -> Duration {
    if !keep.is_zero() && is_failing(layout, id) {
        return Duration::MAX;
    }
    if keep.is_zero() || load_marker(layout, id).is_none() { keep } else { keep.max(RETENTION) }
}

/// Returns the plans that have a marker and can be rolled back, the newest first.
pub fn list_unbooted_plans(layout: &SystemPathLayout) -> Result<Vec<UnbootedPlan>, PackageError> {
    let unbooted = |id: &PlanId| {
        Some(UnbootedPlan {
            marker: load_marker(layout, id)?,
            plan: plans::load_stored_plan(layout, id).ok()?,
        })
    };
    Ok(plans::plans_with_kept_rollback(layout)?.iter().filter_map(unbooted).collect())
}
