//! Judges versions by the experiments that a machine has made with them. docs/quarantine.md has the same table.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::disturbance::{Disturbance, DisturbanceKind};

/// How an attempt with the new versions has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Outcome {
    /// All that had failed was restarted with them, and works.
    Passed,
    /// Nothing has failed, but what had failed has not run with them.
    Unproven,
    /// An obstacle has kept their code from running.
    Blocked,
    /// They have failed on a machine that had a fault when the attempt began.
    Unsound,
    /// They have failed with a fault that arose during the attempt: of a disk, of the memory, of a start or of the check.
    Faulted,
    /// They were killed from outside, or their installation was interrupted.
    Killed,
    /// They have failed by themselves.
    Failed,
}

/// How the old versions have done after the rollback.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OldVersions {
    NotTried,
    Work,
    /// The new versions may have converted or damaged data, which looks the same as an unrelated fault.
    FailToo,
    /// The very same workloads fail, and the update had not changed them.
    FailAlike,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Judgement {
    /// They stay quarantined. If there are several, the machine narrows them down.
    Guilty,
    /// They leave the quarantine.
    Innocent,
    /// They stay quarantined, and the same machine tries them again.
    Untried,
}

/// `earlier` has the outcomes of the earlier attempts with these versions.
#[must_use]
pub fn judge(new: Outcome, old: OldVersions, earlier: &BTreeSet<Outcome>) -> Judgement {
    use Judgement::{Guilty, Innocent, Untried};
    use OldVersions::{FailAlike, FailToo, NotTried, Work};
    use Outcome::{Blocked, Failed, Faulted, Killed, Passed, Unproven, Unsound};
    match (new, old) {
        (Passed, _) => Innocent,
        (Unproven | Blocked | Killed | Unsound, _) => Untried,
        (Faulted | Failed, FailAlike) => Untried,
        (Faulted, _) if earlier.contains(&Faulted) || earlier.contains(&Unsound) => Guilty,
        (Faulted, _) => Untried,
        (Failed, Work | NotTried) => Guilty,
        (Failed, FailToo) if earlier.contains(&Failed) => Guilty,
        (Failed, FailToo) => Untried,
    }
}

impl Outcome {
    /// Returns the outcome of a failure with these `disturbances`. Of several, the one that is declared first counts.
    #[must_use]
    pub fn of_failure(disturbances: &[Disturbance]) -> Self {
        use DisturbanceKind::{
            Away, DiskFull, Interrupted, IoErrors, Killed, NoInodes, NotStarted, OutOfMemory,
            ReadOnly, TimedOut, Unchecked,
        };
        let outcomes = disturbances.iter().map(|disturbance| match disturbance.kind {
            NotStarted => Self::Blocked,
            _ if disturbance.is_old => Self::Unsound,
            DiskFull | NoInodes | ReadOnly | IoErrors | Away | OutOfMemory | TimedOut
            | Unchecked => Self::Faulted,
            Killed | Interrupted => Self::Killed,
        });
        outcomes.min().unwrap_or(Self::Failed)
    }
}
