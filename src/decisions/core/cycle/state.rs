//! The agent's state, including the phases of the update cycle. All of it is persisted in the state
//! file, except for fields marked `serde(skip)`, which only cache observations.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{Timestamp, civil::Date};
use serde::{Deserialize, Serialize};

use super::{
    command::{Command, RunCommandCallerId, RunCommandProgress},
    effect::EffectId,
    event::RecheckHint,
    identity::MachineIdentity,
    pending_changes::PendingChanges,
    quarantine::QuarantineMemory,
    request::{InstallRequest, RequestStatus, TrackedRequest},
    rollback::RollbackRequest,
    service::OpenLateFailure,
    startup_wait::WorkloadStartupWait,
    verdict::Verdict,
};
pub use super::{
    failure::FailureCause,
    job::{CycleOutcome, FailedCycle, FailureAcceptance, Job, JobPurpose},
    phase::{Phase, SERVICE_STATUS_DOWN, SERVICE_STATUS_IN_SERVICE},
};
use crate::{
    change::Change,
    cycle::outage::UnplannedOutage,
    health::Evidence,
    lock::{order::FleetOrder, semaphore::GroupViews},
    obstacle::Obstacle,
    packages::{
        kept_back::KeptBackPackage,
        old_code::OldCode,
        plan::{Plan, PlanId},
        unfinished::PackageRepairTracker,
    },
    quarantine::{
        retry::Retry,
        status::{QuarantineStatus, RetryOutlook, RetryStep},
    },
    reason::Reason,
    reboot::rate_limit::RebootHistory,
    time::{BootId, MonotonicTime, Now},
};

/// The format version of the state file. The agent refuses to read a newer version.
pub const AGENT_STATE_SCHEMA_VERSION: u32 = 1;
/// The name of the state file in the agent's state directory.
pub const AGENT_STATE_FILE_NAME: &str = "state.json";

