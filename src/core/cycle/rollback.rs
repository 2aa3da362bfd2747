//! An administrator's request to roll back the last confirmed update (`rebootctl rollback`).

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::verdict::{Verdict, Word};
use crate::packages::plan::PlanId;

/// The request. It lasts until the rollback has run, or until it is cancelled.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RollbackRequest {
    /// The update to roll back.
    pub plan: PlanId,
    /// The cycle's reason: `rollback of nginx, requested by alice`.
    pub reason: String,
    /// When it was requested.
    pub at: Timestamp,
    /// When the saved packages expire.
    pub until: Timestamp,
    /// Do not wait for a maintenance window.
    pub now: bool,
    /// Why the executor has refused it. A refused request is only reported, and not tried again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refused: Option<String>,
}

impl RollbackRequest {
    /// Whether it still needs a cycle.
    #[must_use]
    pub fn is_pending(&self) -> bool {
        self.refused.is_none()
    }

    /// The verdict of a refused request.
    #[must_use]
    pub fn refusal(&self) -> Option<Verdict> {
        let text = format!(
            "the {}, was refused, and nothing was changed: {} (`rebootctl cancel` dismisses this)",
            self.reason,
            self.refused.as_ref()?
        );
        Some(Verdict::new(Word::RollbackRefused, text).since(self.at))
    }
}
