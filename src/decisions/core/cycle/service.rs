//! Whether the machine is in service between cycles, and what follows if a service fails after its
//! update was confirmed.

use std::collections::BTreeSet;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::{
    job::is_false,
    verdict::{Verdict, VerdictCode},
};
use crate::{packages::plan::Plan, quarantine::QuarantineEntry};

/// The executor's answer to whether the machine is in service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceReport {
    pub faults: Vec<ServiceFault>,
    pub late_failure: Option<LateFailure>,
    /// The names of all that, as health reports have them.
    pub failing: BTreeSet<String>,
    /// The machine has containers or probes, whose failures systemd does not show.
    pub needs_polling: bool,
}

/// A service, container or probe that keeps the machine out of service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceFault {
    pub text: String,
    pub since: Timestamp,
    /// False if it is still starting, or its state is unknown.
    pub has_failed: bool,
}

/// The failure of a service that the last update has changed.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LateFailure {
    /// Has the suspects, the plan and the reason. Its id is the same for the same suspects.
    pub entry: QuarantineEntry,
    pub since: Timestamp,
    /// It began soon after the update, no person has touched the service, and no data was converted.
    pub may_roll_back: bool,
}

/// A late failure that lasts, and what the agent has done about it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct OpenLateFailure {
    pub failure: LateFailure,
    /// The fleet's quarantine has had its versions, so a lift stands.
    #[serde(default, skip_serializing_if = "is_false")]
    pub was_quarantined: bool,
    /// The rollback is requested only once, so that it can be cancelled.
    #[serde(default, skip_serializing_if = "is_false")]
    pub was_rollback_requested: bool,
}

impl LateFailure {
    /// Returns whether `plan` has another version of a suspect. Any other plan waits, because its
    /// confirmation would discard the rollback.
    #[must_use]
    pub fn is_replaced_by(&self, plan: &Plan) -> bool {
        let is_suspect =
            |name: &str| self.entry.versions.iter().any(|suspect| suspect.named.name == name);
        plan.image.is_some()
            || plan.packages.iter().any(|package| is_suspect(&package.source_version().name))
    }

    pub(crate) fn verdict(&self, is_rollback_pending: bool) -> Verdict {
        let next = if is_rollback_pending {
            "it is about to be rolled back"
        } else {
            "other packages wait until it runs again; `rebootctl rollback` returns to the previous versions"
        };
        let text = format!("since the last update, {}; {next}", self.entry.reason);
        Verdict::new(VerdictCode::FailedLater, text).with_start_time(self.since)
    }
}