/// Everything that the agent's state machine remembers between events.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct State {
    /// The format version of the state file ([`AGENT_STATE_SCHEMA_VERSION`]).
    pub schema: u32,
    /// Distinguishes this machine's latest slot request from those of other machines with the same
    /// node id.
    pub nonce: String,
    /// The machine that this state belongs to. Version 0.1 stored none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub identity: Option<MachineIdentity>,
    /// The id of the boot in which this state was last written.
    pub boot_id: BootId,
    /// The id that the next effect will get.
    pub next_effect: u64,
    pub phase: Phase,
    /// When the node entered the current phase.
    pub entered: Now,
    /// The status of the current phase's effect.
    pub task: PhaseEffectStatus,
    /// The state of update checks and staging, which run independently of the cycle.
    #[serde(rename = "supply")]
    pub preparation: UpdatePreparation,
    /// The plan that is downloaded, verified and ready to install.
    pub staged: Option<StagedPlan>,
    /// The changes that restart only their own workloads.
    #[serde(default, rename = "containers", skip_serializing_if = "PendingChanges::is_empty")]
    pub changes: PendingChanges,
    /// Whether a reboot is pending, according to the last check.
    pub reboot_needed: Evidence,
    /// Since when a reboot has been pending.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reboot_since: Option<Timestamp>,
    /// Derived from the policy and the clock in each step.
    #[serde(skip)]
    pub reboot_deferral: Option<RebootDeferral>,
    /// The installed packages whose old code still runs, if that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub old_code: Option<OldCode>,
    /// The reasons for the last reboot. The same reasons do not trigger a second reboot.
    pub rebooted_for: Vec<String>,
    /// The count and time of recent reboots, for the reboot rate limit.
    #[serde(default)]
    pub reboots: RebootHistory,
    /// The verdict about half-installed packages or a running package manager, from the last scan.
    #[serde(default)]
    pub unfinished: Option<Verdict>,
    /// Tracks which half-installed packages lockkeeper still has to try to repair.
    #[serde(default)]
    pub repairs: PackageRepairTracker,
    /// An administrator's pending reboot request. Only an actual reboot fulfils it.
    pub request: Option<RebootRequest>,
    /// When an administrator asked for pending work to be done without waiting for a maintenance
    /// window. Cleared when no work is left.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "at_once")]
    pub immediate_apply_since: Option<Timestamp>,
    /// A request to install that waits for its check, or that names packages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub install_request: Option<InstallRequest>,
    /// The order to update only this machine, while the request that it has made is pending.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub apply_order: Option<Box<FleetOrder>>,
    /// The first and last dates of the freezes that were in effect at the latest request.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub overridden_freezes: Vec<(Date, Date)>,
    /// The dates of the freezes in the machine's own files, and when the agent first saw each.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub own_freezes: Vec<((Date, Date), Timestamp)>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tracked_request: Option<TrackedRequest>,
    /// How the latest order has ended, once a request on the machine has taken its place.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub earlier_order: Option<Box<RequestStatus>>,
    /// The ids of the fleet's latest orders that this machine has answered.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub seen_orders: Vec<Timestamp>,
    /// The `rebootctl run` command that is waiting for a lock slot or running. Cleared when its
    /// caller disconnects.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command: Option<Command>,
    /// A requested rollback of the last confirmed update.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rollback: Option<RollbackRequest>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub late_failure: Option<OpenLateFailure>,
    /// Set if the machine held no lock slot when it last went down.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outage: Option<UnplannedOutage>,
    /// Plans that failed on this node.
    pub denied: BTreeMap<PlanId, DeniedPlan>,
    #[serde(default, skip_serializing_if = "QuarantineMemory::is_empty")]
    pub quarantine: QuarantineMemory,
    #[serde(default, skip_serializing_if = "NextAttempt::is_empty")]
    pub next_attempt: NextAttempt,
    /// Until when updates may be installed outside the windows, because the machine was off or asleep during the last one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub catches_up_until: Option<Timestamp>,
    /// The pause before the next attempt to start a cycle, and its reason.
    pub hold_off: Option<CycleStartDelay>,
    /// How many consecutive cycles drained the node and were then aborted. Drives the exponential
    /// back-off. A health check that cannot be run counts as one, although nothing was drained.
    #[serde(default)]
    #[serde(rename = "in_vain")]
    pub aborted_cycles: u32,
    /// The workloads that are still starting, as observed in the current phase.
    #[serde(default)]
    #[serde(rename = "patience")]
    pub startup_wait: WorkloadStartupWait,
    /// What keeps a failed machine out of service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub obstacle: Option<Box<Obstacle>>,
    /// An update that is still pending because its installation was refused.
    #[serde(default)]
    pub refused: Option<RefusedUpdate>,
    /// The result of the most recently finished cycle.
    pub last: Option<LastCycle>,
    /// The last rollback's notes. Kept apart from `last`, because the next cycle may overwrite that
    /// within a minute.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rollback_notes: Option<Verdict>,
    /// The last snapshot of the lock store. Not persisted.
    #[serde(skip)]
    pub store: LockStoreSnapshot,
}

/// Why the machine must not reboot by itself now, although it may install updates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RebootDeferral {
    /// The reboot window is closed, and may open at this time.
    Window(Option<Timestamp>),
    Manual,
    /// Livepatch covers the running kernel, which may run until this time.
    Livepatch(Timestamp),
}

/// The status of the current phase's effect: due, running, or scheduled for later.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(tag = "is", rename_all = "kebab-case")]
pub enum PhaseEffectStatus {
    /// The effect has not been issued yet.
    #[default]
    Due,
    /// The effect has been issued, and its outcome has not arrived yet.
    Running {
        id: EffectId,
        /// How many earlier attempts at this effect have failed.
        tries: u32,
        /// When the effect first failed.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        since: Option<Timestamp>,
        /// The error from the last attempt. This one may take as long to fail.
        #[serde(default, skip_serializing_if = "String::is_empty")]
        error: String,
    },
    /// The effect will be issued again later, as a retry or as the next poll.
    Later {
        at: MonotonicTime,
        /// How many attempts at this effect have failed so far.
        tries: u32,
        /// The error from the last attempt. Empty if the effect is only being polled.
        error: String,
        /// When the effect first failed.
        since: Timestamp,
    },
}

