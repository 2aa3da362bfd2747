//! How an administrator's request for an update, reboot or rollback ends, and the request to install
//! what the next check finds.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::verdict::Verdict;
use crate::{lock::order::FleetOrder, packages::named::NamedPackages, reason::Reason};

/// Begins the reason why a machine that has nothing more to install still lacks the fix.
pub const NOT_FIXED: &str = "not fixed";

/// A request to check for updates, and to install them without waiting for a window.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct InstallRequest {
    /// Only these, without waiting for soak times; empty for all updates.
    pub packages: Vec<String>,
    /// Set if the request came from the fleet.
    pub order: Option<FleetOrder>,
}

/// The latest request. Cycles that the agent starts by itself later do not change it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct TrackedRequest {
    /// The worst outcome so far; a request can take several cycles.
    pub outcome: Option<RequestOutcome>,
    pub has_ended: bool,
    /// Why the request was refused.
    pub reason: Reason,
    /// The id of the fleet's order that the request came from.
    pub order: Option<Timestamp>,
    /// The request is for the rollback of a failed update, so a rollback is its success.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub wants_rollback: bool,
    /// Something has been installed or rolled back for the request, whatever its outcome.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub changed: bool,
    /// A package that a rollback has left unconfigured.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unconfigured: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub named: Option<NamedPackages>,
    /// Why the agent has ended the request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lapse: Option<Box<Verdict>>,
}

/// Best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RequestOutcome {
    NothingToDo,
    /// None of the named packages is installed.
    NotInstalled,
    Done,
    /// The machine's rules forbid the update, it cannot be staged, or its fix is not complete.
    Refused,
    Cancelled,
    /// The machine was drained, but the cycle could not begin its work.
    Aborted,
    /// An administrator has accepted the machine despite its failures.
    Accepted,
    RolledBack,
    /// The machine is still out of service.
    Failed,
}

/// The status of the latest request, for `rebootctl wait` and the fleet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RequestStatus {
    /// `None` while the request is pending.
    pub outcome: Option<RequestOutcome>,
    /// Why the request has not succeeded, if that is known.
    pub reason: Reason,
    pub order: Option<Timestamp>,
    /// When that order lapses, while it waits. Agents up to 0.4 leave it out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires: Option<Timestamp>,
    /// Something has been installed or rolled back for the request, whatever its outcome.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub changed: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unconfigured: Option<String>,
    /// The names in the request that match no installed package.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub unmatched: BTreeSet<String>,
    /// The version of each named source that the machine has, or is about to install.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub versions: BTreeMap<String, String>,
}

impl RequestStatus {
    /// Returns whether the request has changed or rebooted the machine.
    #[must_use]
    pub fn has_changed_machine(&self) -> bool {
        self.changed
            || self
                .outcome
                .is_some_and(|outcome| outcome == RequestOutcome::Done || outcome.is_failure())
    }

    /// Says how the request has ended, if it has.
    #[must_use]
    pub fn describe(&self) -> Option<Reason> {
        use RequestOutcome::{Aborted, Cancelled, Refused};
        let outcome = match self.outcome? {
            Refused if self.unconfigured.is_some() || self.reason.starts_with(NOT_FIXED) => {
                return Some(self.reason.clone());
            }
            Refused | Cancelled | Aborted if self.changed => "installed, but not finished",
            Cancelled if !self.reason.is_empty() => "cancelled",
            outcome => outcome.describe(),
        };
        let colon = if self.reason.is_empty() { "" } else { ": " };
        Some(self.reason.after(format!("{outcome}{colon}")))
    }
}

impl RequestOutcome {
    /// Returns whether a request with this `outcome` still waits. An aborted cycle is tried again.
    #[must_use]
    pub const fn is_pending(outcome: Option<Self>) -> bool {
        matches!(outcome, None | Some(Self::Aborted))
    }

    #[must_use]
    pub const fn describe(self) -> &'static str {
        match self {
            Self::NothingToDo => "there was nothing to do",
            Self::NotInstalled => "no such package is installed",
            Self::Done => "done, and healthy",
            Self::Refused => "refused",
            Self::Cancelled => "cancelled, or no longer possible",
            Self::Aborted => "aborted before anything was changed",
            Self::Accepted => "failed, and accepted by an administrator",
            Self::RolledBack => "failed, and rolled back",
            Self::Failed => "failed, and still out of service",
        }
    }

    /// Returns whether the machine was changed, and did not become healthy.
    #[must_use]
    pub const fn is_failure(self) -> bool {
        matches!(self, Self::Accepted | Self::RolledBack | Self::Failed)
    }
}
