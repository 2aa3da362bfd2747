//! Whether the machine is in service between cycles, and what follows if a service fails after its
//! update was confirmed.

use std::collections::BTreeSet;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::verdict::{Verdict, VerdictCode};
use crate::{
    change::{Change, ChangeItem, ChangeKind, Restarts, SYSTEM},
    disturbance::Disturbance,
    quarantine::QuarantineEntry,
    text::shell_quote,
};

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

/// The failure of a workload that a confirmed update has changed.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LateFailure {
    /// Has the suspects, the plan and the reason. Its id is the same for the same suspects.
    pub entry: QuarantineEntry,
    pub since: Timestamp,
    /// It began soon after the update, no person has touched the service, and no data was converted.
    pub may_roll_back: bool,
    /// A person has edited the service's configuration since the update, so nothing is quarantined.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_edited: bool,
    /// The services that fail; empty if anything else does.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub services: BTreeSet<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub disturbances: Vec<Disturbance>,
    /// The change, unless it is a plan.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub change: Option<Box<Change>>,
    /// Says which data the change has converted, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub converts: Option<String>,
    /// The failures of other changes. They are reported and quarantined, but only one change is rolled back at a time.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub others: Vec<LateFailure>,
}

/// A late failure that lasts, and what the agent has done about it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct OpenLateFailure {
    pub failure: LateFailure,
    /// The ids of the entries whose versions the fleet's quarantine has had, so that a lift stands.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub quarantined: BTreeSet<String>,
    /// The rollback is requested only once, so that it can be cancelled.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub was_rollback_requested: bool,
}

impl OpenLateFailure {
    /// Returns the entries that have yet to be added to the fleet's quarantine.
    pub fn entries_to_quarantine(&self) -> impl Iterator<Item = &QuarantineEntry> {
        let blamed = self.failure.with_others().filter(|failure| !failure.is_edited);
        blamed
            .map(|failure| &failure.entry)
            .filter(move |entry| !self.quarantined.contains(&entry.id))
    }
}

impl LateFailure {
    pub(crate) fn with_others(&self) -> impl Iterator<Item = &Self> {
        std::iter::once(self).chain(&self.others)
    }

    fn name(&self) -> &str {
        self.change.as_ref().map_or(SYSTEM, |change| &change.name)
    }

    pub(crate) fn kind(&self) -> ChangeKind {
        self.change.as_ref().map_or_default(|change| change.kind)
    }

    /// Returns whether `change` has another version of a suspect.
    #[must_use]
    pub fn is_mended_by(&self, change: &Change) -> bool {
        let is_suspect = |item: &ChangeItem| {
            self.entry.versions.iter().any(|suspect| suspect.named.name == item.suspect().name)
        };
        change.name == self.name()
            && (change.kind.restarts() == Restarts::Machine
                || change.installed_items().any(is_suspect))
    }

    /// Returns whether `change` has to wait, because its confirmation would discard the rollback.
    pub(crate) fn holds(&self, change: &Change) -> bool {
        change.name == self.name() && !self.is_mended_by(change)
    }

    pub(crate) fn verdict(&self, is_rollback_pending: bool) -> Verdict {
        let next = match &self.change {
            _ if is_rollback_pending => "it is about to be rolled back".to_owned(),
            Some(change) => format!(
                "`rebootctl rollback {}` returns to the previous version, and a fixed one is \
                 still installed",
                shell_quote(&change.name)
            ),
            None => "other packages wait until it runs again; `rebootctl rollback` returns to \
                     the previous versions"
                .to_owned(),
        };
        let text = self.entry.reason.after("since the last update, ").and(format!("; {next}"));
        let text = self
            .others
            .iter()
            .fold(text, |all, failure| all.and("; also, ").and(&failure.entry.reason));
        Verdict::new(VerdictCode::FailedLater, text).with_start_time(self.since)
    }
}