impl PhaseEffectStatus {
    /// Returns the error of the last attempt, if the effect is being repeated.
    pub(crate) fn last_failure(&self) -> Option<&str> {
        let (Self::Running { error, .. } | Self::Later { error, .. }) = self else { return None };
        Some(error.as_str()).filter(|error| !error.is_empty())
    }
}

/// The state of update preparation: checking for updates, and staging them.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct UpdatePreparation {
    pub task: PreparationTask,
    /// When the next update check is due. While a check is running, the time at which it started.
    pub next_check: MonotonicTime,
    /// An update check was requested, and none has started since. A check that was already running
    /// does not count: it may have read the archive before the request.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub requested: bool,
    /// The number of update checks started so far. Also seeds the jitter of the check interval.
    pub checks: u64,
    /// The number of consecutive failures to check or stage.
    pub failures: u32,
    /// Why checking or staging is currently failing or postponed.
    pub problem: Option<Verdict>,
    /// When the last successful update check finished.
    pub last_ok: Option<Timestamp>,
    /// The plan that the last successful check offered.
    pub offered: Option<PlanId>,
    /// Packages that had a newer version at the last check but are not being upgraded.
    #[serde(default)]
    pub kept_back: Vec<KeptBackPackage>,
    /// Since when security updates have been kept back for reasons that need an administrator's
    /// action.
    #[serde(default)]
    #[serde(rename = "hole_since")]
    pub security_kept_back_since: Option<Timestamp>,
    /// The release channel's hints for scheduling the next check.
    #[serde(default)]
    #[serde(rename = "again")]
    pub recheck_hint: RecheckHint,
}

/// The update check or staging that is currently running, if any.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(tag = "is", rename_all = "kebab-case")]
pub enum PreparationTask {
    Idle,
    Checking {
        id: EffectId,
    },
    Staging {
        id: EffectId,
        plan: Plan,
        /// Identifies the package selection rules that produced the plan.
        #[serde(default)]
        choice: String,
    },
}

/// A plan that is downloaded, verified and ready to install.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct StagedPlan {
    pub plan: Plan,
    /// When staging finished.
    pub at: Timestamp,
    /// Identifies the package selection rules that produced the plan
    /// ([`super::policy::Policy::selection_rules_id`]).
    #[serde(default)]
    pub choice: String,
}

/// An administrator's request for a reboot.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RebootRequest {
    /// When the reboot was requested.
    pub at: Timestamp,
    /// Do not wait for a maintenance window.
    pub now: bool,
    /// Install nothing: the reboot only tests whether all workloads come back.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub rehearsal: bool,
    /// Set if the request came from the fleet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub order: Option<FleetOrder>,
}

/// Why and when a plan failed on this node. The plan is not retried until an administrator allows
/// it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct DeniedPlan {
    pub reason: Reason,
    pub at: Timestamp,
    /// The cause was quarantined, so the plan is allowed again once nothing in it is.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub quarantined: bool,
}

/// When the machine may try again what has failed here.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct NextAttempt {
    /// The end of the window of the last failure. `None` once that has closed.
    pub not_before: Option<Timestamp>,
    /// A plan that release 0.4 has cleared, and has no entry for.
    pub cleared: Option<PlanId>,
    /// How many attempts have been disturbed since the last successful one.
    pub faults: u32,
}

impl NextAttempt {
    fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// An update whose installation was refused before anything was changed.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RefusedUpdate {
    /// The most recent reason for the refusal, as given by the hook or program that refused.
    pub why: String,
    /// When the update was first refused. No update has been installed since.
    pub since: Timestamp,
    /// The packages of the refused update.
    pub packages: Vec<KeptBackPackage>,
    /// The [`StagedPlan::choice`] of the refused update, if that is known.
    #[serde(default)]
    pub choice: Option<String>,
}

/// A pause before the agent's next attempt to start a cycle.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct CycleStartDelay {
    pub until: MonotonicTime,
    /// The verdict that ended the last attempt, and caused the pause.
    pub why: Verdict,
}

