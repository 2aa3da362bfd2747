//! Effects are the side effects that the state machine asks the agent to run. Each is idempotent,
//! so the agent simply runs it again after a crash.

use serde::{Deserialize, Serialize};

use crate::{
    lock::semaphore::GroupHalt, packages::plan::PlanId, quarantine::QuarantineChange, time::BootId,
};

/// The sequence number of an effect. The `Event::Done` that completes the effect carries the same
/// number.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize,
)]
pub struct EffectId(pub u64);

/// A side effect for the agent to run.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Effect {
    /// Check for available updates, and for a pending reboot.
    Check,
    /// Download and verify the packages or the image of a plan.
    Stage(PlanId),
    /// Check whether anything forbids taking the machine down now: shutdown inhibitors, etcd's
    /// quorum, blockers and hooks.
    Probe,
    /// Repeat the `Probe` while holding the lock slot. If nothing blocks the cycle, also cancel the
    /// executor's downloads, and then confirm that none of them has replaced the staged plan. Succeeds
    /// only after it has read the quarantine.
    Preflight,
    /// Join the queue and wait for a lock slot. Runs until the slot is granted, or until
    /// `LeaveQueue` replaces this effect.
    AcquireSlot {
        /// Why this node needs to go out of service.
        reason: String,
        /// The plan that this node will install, if any.
        release: Option<PlanId>,
    },
    /// Remove this node's ticket from the queue, and report whether a lock slot was granted in the
    /// meantime.
    LeaveQueue,
    /// Publish the "draining" status, wait for the configured delay, and run the drain hooks.
    Drain,
    /// Record which workloads are running, so that they can be restored and verified later.
    Record,
    /// Install exactly the staged change.
    Apply(PlanId),
    /// Roll back a change to exactly the versions that were installed before it.
    RollBack(PlanId),
    /// Determine whether the machine needs a reboot.
    ReadRebootEvidence,
    /// Complete half-installed packages as far as possible, then determine whether the machine
    /// needs a reboot.
    Repair,
    /// Run the `pre-reboot` hooks and reboot, unless the given boot has already ended.
    Reboot(BootId),
    /// Like `Reboot`, but the next boot installs the staged plan offline and then reboots again.
    ApplyAtBoot {
        /// The id of the boot that the reboot ends.
        boot: BootId,
        plan: PlanId,
    },
    /// Fetch the result of an installation during boot, and complete the installation if it was
    /// interrupted.
    FinishApplyAtBoot(PlanId),
    /// Start the recorded workloads that are no longer running.
    Restore,
    /// Check the node's health against the workload record, and its installed versions against the
    /// plan.
    Verify(Option<PlanId>),
    /// Confirm the update as successful, and delete the staged files and the workload record.
    Confirm(Option<PlanId>),
    /// Run the hooks that put the node back into service, if the node was drained.
    Undrain,
    /// Publish the "in service" status, [end the halt](super::gate::ends_own_halt) if its cause has ended,
    /// and release the lock slot.
    Release,
    /// Halt the lock group, so that no other node starts an update.
    Halt(GroupHalt),
    /// Write a change to the lock store's quarantine.
    Quarantine {
        change: Box<QuarantineChange>,
        /// Also find out whether all machines obey the quarantine.
        survey: bool,
    },
}

impl Effect {
    /// Returns the effect's stable name, for logs and tests.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            Self::Check => "check",
            Self::Stage(_) => "stage",
            Self::Probe => "probe",
            Self::Preflight => "preflight",
            Self::AcquireSlot { .. } => "acquire-slot",
            Self::LeaveQueue => "leave-queue",
            Self::Drain => "drain",
            Self::Record => "record",
            Self::Apply(_) => "apply",
            Self::RollBack(_) => "undo",
            Self::ReadRebootEvidence => "read-evidence",
            Self::Repair => "repair",
            Self::Reboot(_) => "reboot",
            Self::ApplyAtBoot { .. } => "apply-at-boot",
            Self::FinishApplyAtBoot(_) => "finish",
            Self::Restore => "restore",
            Self::Verify(_) => "verify",
            Self::Confirm(_) => "confirm",
            Self::Undrain => "undrain",
            Self::Release => "release",
            Self::Halt(_) => "halt",
            Self::Quarantine { .. } => "quarantine",
        }
    }
}
