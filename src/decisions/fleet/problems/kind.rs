//! The kinds of problem that a fleet can have, and their severities.

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Severity {
    /// May pass by itself, so it is listed, but causes no message yet.
    Info,
    Warning,
    Critical,
}

impl Severity {
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Info => "info",
            Self::Warning => "warning",
            Self::Critical => "critical",
        }
    }
}

/// Most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ProblemKind {
    /// A machine's cycle has failed, and it is still out of service.
    Down,
    /// A machine has been away for its cycle for longer than expected.
    NotBack,
    ScriptStalled,
    /// A service that the last update has changed has failed since.
    FailedLater,
    Halted,
    RolledBack,
    /// Versions are in the quarantine.
    Quarantined,
    SecurityOverdue,
    /// A machine has had no successful update check for too long.
    Unchecked,
    Clock,
    /// Security updates are kept back until an administrator acts.
    SecurityKeptBack,
    /// A channel's signatures have expired, or are in the last third of their lifetime.
    Signatures,
    /// A machine's verdict needs an administrator, or has lasted too long.
    Blocked,
    UpdateOverdue,
    /// A machine has stopped reporting although it holds no lock slot.
    NotReporting,
}

impl ProblemKind {
    /// Returns the stable name that events, metrics and problem ids use.
    #[must_use]
    pub const fn code(self) -> &'static str {
        self.names().0
    }

    /// Returns the heading on the web page and in subjects.
    #[must_use]
    pub const fn title(self) -> &'static str {
        self.names().1
    }

    const fn names(self) -> (&'static str, &'static str) {
        match self {
            Self::Down => ("down", "Down after a failure"),
            Self::NotBack => ("not-back", "Not back"),
            Self::ScriptStalled => ("script-stalled", "Script stalled"),
            Self::FailedLater => ("failed-later", "Failed after an update"),
            Self::Halted => ("halted", "Halted"),
            Self::RolledBack => ("rolled-back", "Rolled back"),
            Self::Quarantined => ("quarantined", "Quarantined"),
            Self::SecurityOverdue => ("security-overdue", "Security updates overdue"),
            Self::Unchecked => ("unchecked", "No successful check"),
            Self::Clock => ("clock", "Wrong clock"),
            Self::SecurityKeptBack => ("security-kept-back", "Security updates kept back"),
            Self::Signatures => ("signatures", "Channel must be signed again"),
            Self::Blocked => ("blocked", "Blocked"),
            Self::UpdateOverdue => ("update-overdue", "Updates overdue"),
            Self::NotReporting => ("not-reporting", "Not reporting"),
        }
    }

    /// Returns whether a machine with this problem is out of service. Each such machine has a
    /// problem of its own; machines with one of the other kinds share theirs.
    #[must_use]
    pub const fn is_outage(self) -> bool {
        matches!(self, Self::Down | Self::NotBack | Self::ScriptStalled)
    }

    /// Returns when to run which command, where that does not depend on the machine or group.
    pub(super) const fn advice(self) -> (&'static str, &'static str) {
        match self {
            Self::SecurityKeptBack => ("To see why, run on the machine", "rebootctl plan"),
            Self::Quarantined => {
                ("To see the versions, run on the machine", "rebootctl quarantine")
            }
            Self::FailedLater => {
                ("To return to the previous versions, run on the machine", "rebootctl rollback")
            }
            Self::Signatures => ("Run in the publisher's directory", "rebootctl channel show"),
            Self::Clock => ("To check the clock, run on the machine", "timedatectl"),
            Self::NotReporting | Self::NotBack => {
                ("If the machine is up, run there", "systemctl status lockkeeperd")
            }
            _ => ("To see why and what helps, run on the machine", "rebootctl explain"),
        }
    }
}