/// The result of the most recently finished cycle.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LastCycle {
    pub ended: CycleOutcome,
    /// When the cycle ended.
    pub at: Timestamp,
    /// The plan that the cycle was to install or roll back.
    pub plan: Option<PlanId>,
    /// Set if an administrator accepted the machine despite failures.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub accepted: Option<FailureAcceptance>,
    /// The cycle was a reboot rehearsal, and all workloads came back.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub rehearsal: bool,
}

/// The agent's latest observation of the lock store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct LockStoreSnapshot {
    /// The lock groups, as of the last successful read.
    pub view: Option<GroupViews>,
    /// When the lock store was last read successfully.
    pub at: Option<Timestamp>,
    /// The current error from reading the lock store, and when the errors began.
    pub error: Option<(String, Timestamp)>,
    /// The request for a slot has failed last time. A store that can be read may still refuse writes, as when it is full.
    pub is_request_failing: bool,
}

impl State {
    /// Returns the state of a fresh installation.
    #[must_use]
    pub fn new(nonce: String, boot_id: BootId, now: Now) -> Self {
        Self {
            schema: AGENT_STATE_SCHEMA_VERSION,
            nonce,
            identity: None,
            boot_id,
            next_effect: 1,
            phase: Phase::Steady,
            entered: now,
            task: PhaseEffectStatus::Due,
            preparation: UpdatePreparation {
                task: PreparationTask::Idle,
                next_check: now.mono,
                requested: false,
                checks: 0,
                failures: 0,
                problem: None,
                last_ok: None,
                offered: None,
                kept_back: Vec::new(),
                security_kept_back_since: None,
                recheck_hint: RecheckHint::default(),
            },
            staged: None,
            changes: PendingChanges::default(),
            reboot_needed: Evidence::No,
            reboot_since: None,
            reboot_deferral: None,
            rebooted_for: Vec::new(),
            reboots: RebootHistory::default(),
            unfinished: None,
            repairs: PackageRepairTracker::default(),
            request: None,
            immediate_apply_since: None,
            install_request: None,
            apply_order: None,
            overridden_freezes: Vec::new(),
            own_freezes: Vec::new(),
            earlier_order: None,
            tracked_request: None,
            seen_orders: Vec::new(),
            command: None,
            rollback: None,
            late_failure: None,
            outage: None,
            denied: BTreeMap::new(),
            quarantine: QuarantineMemory::default(),
            next_attempt: NextAttempt::default(),
            catches_up_until: None,
            hold_off: None,
            aborted_cycles: 0,
            startup_wait: WorkloadStartupWait::default(),
            obstacle: None,
            refused: None,
            last: None,
            rollback_notes: None,
            old_code: None,
            store: LockStoreSnapshot::default(),
        }
    }
}

impl State {
    /// Returns the staged plan, if it is the one of `job`.
    pub(super) fn staged_plan_of(&self, job: &Job) -> Option<&Plan> {
        let plan = self.staged.as_ref().map(|staged| &staged.plan);
        plan.filter(|plan| Some(&plan.id) == job.plan.as_ref())
    }

    /// Returns the change that `job` installs, if the agent knows it.
    #[must_use]
    pub fn change_of(&self, job: &Job) -> Option<Change> {
        job.change.as_deref().cloned().or_else(|| self.staged_plan_of(job).map(Change::from))
    }

    /// Returns whether `change` waits for the end of a late failure.
    pub(crate) fn is_held(&self, change: &Change) -> bool {
        self.late_failure.as_ref().is_some_and(|open| open.failure.holds(change))
    }

    /// Returns the changes beside the staged plan that nothing keeps back, in their order.
    pub fn contained_changes(&self) -> impl Iterator<Item = &Change> {
        self.changes.available.ready.iter().filter(|change| {
            !self.changes.is_postponed(change)
                && !self.denied.contains_key(&change.id)
                && !self.is_held(change)
        })
    }

    /// Returns the progress of the `rebootctl run` request made by `caller`.
    #[must_use]
    pub fn run_command_progress(&self, caller: &RunCommandCallerId) -> RunCommandProgress {
        let waits = self.command.as_ref().is_some_and(|command| command.caller == *caller);
        let holds = self
            .phase
            .job_holding_slot()
            .is_some_and(|job| job.run_command_caller() == Some(caller));
        match self.phase {
            Phase::Running { .. } if waits && holds => RunCommandProgress::Go,
            Phase::Failed { .. } if holds => RunCommandProgress::Failed,
            _ if waits => RunCommandProgress::Waiting,
            _ if holds => RunCommandProgress::Ending,
            _ => RunCommandProgress::Over,
        }
    }

