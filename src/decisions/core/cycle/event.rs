//! The inputs of the state machine: timer ticks, administrators' requests, observations, and the
//! outcomes of effects.

use std::{collections::BTreeSet, time::Duration};

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::{
    blocker::{BlockerProbeResult, CycleBlockerKind},
    command::RunCommandEvent,
    effect::EffectId,
    job::FailureAcceptance,
    pending_changes::FoundChanges,
    quarantine::QuarantineReceipt,
    request::InstallRequest,
    rollback::RollbackRequest,
    service::LateFailure,
};
use crate::{
    disturbance::Disturbance,
    health::{Evidence, HealthReport, StartingWorkload},
    lock::{order::FleetOrder, semaphore::GroupViews},
    packages::{
        kept_back::KeptBackPackage,
        named::NamedPackages,
        old_code::OldCode,
        plan::{Plan, PlanId},
        unfinished::UnfinishedPackages,
        version::NamedVersion,
    },
    quarantine::{Lift, Quarantine, proof::RetryFacts},
    reason::Reason,
};

/// An input to the state machine.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    /// A timer fired. The step only re-evaluates deadlines and maintenance windows.
    Tick,
    /// The configuration was reloaded, and the policy has been replaced.
    PolicyChanged,
    /// A snapshot of the lock store, or the error from reading it.
    Store(Result<GroupViews, String>),
    /// The same from the request for a slot, which also has to write.
    Queue(Result<GroupViews, String>),
    /// What an update check has found of this machine's groups: why too few machines are in service, or `None`.
    GroupReviewed(Option<String>),
    /// An administrator requests a check, a reboot, an installation or a cancellation.
    Admin(AdminRequest),
    /// An administrator requests a check, and the installation of what it finds.
    Install(InstallRequest),
    /// An order for only this machine has come, and stands for this `request`, or cannot be carried out.
    Ordered { order: Box<FleetOrder>, request: Result<Box<Self>, String> },
    /// An administrator allows a failed plan to be tried again.
    Allow(PlanId),
    /// The lock store's quarantine has been read.
    QuarantineRead(Quarantine),
    /// Versions were lifted from the quarantine, which applies to this machine's own entries too.
    QuarantineLifted(Lift),
    /// A check has found the entries that newer versions have superseded, and the quarantined packages that are installed.
    QuarantineCompared { superseded: BTreeSet<String>, installed: BTreeSet<(String, NamedVersion)> },
    /// An update check has measured what the [retries](crate::quarantine::retry) wait for.
    RetryFacts(Box<RetryFacts>),
    /// An administrator has accepted these failures between cycles.
    LossesAccepted(BTreeSet<String>),
    /// An administrator requests the rollback of the last confirmed update.
    RollBack(RollbackRequest),
    /// An administrator accepts the machine's current state despite failures (`rebootctl accept`).
    Accept(FailureAcceptance),
    /// A `rebootctl run` command was requested or has ended, or its caller disconnected.
    Command(RunCommandEvent),
    /// The result of a scan for running package managers and half-installed packages.
    Packages(UnfinishedPackages),
    /// The packages whose old code still runs have been looked for; `None` if that has failed.
    OldCode(Option<OldCode>),
    /// The services of the last update have been looked at.
    LateFailure(Option<Box<LateFailure>>),
    /// A check for named packages has found which ones the names mean.
    NamesMatched(NamedPackages),
    /// The changes that are found in the background have been looked for.
    ChangesFound(FoundChanges),
    /// The files of the staged plan are gone.
    StageDeleted,
    /// An effect has completed.
    Done { id: EffectId, outcome: EffectOutcome },
}

/// A request that an administrator makes through `rebootctl`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum AdminRequest {
    /// Check for updates now, and stage any that are found.
    Check,
    /// Run a cycle that includes a reboot.
    Reboot {
        /// Do not wait for a maintenance window.
        now: bool,
    },
    /// Reboot without installing anything, to test whether all workloads come back.
    Rehearse {
        /// Do not wait for a maintenance window.
        now: bool,
    },
    /// Install the staged plan without waiting for a maintenance window, and reboot only if needed.
    Apply,
    /// Cancel a requested reboot, installation or rollback, provided that it has not changed the
    /// machine yet.
    Cancel,
}

/// A release channel's hints for scheduling the next update check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RecheckHint {
    /// A delay that overrides the configured check interval.
    pub wait: Option<Duration>,
    /// When the release that the channel offers to this node is expected to change.
    pub at: Option<Timestamp>,
    /// The channel could not be fetched, so the check used the previously fetched data.
    #[serde(default)]
    #[serde(rename = "unseen")]
    pub fetch_failed: bool,
    /// The check had to leave out a package source, or the channel's release.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub source_broken: bool,
    /// The machine has no current source of security fixes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lacks_security_source: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct InstallFailure {
    pub reason: Reason,
    /// The versions that the package manager or the engine has named. A trigger's package may be none of the plan's.
    pub suspects: Vec<NamedVersion>,
    pub disturbances: Vec<Disturbance>,
}

