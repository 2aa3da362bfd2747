//! An administrator's request to roll back the last confirmed update (`rebootctl rollback`).

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::verdict::{Verdict, VerdictCode};
use crate::{change::Change, lock::order::FleetOrder, packages::plan::PlanId};

/// A request to roll back the last confirmed update. It is kept until the rollback has run or is
/// cancelled.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RollbackRequest {
    /// The update to roll back.
    pub plan: PlanId,
    /// That change, unless it is a plan.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub change: Option<Box<Change>>,
    /// The reason shown for the cycle, such as `rollback of nginx, requested by alice`.
    pub reason: String,
    /// When the rollback was requested.
    pub at: Timestamp,
    /// When the packages that were saved for the rollback expire.
    pub until: Timestamp,
    /// Do not wait for a maintenance window.
    pub now: bool,
    /// Why the executor refused the rollback. A refused request is only reported, and not tried
    /// again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refused: Option<String>,
    /// The agent has made the request, after a late failure.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub automatic: bool,
    /// Set if the request came from the fleet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub order: Option<Box<FleetOrder>>,
}

impl RollbackRequest {
    /// Returns whether the rollback is still to be run, that is, it has not been refused.
    #[must_use]
    pub fn is_pending(&self) -> bool {
        self.refused.is_none()
    }

    /// Returns the verdict that reports the executor's refusal, if the request was refused.
    #[must_use]
    pub fn refusal_verdict(&self, is_in_cycle: bool) -> Option<Verdict> {
        let advice = if is_in_cycle { "" } else { " (`rebootctl cancel` dismisses this)" };
        let text = format!(
            "the {}, was refused, and nothing was changed: {}{advice}",
            self.reason,
            self.refused.as_ref()?
        );
        Some(Verdict::new(VerdictCode::RollbackRefused, text).with_start_time(self.at))
    }
}

/// Chooses what `rebootctl rollback` means among the `kept` images and snaps, which have the oldest first.
/// `None` stands for the packages. `last` is the change that is meant without a `name`.
///
/// # Errors
/// If several changes could be meant.
pub fn choose_change<'a>(
    kept: &'a [Change],
    name: &str,
    last: Option<&PlanId>,
) -> Result<Option<&'a Change>, &'static str> {
    let mut meant: Vec<&Change> = kept.iter().filter(|change| change.is_named(name)).collect();
    // Those after `last` have followed it in the same cycle.
    if name.is_empty() {
        meant = kept.iter().skip_while(|change| Some(&change.id) != last).collect();
    }
    match meant[..] {
        [] => Ok(None),
        [only] => Ok(Some(only)),
        _ => Err("several updates could be meant"),
    }
}