    pub(crate) fn order_to_install(&self) -> Option<&FleetOrder> {
        let named = self.install_request.as_ref().and_then(|request| request.order.as_ref());
        named.or(self.apply_order.as_deref())
    }

    /// Returns the order that a pending request has come from.
    pub(crate) fn current_order(&self) -> Option<&FleetOrder> {
        self.order_to_install()
            .or_else(|| self.request.as_ref()?.order.as_ref())
            .or_else(|| self.rollback.as_ref().filter(|it| it.is_pending())?.order.as_deref())
    }

    /// Returns the only packages that the next update may have; empty for all.
    #[must_use]
    pub fn named_packages(&self) -> &[String] {
        self.install_request.as_ref().map_or(&[], |request| &request.packages)
    }

    /// Returns what the last check says about the entries of the quarantine.
    #[must_use]
    pub fn quarantine_status(&self) -> QuarantineStatus {
        // Only a check tells whether the services run again after the last cycle.
        let is_checked = self.preparation.last_ok > self.last.as_ref().map(|last| last.at);
        let retries = self.quarantine.retries.iter().filter_map(|retry| {
            let RetryOutlook { text, step, .. } = retry.outlook()?;
            Some((
                retry.entry.clone(),
                RetryOutlook::new(text, if is_checked { step } else { RetryStep::Wait }),
            ))
        });
        QuarantineStatus {
            retries: retries.collect(),
            ..self.quarantine.status(&self.preparation.kept_back, self.preparation.last_ok)
        }
    }

    /// Returns the retries whose batch the current job installs, unless it has failed.
    pub(crate) fn retries_of_job(&self) -> impl Iterator<Item = &Retry> {
        let change = self
            .phase
            .job()
            .filter(|job| job.failure.is_none())
            .and_then(|job| self.change_of(job));
        let versions: BTreeSet<_> = change.iter().flat_map(Change::spellings).collect();
        self.quarantine
            .retries
            .iter()
            .filter(move |retry| retry.batch().is_some_and(|batch| !batch.is_disjoint(&versions)))
    }

    /// Returns the services that have to be restarted, because the current job installs or rolls back a retry.
    #[must_use]
    pub fn services_to_restart(&self) -> Vec<String> {
        let plan = self.phase.job().and_then(Job::system_plan);
        let proofs = self.quarantine.retries.iter().map(|retry| &retry.proof);
        let tried = proofs.filter(|proof| plan.is_some_and(|plan| proof.is_tried_by(plan)));
        tried.flat_map(|proof| proof.services.clone()).collect()
    }

    /// Returns the failed plans that may be installed again, whatever the executor has noted about them.
    #[must_use]
    pub fn plans_to_try_again(&self) -> BTreeSet<PlanId> {
        let due = self.quarantine.retries.iter().filter(|retry| retry.batch().is_some());
        let plans = due.filter_map(|retry| self.quarantine.entry(&retry.entry)?.plan.clone());
        plans.chain(self.next_attempt.cleared.clone()).collect()
    }

    /// Returns the outage to record when the agent starts with this state in `boot`. A reboot
    /// without a lock slot counts as an outage.
    #[must_use]
    pub fn outage_at_startup(&self, boot: &BootId, now: Timestamp) -> Option<UnplannedOutage> {
        if self.boot_id == *boot {
            return self.outage;
        }
        self.phase
            .job_holding_slot()
            .is_none()
            .then_some(UnplannedOutage { back: now, confirmed: false })
    }

    /// Returns whether update checks may run, which requires that no cycle is changing the machine.
    /// A failed machine keeps checking, because a newer version often fixes the failure.
    #[must_use]
    pub fn may_check_for_updates(&self) -> bool {
        match &self.phase {
            Phase::Failed { halted, cause, .. } => *halted && *cause != FailureCause::Reboot,
            phase => phase.job_holding_slot().is_none(),
        }
    }
}