impl<T: AsRef<str>> From<T> for InstallFailure {
    fn from(reason: T) -> Self {
        Self { reason: reason.into(), ..Self::default() }
    }
}

/// The result of an effect. Each variant's comment names the effects that can produce it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum EffectOutcome {
    /// `Check` succeeded.
    Checked {
        /// The update to install, or `None` if there is none.
        plan: Option<Plan>,
        /// Packages that have a newer version but are not being upgraded.
        kept_back: Vec<KeptBackPackage>,
        /// Whether a reboot is already pending.
        reboot: Evidence,
        /// Identifies the package selection rules that produced the plan
        /// ([`super::policy::Policy::selection_rules_id`]).
        choice: String,
        again: RecheckHint,
    },
    /// `Check` was limited to named packages, of which none is installed.
    NotInstalled,
    /// `Stage` has downloaded and verified the plan.
    Staged,
    /// `Check` or `Stage` was postponed because the network connection is metered. The text says
    /// why it counts as metered.
    Metered(String),
    /// `Probe` or `Preflight` has finished checking for blockers.
    Probed {
        /// `Yes` if a process holds a shutdown inhibitor.
        inhibitors: Evidence,
        /// `Yes` if taking this machine down would put etcd's quorum at risk.
        quorum: Evidence,
        /// The results for all other kinds of blocker.
        blockers: Vec<BlockerProbeResult>,
    },
    /// `AcquireSlot` has obtained a lock slot.
    SlotGranted,
    /// `LeaveQueue` has removed this node from the queue.
    LeftQueue {
        /// A lock slot was granted before the ticket could be removed from the queue.
        held: bool,
    },
    /// `Drain` has taken the node out of service.
    Drained,
    /// `Record` has written the workload record to disk.
    Recorded,
    /// `Apply` or `FinishApplyAtBoot` succeeded: every package is installed and configured.
    Applied,
    /// The installation was refused, and nothing was changed. After `ApplyAtBoot`, it also means
    /// that the request has started no reboot.
    ApplyRefused(String),
    /// The installation did not complete, and may have changed the system.
    ApplyFailed(InstallFailure),
    /// `RollBack` succeeded: the node has exactly the packages it had before the update.
    RolledBack {
        /// A summary of the rollback's notes, such as files that it left in place.
        notes: Option<Reason>,
    },
    /// `RollBack` changed nothing, because the plan cannot be rolled back.
    RollbackImpossible(String),
    /// `RollBack` did not complete, and may have changed the system.
    RollbackFailed(Reason),
    /// `ReadRebootEvidence` or `Repair` has determined whether a reboot is needed.
    RebootEvidenceRead(Evidence),
    /// The reboot request was accepted. The reboot may happen immediately or later.
    RebootAccepted,
    /// The reboot request was refused, so this request will not cause a reboot.
    RebootRefused(Reason, Option<CycleBlockerKind>),
    /// `Restore` has finished. Lists the workloads that it had to start.
    Restored(Vec<String>),
    /// `Verify` has checked the node's health.
    Verified(HealthReport),
    /// A rollback or reboot was postponed, because it would interrupt these workloads, which are
    /// still starting.
    StillStarting(Vec<StartingWorkload>),
    Confirmed,
    /// `Undrain` has put the node back into service.
    Undrained,
    /// `Release` has finished: the node holds no lock slot.
    Released,
    /// `Halt` has written the halt to the lock store.
    Halted,
    /// The lock store has answered `Quarantine`.
    Quarantined(QuarantineReceipt),
    /// A hook vetoed the probe, the drain or the reboot. The vetoed step has not disrupted the
    /// machine.
    HookFailed(Reason),
    /// The effect failed, or its result is unknown.
    Failed(String),
}

impl EffectOutcome {
    /// Returns the outcome's stable name, for logs and tests.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            Self::Checked { .. } => "checked",
            Self::NotInstalled => "not-installed",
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
            Self::RolledBack { .. } => "undone",
            Self::RollbackImpossible(_) => "undo-impossible",
            Self::RollbackFailed(_) => "undo-failed",
            Self::RebootEvidenceRead(_) => "evidence-read",
            Self::RebootAccepted => "reboot-accepted",
            Self::RebootRefused(..) => "reboot-refused",
            Self::Restored(_) => "restored",
            Self::Verified(_) => "verified",
            Self::StillStarting(_) => "awaited",
            Self::Confirmed => "confirmed",
            Self::Undrained => "undrained",
            Self::Released => "released",
            Self::Halted => "halted",
            Self::Quarantined(_) => "quarantined",
            Self::HookFailed(_) => "hook-failed",
            Self::Failed(_) => "failed",
        }
    }
}
