//! The main transitions of the update cycle: for each phase, how the outcome of its effect selects
//! the next phase.

use std::time::Duration;

use super::{
    BLOCKER_REPROBE_DELAY, EffectOutcome, MAX_CYCLE_BACKOFF, Phase, StateMachine, Verdict,
    VerdictCode,
};
use crate::{
    change::{Change, ChangeKind},
    cycle::{
        blocker::{self},
        failure::{FirstFailure, Halt},
        failure_reason, gate,
        invariants::{MAX_APPLY_ATTEMPTS, MAX_ROLLBACK_ATTEMPTS},
        request::RequestOutcome,
        state::{CycleOutcome, FailureCause, Job, JobPurpose, LastCycle, RefusedUpdate},
    },
    health::Evidence,
    packages::{
        kept_back::{KeepBackCode, KeepBackReason},
        plan::PlanId,
    },
    reason::Reason,
};

/// How long no cycle starts after an administrator has cancelled one.
const DELAY_AFTER_CANCEL: Duration = Duration::from_secs(3600);
/// How often a failing effect is attempted before the cycle aborts or continues without it.
pub(super) const MAX_EFFECT_ATTEMPTS: u32 = 5;
const ROLLBACK_INCOMPLETE: &str = "the rollback is incomplete";

impl StateMachine<'_> {
    pub(super) fn handle_phase_outcome(&mut self, outcome: EffectOutcome) {
        if let (EffectOutcome::Quarantined(receipt), Some(_)) =
            (&outcome, self.due_quarantine_write())
        {
            return self.handle_quarantine_receipt(receipt);
        }
        match self.state.phase.clone() {
            Phase::Steady | Phase::Running { .. } => {
                self.ignore_event("no effect is running in this phase");
            }
            Phase::Probing { job } => self.handle_blocker_probe_outcome(job, outcome),
            Phase::Queued { job } => self.handle_slot_acquire_outcome(job, outcome),
            Phase::Leaving => self.handle_leave_queue_outcome(outcome),
            Phase::Preflight { job } => self.handle_preflight_outcome(job, outcome),
            Phase::Draining { job } => self.handle_drain_outcome(job, outcome),
            Phase::Recording { job } => self.handle_record_workloads_outcome(job, outcome),
            Phase::Applying { job, attempts: orders } => {
                self.handle_apply_outcome(job, orders, outcome);
            }
            Phase::Deciding { job } => self.handle_reboot_evidence(job, outcome),
            Phase::Rebooting { job, requests, .. } => {
                self.handle_reboot_outcome(job, requests, outcome);
            }
            Phase::Restoring { job } => self.handle_restore_workloads_outcome(job, outcome),
            Phase::Verifying { job, healthy_since, .. } => {
                self.handle_verify_health_outcome(job, healthy_since, outcome);
            }
            Phase::Confirming { job } => self.handle_confirm_update_outcome(job, outcome),
            Phase::Returning { job, ended } => self.handle_undrain_outcome(job, ended, outcome),
            Phase::Releasing { job, ended } => {
                self.handle_slot_release_outcome(&job, ended, outcome);
            }
            Phase::Undoing { job, attempts: orders, .. } => {
                self.handle_rollback_outcome(job, orders, outcome);
            }
            Phase::Failed { job, cause, .. } => {
                self.handle_outcome_while_failed(job, cause, outcome);
            }
        }
    }

    fn handle_blocker_probe_outcome(&mut self, job: Job, outcome: EffectOutcome) {
        self.drop_refused_plan_or_rollback(&job, &outcome);
        // etcd's quorum matters only once the slot is held. Until then, another node may be down
        // for its own update.
        let outcome = match outcome {
            EffectOutcome::Probed { inhibitors, blockers, .. } => {
                EffectOutcome::Probed { inhibitors, quorum: Evidence::No, blockers }
            }
            other => other,
        };
        match ensure_probe_found_no_blocker(&job, outcome) {
            Ok(()) => {
                // The blocker has cleared. Keep the hold-off after an aborted cycle, whose cause
                // only shows once the node is drained.
                if self.state.aborted_cycles == 0 {
                    self.state.hold_off = None;
                }
                self.enter_phase(Phase::Queued { job });
            }
            Err(why) => {
                // Only a person can end this, so requests end as after an aborted cycle.
                if why.known_code() == Some(VerdictCode::RecordFailed) {
                    self.state.command = None;
                    self.state.aborted_cycles = self.state.aborted_cycles.max(1);
                }
                self.delay_next_cycle(BLOCKER_REPROBE_DELAY, why);
                self.enter_phase(Phase::Steady);
            }
        }
    }

    fn handle_slot_acquire_outcome(&mut self, job: Job, outcome: EffectOutcome) {
        match outcome {
            EffectOutcome::SlotGranted => {
                // Recompute the job: a newer plan may have been staged while the node was queued.
                let job = gate::pending_job(&self.state, self.policy).unwrap_or(job);
                self.state.store.error = None;
                self.enter_phase(Phase::Preflight { job });
            }
            EffectOutcome::Failed(error) => {
                self.delay_next_cycle(
                    BLOCKER_REPROBE_DELAY,
                    Verdict::new(VerdictCode::LockStoreUnusable, error),
                );
                self.enter_phase(Phase::Leaving);
            }
            other => self.handle_unexpected_outcome(&other),
        }
    }

    fn handle_leave_queue_outcome(&mut self, outcome: EffectOutcome) {
        match outcome {
            EffectOutcome::LeftQueue { held: false } => self.enter_phase(Phase::Steady),
            EffectOutcome::LeftQueue { held: true } => {
                let job = gate::pending_job(&self.state, self.policy).unwrap_or_default();
                self.enter_phase(Phase::Releasing { job, ended: CycleOutcome::Aborted });
            }
            EffectOutcome::Failed(error) => self.retry_effect(error),
            other => self.handle_unexpected_outcome(&other),
        }
    }

    fn handle_preflight_outcome(&mut self, job: Job, outcome: EffectOutcome) {
        self.drop_refused_plan_or_rollback(&job, &outcome);
        let probe_result = ensure_probe_found_no_blocker(&job, outcome);
        // A refusal by the gate needs no hold-off: `explain` evaluates the gate itself, so the
        // verdict disappears as soon as it no longer applies.
        if probe_result.is_ok()
            && !gate::is_job_quarantined(&self.state, &job)
            && !gate::is_job_overtaken(&self.state, &job)
            && gate::may_stay_queued(&self.state, self.policy, self.now, &job).is_ok()
            && !self.end_lapsed_requests()
        {
            return self.enter_phase(Phase::Draining { job });
        }
        if let Err(why) = probe_result {
            self.delay_next_cycle(BLOCKER_REPROBE_DELAY, why);
        }
        // The node was never drained, so skip `Returning`.
        self.enter_phase(Phase::Releasing { job, ended: CycleOutcome::Aborted });
    }

    fn handle_drain_outcome(&mut self, job: Job, outcome: EffectOutcome) {
        match outcome {
            // A recovery cycle keeps the workload record from before the failure: a new record
            // would omit the workloads that are down.
            EffectOutcome::Drained if job.recovers_from.is_some() => {
                self.handle_record_workloads_outcome(job, EffectOutcome::Recorded);
            }
            EffectOutcome::Drained => self.enter_phase(Phase::Recording { job }),
            EffectOutcome::HookFailed(why) => {
                self.abort_cycle(job, Verdict::new(VerdictCode::HookFailed, why));
            }
            other => self.retry_or_abort(job, VerdictCode::DrainFailed, other),
        }
    }

    fn handle_record_workloads_outcome(&mut self, job: Job, outcome: EffectOutcome) {
        self.note_start_for_retries(&job);
        match outcome {
            // Another machine has failed during the drain.
            EffectOutcome::Recorded if gate::is_job_quarantined(&self.state, &job) => {
                self.enter_phase(Phase::Returning { job, ended: CycleOutcome::Aborted });
            }
            EffectOutcome::Recorded if job.run_command_caller().is_some() => {
                self.enter_phase(Phase::Running { job });
            }
            EffectOutcome::Recorded if job.is_rollback() => self.begin_rollback(job),
            EffectOutcome::Recorded if job.at_boot => self.reboot_to_apply(job),
            EffectOutcome::Recorded if job.plan.is_some() => {
                self.enter_phase(Phase::Applying { job, attempts: 0 });
            }
            EffectOutcome::Recorded => self.enter_phase(Phase::Deciding { job }),
            other => self.retry_or_abort(job, VerdictCode::RecordFailed, other),
        }
    }

    /// Starts the reboot into a boot that installs the plan. Nothing on the machine changes before
    /// that boot.
    fn reboot_to_apply(&mut self, job: Job) {
        let rate_limit = gate::check_reboot_rate_limit(&self.state, self.now, &job);
        match rate_limit.and_then(|()| gate::may_reboot(self.policy, self.now, &job)) {
            Ok(()) => {
                let boot = self.state.boot_id.clone();
                let reason = if job.is_booted_on_trial() {
                    "another system to be tried"
                } else {
                    "updates to be installed while it boots"
                };
                let reasons = vec![reason.to_owned()];
                self.enter_phase(Phase::Rebooting { job, boot, reasons, requests: 0 });
            }
            Err(why) => self.abort_cycle(job, why),
        }
    }

    /// Aborts the cycle after the installation was refused without changes, for example because the
    /// staged files are damaged or apt is busy. The plan will be staged again.
    pub(super) fn abort_and_restage(&mut self, job: Job, reason: String) {
        self.record_update_refusal(&job, &reason);
        self.discard_staged_plan();
        self.abort_cycle(job, Verdict::new(VerdictCode::ApplyRefused, reason));
    }

    /// Handles an installation during boot that was refused. No package changed, but the node has
    /// rebooted, so its workloads must still be restored and verified.
    fn handle_refused_boot_install(&mut self, job: Job, reason: String) {
        self.record_update_refusal(&job, &reason);
        self.discard_staged_plan();
        self.back_off_after_abort(Verdict::new(VerdictCode::ApplyRefused, reason));
        let job = Job { kind: ChangeKind::default(), plan: None, at_boot: false, ..job };
        self.enter_phase(Phase::Restoring { job });
    }

    /// Drops a plan or rollback that the executor would refuse, so that it does not hold up other
    /// pending work such as a reboot. Refusals often persist until an administrator acts, so the
    /// delay before staging again grows with the age of the refusal.
    fn drop_refused_plan_or_rollback(&mut self, job: &Job, outcome: &EffectOutcome) {
        let EffectOutcome::Probed { blockers, .. } = outcome else { return };
        if let Some(reasons) = blocker::rollback_refusal(blockers) {
            return self.record_rollback_refusal(job, reasons.join("; "));
        }
        let Some(reasons) = blockers.iter().find_map(|blocker| blocker.plan_refusal(job)) else {
            return;
        };
        let why = reasons.join("; ");
        self.record_update_refusal(job, &why);
        self.discard_staged_plan();
        let since = self.state.refused.as_ref().map_or(self.now.wall, |refused| refused.since);
        let refusal_age =
            Duration::try_from(self.now.wall.duration_since(since)).unwrap_or_default();
        let pause = refusal_age.clamp(BLOCKER_REPROBE_DELAY, MAX_CYCLE_BACKOFF);
        self.state.preparation.next_check = self.now.mono.plus(pause);
    }

    /// Records why and since when the job's update has been refused. The staged plan may be
    /// discarded next, which would otherwise leave no trace of the pending update.
    fn record_update_refusal(&mut self, job: &Job, why: &str) {
        let Some(plan) = job.system_plan().filter(|_| !job.is_rollback()) else { return };
        let staged = self.state.staged.as_ref().filter(|staged| staged.plan.id == *plan);
        let before = self.state.refused.take();
        let since = before.as_ref().map_or(self.now.wall, |before| before.since);
        let choice = staged.map(|staged| staged.choice.clone());
        let choice = choice.or_else(|| before.as_ref()?.choice.clone());
        let packages = match staged {
            Some(staged) => Change::from(&staged.plan)
                .kept_back(&KeepBackReason::new(KeepBackCode::Refused, why)),
            None => before.map_or_default(|before| before.packages),
        };
        self.state.refused = Some(RefusedUpdate { why: why.to_owned(), since, packages, choice });
    }

    /// Discards the staged plan, which must not be installed as it is, and schedules an update
    /// check soon.
    fn discard_staged_plan(&mut self) {
        self.state.staged = None;
        self.state.preparation.next_check = self.now.mono.plus(BLOCKER_REPROBE_DELAY);
    }

    fn handle_apply_outcome(&mut self, job: Job, attempts: u32, outcome: EffectOutcome) {
        match outcome {
            EffectOutcome::Applied if job.is_contained() => {
                self.continue_after_contained_change(job);
            }
            EffectOutcome::ApplyRefused(why)
                if job.is_contained() && job.first_failure().is_none() =>
            {
                self.skip_refused_change(job, attempts, &why);
            }
            EffectOutcome::Applied => {
                self.state.aborted_cycles = 0;
                self.state.hold_off = None;
                self.state.refused = None;
                self.state.reboots.reset_after_update();
                let job = Job { at_boot: false, recovers_from: None, ..job };
                // Skip the reboot decision for a trial image: a second reboot would abandon the
                // image.
                let next = if job.is_image_trial() {
                    Phase::Restoring { job }
                } else {
                    Phase::Deciding { job }
                };
                self.enter_phase(next);
            }
            EffectOutcome::ApplyRefused(reason) if job.at_boot && attempts <= 1 => {
                self.handle_refused_boot_install(job, reason);
            }
            EffectOutcome::ApplyRefused(reason) if attempts <= 1 && !job.is_contained() => {
                self.abort_and_restage(job, reason);
            }
            EffectOutcome::ApplyFailed(failure) => self.fail_installation(job, failure),
            EffectOutcome::ApplyRefused(reason) => self.fail_interrupted_installation(job, reason),
            EffectOutcome::Failed(error) if attempts >= MAX_APPLY_ATTEMPTS => {
                self.fail_interrupted_installation(job, error);
            }
            EffectOutcome::Failed(error) => self.retry_effect(error),
            other if attempts >= MAX_APPLY_ATTEMPTS => {
                let reason = format!("unexpected result of the installation: {}", other.name());
                self.fail_interrupted_installation(job, reason);
            }
            other => self.handle_unexpected_outcome(&other),
        }
    }

    /// Fails an installation or rollback that reboots or power cuts have interrupted too often.
    /// Called only after a reboot: within the same boot the transaction may still be running, and
    /// reissuing the effect merely waits for its result.
    pub(crate) fn fail_if_attempts_exhausted(&mut self) {
        match self.state.phase.clone() {
            Phase::Applying { job, attempts: orders } if orders >= MAX_APPLY_ATTEMPTS => {
                self.fail_interrupted_installation(
                    job,
                    format!("{orders} attempts have not finished"),
                );
            }
            Phase::Undoing { attempts: orders, .. } if orders >= MAX_ROLLBACK_ATTEMPTS => {
                self.fail_rollback(ROLLBACK_INCOMPLETE, format!("interrupted {orders} times"));
            }
            _ => {}
        }
    }

    /// Returns whether the failed job can be rolled back automatically: it has a plan, no rollback
    /// was attempted yet, and no reboot is outstanding. An unconfirmed image is rolled back even if
    /// the policy disables rollbacks.
    pub(super) fn can_roll_back(&self, job: &Job, cause: FailureCause) -> bool {
        crate::cycle::gate::can_roll_back(self.policy, job, cause)
    }

    fn handle_rollback_outcome(&mut self, job: Job, attempts: u32, outcome: EffectOutcome) {
        match outcome {
            EffectOutcome::RolledBack { notes } => {
                self.state.rollback_notes = notes.map(|text| {
                    Verdict::new(VerdictCode::RollbackNotes, text).with_start_time(self.now.wall)
                });
                match self.record_rollback_result(true) {
                    Some((job, ..)) if job.is_contained() => {
                        self.enter_phase(Phase::Restoring { job });
                    }
                    Some((job, ..)) => {
                        self.state.reboots.reset_after_update();
                        self.enter_phase(Phase::Deciding { job });
                    }
                    None => {}
                }
            }
            // Only a refusal of the first attempt proves that the machine is unchanged and has not
            // rebooted.
            EffectOutcome::RollbackImpossible(why)
                if job.is_rollback() && job.halt() == Some(Halt::Spared) && attempts <= 1 =>
            {
                self.record_rollback_refusal(&job, why);
                self.enter_phase(Phase::Returning { job, ended: CycleOutcome::Aborted });
            }
            EffectOutcome::RollbackImpossible(why) => {
                self.fail_rollback("not rolled back", format!("no rollback is possible: {why}"));
            }
            EffectOutcome::RollbackFailed(why) => self.fail_rollback(ROLLBACK_INCOMPLETE, why),
            EffectOutcome::StillStarting(awaited) => self.postpone_for_starting_workloads(awaited),
            EffectOutcome::Verified(report) if self.is_waiting_for_workload_startup() => {
                self.continue_startup_wait(report.awaited);
            }
            EffectOutcome::Failed(error) if attempts >= MAX_ROLLBACK_ATTEMPTS => {
                self.fail_rollback(ROLLBACK_INCOMPLETE, error);
            }
            EffectOutcome::Failed(error) => self.retry_effect(error),
            other if attempts >= MAX_ROLLBACK_ATTEMPTS => {
                self.fail_rollback(
                    ROLLBACK_INCOMPLETE,
                    format!("unexpected result of the rollback: {}", other.name()),
                );
            }
            other => self.handle_unexpected_outcome(&other),
        }
    }

    /// Stores the rollback's result in the job. Returns the job, the cause and reason of the
    /// original failure, and whether the group is halted; `None` outside the `Undoing` phase.
    fn record_rollback_result(
        &mut self,
        complete: bool,
    ) -> Option<(Job, FailureCause, Reason, bool)> {
        let Phase::Undoing { mut job, cause, reason, halted, .. } = self.state.phase.clone() else {
            return None;
        };
        if job.is_rollback() {
            self.state.rollback = None;
        }
        // Do not force a reboot if the administrator's reboot request has already been fulfilled.
        job.always_reboot &= self.state.request.is_some();
        job.note_rollback(cause, &reason, complete, halted);
        if let Some(plan) = &job.plan {
            self.state.quarantine.update_retries(|retry, entry| retry.note_rollback(entry, plan));
        }
        let halted = job.halt() != Some(Halt::Needed);
        Some((job, cause, reason, halted))
    }

    fn fail_rollback(&mut self, result: &str, why: impl Into<Reason>) {
        // The notes are those of an earlier rollback.
        self.state.rollback_notes = None;
        if let Some((job, cause, reason, halted)) = self.record_rollback_result(false) {
            let reason = failure_reason::join_failure_reasons(&reason, result, &why.into());
            self.enter_phase(Phase::Failed { job, cause, reason, halted, healthy_since: None });
        }
    }

    /// Ends the cycle of a healthy node. After a failure, the group must be halted before the lock
    /// slot is released, so a node whose halt is unpublished returns to `Failed` first.
    pub(super) fn return_to_service(&mut self, job: Job) {
        if let (Some(FirstFailure { cause, reason }), Some(Halt::Needed)) =
            (job.first_failure().cloned(), job.halt())
        {
            return self.enter_phase(Phase::Failed {
                job,
                cause,
                reason,
                halted: false,
                healthy_since: None,
            });
        }
        let ended =
            if job.is_rolled_back() { CycleOutcome::RolledBack } else { CycleOutcome::Done };
        self.enter_phase(Phase::Returning { job, ended });
    }

    /// Retries a failed undrain indefinitely: the node keeps its lock slot until it is back in
    /// service.
    fn handle_undrain_outcome(&mut self, job: Job, ended: CycleOutcome, outcome: EffectOutcome) {
        match outcome {
            EffectOutcome::Undrained => self.enter_phase(Phase::Releasing { job, ended }),
            EffectOutcome::Failed(error) => self.retry_effect(error),
            other => self.handle_unexpected_outcome(&other),
        }
    }

    fn handle_slot_release_outcome(
        &mut self,
        job: &Job,
        ended: CycleOutcome,
        outcome: EffectOutcome,
    ) {
        match outcome {
            EffectOutcome::Released => {
                // Discard the lock store snapshot, which still shows this node as a slot holder.
                self.state.store.view = None;
                if ended != CycleOutcome::Aborted {
                    self.clear_completed_job(job);
                }
                self.note_cycle_for_request(job, ended);
                let installed = job.follows.as_deref().filter(|_| ended == CycleOutcome::Done);
                self.state.last = Some(LastCycle {
                    ended,
                    at: self.now.wall,
                    plan: installed.unwrap_or(job).plan.clone(),
                    accepted: job.accepted.clone(),
                    rehearsal: job.purpose == JobPurpose::Rehearsal
                        && job.accepted.is_none()
                        && job.failure.is_none()
                        && ended == CycleOutcome::Done,
                });
                self.enter_phase(Phase::Steady);
            }
            EffectOutcome::Failed(error) => self.retry_effect(error),
            other => self.handle_unexpected_outcome(&other),
        }
    }

    pub(super) fn clear_completed_job(&mut self, job: &Job) {
        if job.is_contained() && job.halt().is_some_and(|halt| halt != Halt::Spared) {
            // A repair may have changed the versions.
            self.state.preparation.requested |= job.first_failure().is_none();
            // The request must not wait for the other changes until the group is resumed.
            self.state.immediate_apply_since = None;
        }
        if job.plan.is_some() && self.state.staged.as_ref().map(|s| &s.plan.id) == job.plan.as_ref()
        {
            self.state.staged = None;
        }
        // An update that is still pending must not be forgotten, or the node would count as up to
        // date. A denied one stays on offer, and a check finds one that is allowed again.
        let is_allowed = |plan: &PlanId| !self.state.denied.contains_key(plan);
        self.state.preparation.offered.take_if(|plan| is_allowed(plan));
        let may_be_pending = job.first_failure().is_some() || job.accepted.is_some();
        if may_be_pending && job.plan.as_ref().is_some_and(is_allowed) {
            self.state.preparation.requested = true;
        }
        if job.plan.is_some() {
            // A refused rollback request concerned an earlier update, and is now obsolete.
            self.state.rollback.take_if(|request| !request.is_pending());
        }
        let kept_back = &self.state.preparation.kept_back;
        let keeps_back = |code| kept_back.iter().any(|kept| kept.why.code == code);
        let has_updated =
            job.system_plan().is_some() && !job.is_rollback() && job.failure.is_none();
        if has_updated && !keeps_back(KeepBackCode::Quarantined) {
            // The update has replaced the rolled-back versions, so the rollback's notes are outdated.
            self.state.rollback_notes = None;
        }
        let has_more = keeps_back(KeepBackCode::NotRequested);
        if job.plan.is_some() && (has_more || !self.state.quarantine.is_empty()) {
            // Plan the rest, or find that a newer version has ended an entry of the quarantine.
            self.state.preparation.requested = true;
        }
    }

    /// Handles `rebootctl cancel`: drops the administrator's pending requests, and aborts a cycle
    /// that has not changed anything yet.
    pub(super) fn cancel_requests_and_cycle(&mut self) {
        let cancelled = |text| Verdict::new(VerdictCode::CalledOff, text);
        if let Some(next) = self.state.phase.clone().into_cancelled() {
            self.delay_next_cycle(
                DELAY_AFTER_CANCEL,
                cancelled("cancelled by an administrator; no update starts for an hour"),
            );
            self.enter_phase(next);
        } else if self.state.phase.job_holding_slot().is_some()
            && !self.end_disconnected_run_command()
        {
            return self.ignore_event("the cycle has progressed too far to be cancelled");
        } else if self.state.command.is_some() {
            // The waiting `rebootctl run` reads this verdict to learn why its request ended.
            self.delay_next_cycle(
                BLOCKER_REPROBE_DELAY,
                cancelled("cancelled by an administrator"),
            );
        }
        self.note_request_outcome(RequestOutcome::Cancelled, "");
        self.drop_install_request();
        self.state.request = None;
        self.state.immediate_apply_since = None;
        self.state.command = None;
        self.state.rollback = None;
    }

    /// Aborts a cycle that has drained the node but changed nothing. The node is undrained, and
    /// then releases its lock slot.
    pub(super) fn abort_cycle(&mut self, job: Job, why: Verdict) {
        // A `rebootctl run` command is not retried; its caller receives the verdict instead.
        self.state.command = None;
        self.record_update_refusal(&job, &why.text);
        self.back_off_after_abort(why);
        self.enter_phase(Phase::Returning { job, ended: CycleOutcome::Aborted });
    }

    fn retry_or_abort(&mut self, job: Job, code: VerdictCode, outcome: EffectOutcome) {
        match outcome {
            EffectOutcome::Failed(error) if self.effect_failure_count() < MAX_EFFECT_ATTEMPTS => {
                self.retry_effect(error);
            }
            EffectOutcome::Failed(error) => self.abort_cycle(job, Verdict::new(code, error)),
            other => self.handle_unexpected_outcome(&other),
        }
    }

    /// Handles an outcome that does not belong to the current phase's effect. The effect counts as
    /// not done, and is retried.
    pub(super) fn handle_unexpected_outcome(&mut self, outcome: &EffectOutcome) {
        let text =
            format!("unexpected result {} in phase {}", outcome.name(), self.state.phase.name());
        self.ignore_event(&text);
        self.retry_effect(text);
    }
}

fn ensure_probe_found_no_blocker(job: &Job, outcome: EffectOutcome) -> Result<(), Verdict> {
    match outcome {
        EffectOutcome::Probed { inhibitors, quorum, blockers } => {
            gate::check_inhibitors_and_quorum(&inhibitors, &quorum)?;
            blocker::ensure_job_not_blocked(job, &blockers)
        }
        EffectOutcome::HookFailed(why) => Err(Verdict::new(VerdictCode::HookFailed, why)),
        EffectOutcome::Failed(why) => Err(Verdict::new(VerdictCode::ProbeUnknown, why)),
        other => Err(Verdict::new(
            VerdictCode::ProbeUnknown,
            format!("unexpected result of the check for blockers: {}", other.name()),
        )),
    }
}
