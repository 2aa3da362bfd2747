//! The kinds of problem that a fleet can have. Their codes begin the ids of problems.

use serde::{Deserialize, Serialize};

use crate::condition::{Condition, Level, Subject};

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

macro_rules! problem_kinds {
    ($($word:ident = $code:literal, $level:ident, $label:literal $(, $column:ident($($value:expr),*))*;)*) => {
        /// Most urgent first.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        pub enum ProblemKind {
            $(#[serde(rename = $code)] $word,)*
        }

        impl ProblemKind {
            /// Returns the stable name that events, metrics and problem ids use.
            #[must_use]
            pub const fn code(self) -> &'static str {
                match self { $(Self::$word => $code,)* }
            }

            /// Returns the condition of a problem that does not stand for a verdict.
            #[must_use]
            pub const fn condition(self) -> Condition {
                match self { $(Self::$word => Condition::new(Level::$level, $label)$(.$column($($value),*))*,)* }
            }
        }
    };
}

problem_kinds! {
    Down = "down", Urgent, "down after a failure";
    NotBack = "not-back", Urgent, "not back", about(Subject::Fleet), following();
    ScriptStalled = "script-stalled", Urgent, "script stalled";
    FailedLater = "failed-later", Urgent, "failed after an update";
    Halted = "halted", Notice, "halted", about(Subject::Fleet);
    RolledBack = "rolled-back", Stuck, "rolled back";
    Quarantined = "quarantined", Notice, "quarantined", about(Subject::Fleet);
    SecurityOverdue = "security-overdue", Urgent, "security updates overdue", following();
    Unchecked = "unchecked", Urgent, "no successful check", following();
    Clock = "clock", Notice, "wrong clock", run("To set the clock", "timedatectl set-ntp true");
    SecurityKeptBack = "security-kept-back", Risk, "security updates kept back";
    Signatures = "signatures", Notice, "channel must be signed again";
    Blocked = "blocked", Stuck, "blocked";
    NoChannel = "no-channel", Notice, "no channel",
        run("With the address and the fingerprint from the channel's publisher",
            "rebootctl join --channel NAME --channel-url URL --channel-root FINGERPRINT");
    UpdateOverdue =  "update-overdue", Notice, "updates overdue", following();
    NotReporting = "not-reporting", Notice, "not reporting", about(Subject::Fleet);
}

impl ProblemKind {
    /// Returns whether a machine with this problem is out of service. Each such machine has a
    /// problem of its own; machines with one of the other kinds share theirs.
    #[must_use]
    pub const fn is_outage(self) -> bool {
        matches!(self, Self::Down | Self::NotBack | Self::ScriptStalled)
    }

    /// Returns whether a machine with this problem begins no further update.
    #[must_use]
    pub const fn stops_updates(self) -> bool {
        self.is_outage() || matches!(self, Self::FailedLater | Self::Halted | Self::RolledBack)
    }

    /// Returns whether the problem always sets off the dead man's switch.
    #[must_use]
    pub const fn is_alarm(self) -> bool {
        matches!(self.condition().level, Level::Urgent)
    }
}
