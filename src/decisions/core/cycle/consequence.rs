//! What follows from a failed update. Its rollback is an experiment, and [`consequence_of`] is the table
//! that evaluates it.

use serde::{Deserialize, Serialize};

/// What has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subject {
    /// The machine itself, as with a full disk, or a package that cannot be removed.
    Machine,
    /// Workloads whose programs the update has not changed, or whose configuration was edited after their start.
    Unchanged,
    /// Something that the update has changed, or may have.
    Changed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OldVersions {
    Work,
    FailToo,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Attempt {
    #[default]
    First,
    /// The same versions were cleared shortly before, here or on another machine.
    AfterClearing,
    /// The machine was [trying quarantined versions again](crate::quarantine::retry).
    Retry,
}

impl Attempt {
    #[allow(clippy::trivially_copy_pass_by_ref, reason = "serde passes the field by reference")]
    pub(crate) fn is_first(&self) -> bool {
        *self == Self::First
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Consequence {
    /// Nothing stays quarantined, and the update is installed again in the next window.
    Clear,
    /// The quarantine stays, and the machine narrows its suspects down.
    Narrow,
    /// The same, and all suspects are tried again once the old versions work.
    RetryAfterRepair,
    /// What was just tried is not tried again.
    GiveUp,
}

#[must_use]
pub const fn consequence_of(subject: Subject, old: OldVersions, attempt: Attempt) -> Consequence {
    use OldVersions::{FailToo, Work};
    use Subject::{Changed, Machine, Unchanged};
    match (subject, old, attempt) {
        (Machine, Work, _) | (Unchanged, FailToo, Attempt::First) => Consequence::Clear,
        (Unchanged | Changed, Work, _) => Consequence::Narrow,
        // Converted or damaged data looks the same as a fault of the machine.
        (Changed, FailToo, Attempt::Retry) => Consequence::GiveUp,
        (_, FailToo, _) => Consequence::RetryAfterRepair,
    }
}
