//! The phases of the update cycle.

use serde::{Deserialize, Serialize};

use super::{
    failure::FailureCause,
    job::{CycleOutcome, Job},
};
use crate::{
    reason::Reason,
    time::{BootId, MonotonicTime},
};

/// The status published to load balancers while the machine can serve traffic.
pub const SERVICE_STATUS_IN_SERVICE: &str = "in-service";
/// The status published to load balancers while the machine is out of service.
pub const SERVICE_STATUS_DOWN: &str = "down";

/// The node's position in the update cycle. From `Preflight` to `Failed`, the node holds a lock
/// slot.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(tag = "is", rename_all = "kebab-case")]
pub enum Phase {
    /// The node is in service, and is not queued for a lock slot.
    Steady,
    /// Checking for blockers before joining the queue.
    Probing { job: Job },
    /// Waiting in the queue for a lock slot.
    Queued { job: Job },
    /// Removing this node's ticket from the queue.
    Leaving,
    /// Checking for blockers again, now with the lock slot held.
    Preflight { job: Job },
    /// Taking the node out of service, and waiting for load balancers and drain hooks.
    Draining { job: Job },
    /// Recording which workloads are running.
    Recording { job: Job },
    /// Waiting for a `rebootctl run` command to finish.
    Running { job: Job },
    /// Installing the plan or container images, or fetching the result of an installation during boot.
    Applying {
        job: Job,
        /// How often the installation effect was issued. Saturates at the attempt limit.
        #[serde(rename = "orders")]
        attempts: u32,
    },
    /// Checking whether a reboot is needed.
    Deciding { job: Job },
    /// A reboot is about to be requested, or has been requested and has not happened yet.
    Rebooting {
        job: Job,
        /// The id of the boot that the reboot ends.
        boot: BootId,
        reasons: Vec<String>,
        /// How often the reboot has been requested so far.
        requests: u32,
    },
    /// Starting the recorded workloads that are no longer running.
    Restoring { job: Job },
    /// Polling the node's health until it has settled or the timeout expires.
    Verifying {
        job: Job,
        /// Since when the node has been continuously healthy.
        healthy_since: Option<MonotonicTime>,
        /// The failures that the last health poll found.
        failing: Vec<Reason>,
    },
    /// Making the update permanent, and cleaning up after it.
    Confirming { job: Job },
    /// Putting the drained node back into service, before the lock slot is released.
    Returning { job: Job, ended: CycleOutcome },
    /// Releasing the lock slot.
    Releasing { job: Job, ended: CycleOutcome },
    /// Rolling back to the previous packages, system image or container images.
    Undoing {
        job: Job,
        cause: FailureCause,
        /// A human-readable reason for the rollback.
        reason: Reason,
        /// Whether the group's halt has been written to the lock store, or is not needed.
        halted: bool,
        /// How often the rollback effect was issued. Saturates at the attempt limit.
        #[serde(rename = "orders")]
        attempts: u32,
    },
    /// The update failed. The node keeps its lock slot and halts the group.
    Failed {
        job: Job,
        cause: FailureCause,
        /// A human-readable description of the failure.
        reason: Reason,
        /// Whether the group's halt has been written to the lock store.
        halted: bool,
        /// Since when the failed node has been continuously healthy again.
        healthy_since: Option<MonotonicTime>,
    },
}

impl Phase {
    /// Returns the phase's stable name, as shown in status output and passed to hooks.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            Self::Steady => "steady",
            Self::Probing { .. } => "probing",
            Self::Queued { .. } => "queued",
            Self::Leaving => "leaving",
            Self::Preflight { .. } => "preflight",
            Self::Draining { .. } => "draining",
            Self::Recording { .. } => "recording",
            Self::Running { .. } => "running",
            Self::Applying { .. } => "applying",
            Self::Deciding { .. } => "deciding",
            Self::Rebooting { .. } => "rebooting",
            Self::Restoring { .. } => "restoring",
            Self::Verifying { .. } => "verifying",
            Self::Confirming { .. } => "confirming",
            Self::Returning { .. } => "returning",
            Self::Releasing { .. } => "releasing",
            Self::Undoing { .. } => "undoing",
            Self::Failed { .. } => "failed",
        }
    }

    /// Returns the job of the current cycle, whether or not the node holds a lock slot yet.
    #[must_use]
    pub fn job(&self) -> Option<&Job> {
        match self {
            Self::Probing { job } | Self::Queued { job } => Some(job),
            phase => phase.job_holding_slot(),
        }
    }

    /// Returns the current job if the node holds a lock slot in this phase, and `None` otherwise.
    #[must_use]
    pub fn job_holding_slot(&self) -> Option<&Job> {
        match self {
            Self::Steady | Self::Probing { .. } | Self::Queued { .. } | Self::Leaving => None,
            Self::Preflight { job }
            | Self::Draining { job }
            | Self::Recording { job }
            | Self::Running { job }
            | Self::Applying { job, .. }
            | Self::Deciding { job }
            | Self::Rebooting { job, .. }
            | Self::Restoring { job }
            | Self::Verifying { job, .. }
            | Self::Confirming { job }
            | Self::Returning { job, .. }
            | Self::Releasing { job, .. }
            | Self::Undoing { job, .. }
            | Self::Failed { job, .. } => Some(job),
        }
    }

    /// Returns whether the cycle holds a lock slot, and has not changed anything yet.
    #[must_use]
    pub fn is_cancellable(&self) -> bool {
        self.clone().into_cancelled().is_some()
    }

    /// Returns the phase that cancels this cycle. Returns `None` unless the cycle holds a lock slot
    /// and has not changed anything yet.
    #[must_use]
    pub fn into_cancelled(self) -> Option<Self> {
        let ended = CycleOutcome::Aborted;
        match self {
            Self::Preflight { job } => Some(Self::Releasing { job, ended }),
            Self::Draining { job } | Self::Recording { job } => {
                Some(Self::Returning { job, ended })
            }
            _ => None,
        }
    }

    /// Returns the status to publish to load balancers: `in-service`, `draining` or `down`.
    #[must_use]
    pub fn load_balancer_status(&self) -> &'static str {
        match self {
            Self::Steady
            | Self::Probing { .. }
            | Self::Queued { .. }
            | Self::Leaving
            | Self::Preflight { .. }
            | Self::Releasing { .. } => SERVICE_STATUS_IN_SERVICE,
            Self::Draining { .. }
            | Self::Recording { .. }
            | Self::Returning { ended: CycleOutcome::Aborted, .. } => "draining",
            Self::Applying { .. }
            | Self::Running { .. }
            | Self::Deciding { .. }
            | Self::Rebooting { .. }
            | Self::Restoring { .. }
            | Self::Verifying { .. }
            | Self::Confirming { .. }
            | Self::Returning { .. }
            | Self::Undoing { .. }
            | Self::Failed { .. } => SERVICE_STATUS_DOWN,
        }
    }
}
