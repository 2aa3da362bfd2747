//! What a job remembers of its failure, through the rollback and any reboot, until it releases its slot.

use serde::{Deserialize, Serialize};

use super::quarantine::Blame;
use crate::{reason::Reason, time::BootId};

/// The failure of a job. A rollback that an administrator has requested counts as one, too.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Failure {
    pub stage: FailureStage,
    pub halt: Halt,
    /// A halt was sent to the lock store, which may have it even if no answer came.
    pub has_sent_halt: bool,
    /// Set if the failure has quarantined versions.
    pub blame: Option<Blame>,
    /// The boot in which the machine was unhealthy with a kernel on trial.
    pub kernel_boot: Option<BootId>,
}

/// ```text
/// Found ─► RolledBack ─► Cleared
///   └────► NotRolledBack
/// ```
///
/// Another rollback begins at `Found` again. `unchanged` has the workloads that have failed, if the update has
/// changed none of them.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum FailureStage {
    /// The new versions are still installed, or are being rolled back.
    Found { unchanged: Vec<String>, scope: RollbackScope },
    /// The old versions are back.
    RolledBack { first: FirstFailure, unchanged: Vec<String>, scope: RollbackScope },
    /// The rollback was impossible, or has not finished.
    NotRolledBack { first: FirstFailure },
    /// The same unchanged workloads fail with the old versions, so the cycle ends without them.
    Cleared { first: FirstFailure },
}

impl Default for FailureStage {
    fn default() -> Self {
        Self::Found { unchanged: Vec::new(), scope: RollbackScope::Suspects }
    }
}

/// Of a group of container images, only the suspects go back at first. Other changes go back whole.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RollbackScope {
    Suspects,
    All,
}

/// The failure that has led to the rollback.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct FirstFailure {
    pub cause: FailureCause,
    pub reason: Reason,
}

/// The step at which a cycle failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FailureCause {
    /// The packages could not be installed.
    Apply,
    /// The requested reboot did not happen. It still might, so the node keeps its lock slot until
    /// it reboots or an administrator intervenes.
    Reboot,
    /// The node did not become healthy.
    Health,
}

/// Whether the group has to be halted before the slot is released.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Halt {
    /// Until the rollback has ended, the phase says whether the halt is written.
    #[default]
    Needed,
    Written,
    /// The quarantine contains the failure, or the rollback was requested. A rollback that fails needs a halt.
    Spared,
}

impl Failure {
    /// Makes sure that the group is halted, whatever the quarantine has.
    pub(crate) fn need_halt(&mut self) {
        self.blame.iter_mut().for_each(|blame| blame.evidence = None);
        if self.halt == Halt::Spared {
            self.halt = Halt::Needed;
        }
    }
}

impl FailureStage {
    /// Returns `None` until a rollback has ended.
    #[must_use]
    pub fn first(&self) -> Option<&FirstFailure> {
        match self {
            Self::Found { .. } => None,
            Self::RolledBack { first, .. }
            | Self::NotRolledBack { first }
            | Self::Cleared { first } => Some(first),
        }
    }
}
