//! Facts from the outside.

use std::time::Duration;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::{
    blocker::Blocker, command::News, effect::EffectId, job::Accepted, rollback::RollbackRequest,
};
use crate::{
    lock::semaphore::Views,
    packages::{
        choice::KeptBack,
        plan::{Plan, PlanId},
        unfinished::Unfinished,
    },
    workloads::health::{Awaited, Evidence, HealthReport},
};

/// One fact.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    /// Time has passed.
    Tick,
    /// The policy was replaced.
    PolicyChanged,
    /// The lock store was looked at, or could not be.
    Store(Result<Views, String>),
    /// An admin asks for something.
    Ask(Ask),
    /// An admin lets a plan that failed be tried again.
    Allow(PlanId),
    /// An administrator requests the rollback of the last confirmed update.
    RollBack(RollbackRequest),
    /// Somebody takes this machine as it is.
    Accept(Accepted),
    /// News of an admin's command.
    Command(News),
    /// What is not finished in the packages was looked at.
    Packages(Unfinished),
    /// An effect ended.
    Done {
        /// Which.
        id: EffectId,
        /// How.
        outcome: Outcome,
    },
}

/// What an admin can ask.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Ask {
    /// Check (and stage what is found) now.
    Check,
    /// Run the cycle with a reboot; `now`: without waiting for a window.
    Reboot {
        /// Outside the windows too.
        now: bool,
    },
    /// The same without any update, to see what survives a reboot.
    Rehearse {
        /// Outside the windows too.
        now: bool,
    },
    /// Install what is staged now, also outside the windows, and reboot only if that is needed.
    Apply,
    /// Forget an earlier `Reboot`, `Apply` or rollback, as long as nothing was disturbed.
    Cancel,
}

/// What a release channel has to say of when to look at it again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Again {
    /// How long to wait, instead of the configured interval.
    pub wait: Option<Duration>,
    /// When its answer is to become another one.
    pub at: Option<Timestamp>,
    /// It could not be looked at: what was seen before has answered.
    #[serde(default)]
    pub unseen: bool,
}

/// How an effect ended.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Outcome {
    /// `Check` got an answer.
    Checked {
        /// What to install, if anything.
        plan: Option<Plan>,
        /// What has a newer version and is left as it is.
        kept_back: Vec<KeptBack>,
        /// Is a reboot pending?
        reboot: Evidence,
        /// The rules that the packages were chosen by ([`super::policy::Policy::choice`]).
        choice: String,
        /// When to look again.
        again: Again,
    },
    /// `Stage` is complete.
    Staged,
    /// `Check`, `Stage`: not over this connection, which is metered; why it is taken for that.
    Metered(String),
    /// `Probe` or `Preflight` looked.
    Probed {
        /// *Yes* = somebody inhibits shutdown.
        inhibitors: Evidence,
        /// *Yes* = without this machine etcd's quorum would be at risk.
        quorum: Evidence,
        /// What else is not to be disturbed.
        blockers: Vec<Blocker>,
    },
    /// `AcquireSlot` got one.
    SlotGranted,
    /// `LeaveQueue` is done.
    LeftQueue {
        /// A slot had been granted before the ticket could be taken back.
        held: bool,
    },
    /// `Drain` is complete.
    Drained,
    /// `Record` is durable.
    Recorded,
    /// `Apply`, `Finish`: every package is installed and configured.
    Applied,
    /// `Apply`, `Finish`: nothing was changed. `ApplyAtBoot`: nor is a reboot under way because of it.
    ApplyRefused(String),
    /// `Apply`, `Finish`: the system was changed, or may have been, and the plan is not complete.
    ApplyFailed(String),
    /// The same, and only packages are to blame that are left out from now on.
    PackagesFailed(String),
    /// `Undo`: the node has exactly the packages it had before.
    Undone {
        /// A summary of the rollback's notes, such as files that it left in place.
        notes: Option<String>,
    },
    /// `Undo` changed nothing: there is no rollback.
    UndoImpossible(String),
    /// `Undo` changed, or may have changed, the system, and is not complete.
    UndoFailed(String),
    /// `ReadEvidence` looked.
    EvidenceRead(Evidence),
    /// `Reboot`, `ApplyAtBoot`: accepted, it happens now or later.
    RebootAccepted,
    /// `Reboot`, `ApplyAtBoot`: refused, none is under way because of this request.
    RebootRefused(String),
    /// `Restore` is done; these had to be started.
    Restored(Vec<String>),
    /// `Verify` looked.
    Verified(HealthReport),
    /// `Undo`, `Reboot`, `ApplyAtBoot`: not begun, since it would interrupt what is still starting.
    Awaited(Vec<Awaited>),
    /// `Confirm` is done.
    Confirmed,
    /// `Undrain` is done: the node is in service again.
    Undrained,
    /// `Release` is done: no slot is held.
    Released,
    /// `Halt` is published.
    Halted,
    /// `Probe`, `Drain`, `Reboot`, `ApplyAtBoot`: a hook that has a say said no. Nothing was disturbed.
    HookFailed(String),
    /// The effect could not be done, or its result is not known.
    Failed(String),
}

impl Outcome {
    /// Stable word for logs and tests.
    #[must_use]
    pub fn word(&self) -> &'static str {
        match self {
            Self::Checked { .. } => "checked",
            Self::Staged => "staged",
            Self::Metered(_) => "metered",
            Self::Probed { .. } => "probed",
            Self::SlotGranted => "slot-granted",
            Self::LeftQueue { .. } => "left-queue",
            Self::Drained => "drained",
            Self::Recorded => "recorded",
            Self::Applied => "applied",
            Self::ApplyRefused(_) => "apply-refused",
            Self::ApplyFailed(_) => "apply-failed",
            Self::PackagesFailed(_) => "packages-failed",
            Self::Undone { .. } => "undone",
            Self::UndoImpossible(_) => "undo-impossible",
            Self::UndoFailed(_) => "undo-failed",
            Self::EvidenceRead(_) => "evidence-read",
            Self::RebootAccepted => "reboot-accepted",
            Self::RebootRefused(_) => "reboot-refused",
            Self::Restored(_) => "restored",
            Self::Verified(_) => "verified",
            Self::Awaited(_) => "awaited",
            Self::Confirmed => "confirmed",
            Self::Undrained => "undrained",
            Self::Released => "released",
            Self::Halted => "halted",
            Self::HookFailed(_) => "hook-failed",
            Self::Failed(_) => "failed",
        }
    }
}
