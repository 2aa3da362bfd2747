//! The transition function of the state machine: it takes a state and an event, and returns the new
//! state and the effects to run. It is total: an event that does not fit the state is ignored, with
//! a reason.

mod command;
mod contained;
mod cycle;
mod dispatch;
pub(crate) mod failure;
mod kernel;
mod lapse;
mod late_failure;
mod preparation;
mod quarantine;
mod reboot;
mod request;
mod retry;
mod rollback;
mod verify;

use std::time::Duration;

use super::{
    effect::{Effect, EffectId},
    event::{AdminRequest, EffectOutcome, Event},
    gate,
    policy::Policy,
    startup_wait::WorkloadStartupWait,
    state::{
        CycleOutcome, CycleStartDelay, FailedCycle, Job, Phase, PhaseEffectStatus, PreparationTask,
        RebootRequest, State,
    },
    verdict::{Verdict, VerdictCode},
};
use crate::{
    lock::{order::FleetOrder, semaphore::GroupViews},
    time::{MonotonicTime, Now, exponential_backoff_delay},
};

/// How long to wait before probing again after a blocker was found.
const BLOCKER_REPROBE_DELAY: Duration = Duration::from_secs(30);
/// The longest back-off after repeatedly aborted cycles or refused plans.
const MAX_CYCLE_BACKOFF: Duration = Duration::from_secs(3600);
/// The count of aborted cycles saturates here, because the back-off has reached its maximum.
const MAX_COUNTED_ABORTS: u32 = 8;
const NOTHING_TO_APPLY: &str =
    "there is nothing to install, and no reboot is pending: `rebootctl check` looks for updates";
const ONLY_REBOOT_LEFT: &str =
    "nothing is left to install without a reboot: run `rebootctl reboot --now`";
const LATE_FAILURE_FIRST: &str = "a service has failed since the last update, and this one would discard its \
    rollback: repair the service, or run `rebootctl rollback` or `rebootctl accept`";
const NAMED_PACKAGES_FIRST: &str = "single packages are being installed: `rebootctl wait` waits for that, \
    `rebootctl cancel` cancels it";

/// The result of one transition of the state machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// The new state. It must be persisted before any of `effects` is started.
    pub state: State,
    /// The effects to start, in order.
    pub effects: Vec<(EffectId, Effect)>,
    /// Why the event was ignored, if it did not fit the state.
    pub ignored: Option<String>,
}

/// Applies one event to `state`, and returns the new state and the effects to run.
#[must_use]
pub fn step(state: &State, policy: &Policy, now: Now, event: Event) -> Step {
    let mut machine = StateMachine::new(state.clone(), policy, now);
    machine.update_reboot_deferral();
    machine.note_own_freezes();
    // A new request must not carry an older one into a freeze that has begun since the last step.
    if !matches!(event, Event::Done { .. }) && state.phase.job_holding_slot().is_none() {
        machine.end_lapsed_requests();
    }
    machine.handle_event(event);
    machine.advance_without_event();
    machine.into_step()
}

/// Returns the latest time at which the agent must wake up without an event. It is derived from the
/// state, so that a crash cannot lose a timer.
#[must_use]
pub fn next_wakeup(state: &State, now: Now) -> MonotonicTime {
    // Maintenance windows follow the wall clock, which may jump, so wake up at least once a minute.
    let mut next = now.mono.plus(Duration::from_secs(60));
    if let PhaseEffectStatus::Later { at, .. } = state.task {
        next = next.min(at);
    }
    if state.preparation.task == PreparationTask::Idle && state.may_check_for_updates() {
        next = next.min(state.preparation.next_check);
    }
    if let Some(hold_off) = state.hold_off.as_ref().filter(|h| h.until > now.mono) {
        next = next.min(hold_off.until);
    }
    next.max(now.mono)
}

/// The working context of one step: the state being modified, and the effects collected so far.
pub(crate) struct StateMachine<'a> {
    pub(crate) state: State,
    pub(crate) policy: &'a Policy,
    pub(crate) now: Now,
    effects: Vec<(EffectId, Effect)>,
    ignored: Option<String>,
}

impl<'a> StateMachine<'a> {
    pub(crate) fn new(state: State, policy: &'a Policy, now: Now) -> Self {
        Self { state, policy, now, effects: Vec::new(), ignored: None }
    }

    pub(crate) fn into_step(self) -> Step {
        Step { state: self.state, effects: self.effects, ignored: self.ignored }
    }

    fn handle_event(&mut self, event: Event) {
        match event {
            Event::Tick => {}
            Event::PolicyChanged => self.reschedule_update_check_for_policy(),
            Event::Store(read) => self.note_lock_store(read),
            Event::Queue(read) => {
                self.state.store.is_request_failing = read.is_err();
                self.note_lock_store(read);
            }
            // During a window, the next attempt finds that out itself, and with a roll call.
            Event::GroupReviewed(_) if self.state.phase != Phase::Steady => {}
            Event::GroupReviewed(why) => {
                let now = self.now.mono;
                let old = self.state.hold_off.take_if(|old| {
                    old.until <= now && old.why.has_code(VerdictCode::GroupDegraded)
                });
                if let Some((mut delay, why)) = old.zip(why) {
                    delay.why.text = why.into();
                    self.state.hold_off = Some(delay);
                }
            }
            Event::Admin(request) => self.handle_admin_request(request),
            Event::Install(request) => self.request_installation(request),
            Event::Ordered { order, request } => self.take_own_order(order, request),
            Event::Allow(plan) => match gate::allow_refusal(&self.state) {
                Some(why) => self.ignore_event(why),
                None => drop(self.state.denied.remove(&plan)),
            },
            Event::QuarantineRead(stored) => {
                self.state.quarantine.observe_store(stored, &self.policy.node);
            }
            Event::QuarantineLifted(lift) => self.lift_quarantine(&lift),
            // A failed machine checks too, but its newer versions may yet be rolled back.
            Event::QuarantineCompared { .. } if self.state.phase.job_holding_slot().is_some() => {}
            Event::QuarantineCompared { superseded, installed } => {
                self.state.quarantine.superseded = superseded;
                let (kept_back, is_new) =
                    (&self.state.preparation.kept_back, self.state.last.is_none());
                self.state.quarantine.note_installed(installed, kept_back, is_new);
            }
            Event::RetryFacts(facts) => self.note_retry_facts(&facts),
            Event::LossesAccepted(names) => self.note_accepted_losses(&names),
            Event::RollBack(request) => self.request_rollback(request),
            Event::Accept(accepted) => self.accept_failures(accepted),
            Event::Command(command_event) => self.handle_run_command_event(command_event),
            Event::Packages(scan) => self.handle_unfinished_package_scan(&scan),
            Event::OldCode(found) => self.state.old_code = found,
            Event::LateFailure(found) => self.note_late_failure(found.map(|found| *found)),
            Event::NamesMatched(named) => self.note_named_packages(named),
            Event::ChangesFound(found) => _ = self.replace_found_changes(found),
            Event::StageDeleted => self.forget_deleted_stage(),
            Event::Done { id, outcome } => self.handle_effect_outcome(id, outcome),
        }
    }

    fn note_lock_store(&mut self, read: Result<GroupViews, String>) {
        let store = &mut self.state.store;
        store.is_request_failing &= matches!(self.state.phase, Phase::Queued { .. });
        match read {
            Ok(view) => {
                self.state.outage = self.state.outage.and_then(|outage| {
                    outage.confirm_unless_manually_locked(&view, &self.policy.node)
                });
                store.view = Some(view);
                store.at = Some(self.now.wall);
                store.error.take_if(|_| !store.is_request_failing);
                self.follow_fleet_orders();
            }
            Err(text) => {
                let since = store.error.as_ref().map_or(self.now.wall, |(_, since)| *since);
                store.error = Some((text, since));
            }
        }
    }

    fn handle_admin_request(&mut self, request: AdminRequest) {
        let refusal = match request {
            AdminRequest::Reboot { .. } | AdminRequest::Rehearse { .. } => {
                self.policy.mode.refusal(
                    "strategy is \"off\", so lockkeeper never reboots this machine: set another \
                     strategy, or use `systemctl reboot`",
                )
            }
            AdminRequest::Apply => self.policy.mode.refusal(
                "strategy is \"off\", so lockkeeper never installs anything on this machine: set \
                 another strategy",
            ),
            AdminRequest::Check | AdminRequest::Cancel => None,
        };
        if let Some(why) = refusal {
            return self.ignore_event(why);
        }
        if matches!(request, AdminRequest::Check | AdminRequest::Apply) {
            self.retry_postponed_changes();
        }
        match request {
            // The requested check starts once any running check, staging or cycle has ended.
            AdminRequest::Check => {
                self.state.preparation.requested = true;
                self.clear_backoff();
            }
            AdminRequest::Apply if self.state.phase.job_holding_slot().is_some() => {
                self.ignore_event("a cycle is in progress: see `rebootctl explain`");
            }
            AdminRequest::Apply if gate::pending_rollback(&self.state).is_some() => self
                .ignore_event(
                    "a rollback is requested: `rebootctl rollback --now` starts it, `rebootctl \
                     cancel` cancels it",
                ),
            AdminRequest::Apply if gate::is_staged_plan_held(&self.state) => {
                self.ignore_event(LATE_FAILURE_FIRST);
            }
            AdminRequest::Apply if !self.state.named_packages().is_empty() => {
                self.ignore_event(NAMED_PACKAGES_FIRST);
            }
            AdminRequest::Apply if !gate::has_work_to_apply(&self.state, self.policy) => {
                let is_deferred =
                    self.state.reboot_since.is_some() && self.state.reboot_deferral.is_some();
                let why = match &self.state.preparation.problem {
                    Some(problem) => format!("nothing is staged: {}", problem.text),
                    None if is_deferred => ONLY_REBOOT_LEFT.to_owned(),
                    None => NOTHING_TO_APPLY.to_owned(),
                };
                self.ignore_event(&why);
            }
            AdminRequest::Apply => {
                self.state.immediate_apply_since = Some(self.now.wall);
                self.state.apply_order = None;
                self.track_new_request();
            }
            AdminRequest::Reboot { now } => self.request_reboot(now, false, None),
            AdminRequest::Rehearse { .. } if self.state.phase.job_holding_slot().is_some() => {
                self.ignore_event(
                    "a cycle is in progress: request the rehearsal again when it has ended",
                );
            }
            AdminRequest::Rehearse { now } => self.request_reboot(now, true, None),
            AdminRequest::Cancel => self.cancel_requests_and_cycle(),
        }
    }

    fn request_reboot(&mut self, now: bool, rehearsal: bool, order: Option<FleetOrder>) {
        self.state.request = Some(RebootRequest { at: self.now.wall, now, rehearsal, order });
        self.track_new_request();
    }

    fn handle_effect_outcome(&mut self, id: EffectId, outcome: EffectOutcome) {
        let preparation_id = match &self.state.preparation.task {
            PreparationTask::Checking { id } | PreparationTask::Staging { id, .. } => Some(*id),
            PreparationTask::Idle => None,
        };
        if preparation_id == Some(id) {
            self.handle_check_or_staging_outcome(outcome);
        } else if matches!(self.state.task, PhaseEffectStatus::Running { id: running, .. } if running == id)
        {
            self.handle_phase_outcome(outcome);
        } else {
            self.ignore_event("the result of this effect is no longer needed");
        }
    }

    /// Makes the transitions that need no event, and issues the effects that are due.
    pub(crate) fn advance_without_event(&mut self) {
        self.update_reboot_deferral();
        self.review_retries();
        self.plan_again_if_quarantined();
        self.review_late_failure();
        self.review_found_changes();
        if self.state.phase.job_holding_slot().is_none() {
            self.end_lapsed_requests();
        }
        self.end_refused_install_request();
        self.forget_outdated_refusal();
        self.start_update_check_if_due();
        self.reevaluate_pending_work();
        self.end_request_if_over();
        if let PhaseEffectStatus::Later { at, tries, since, .. } = self.state.task
            && at <= self.now.mono
        {
            self.issue_phase_effect(tries, (tries > 0).then_some(since));
        } else if self.state.task == PhaseEffectStatus::Due {
            self.issue_phase_effect(0, None);
        }
    }

    /// Assigns the next id to `effect`, and adds it to this step's effects.
    fn issue_effect(&mut self, effect: Effect) -> EffectId {
        let id = EffectId(self.state.next_effect);
        self.state.next_effect += 1;
        self.effects.push((id, effect));
        id
    }

    /// Enters `phase` and marks its effect as due. If the phase holds a lock slot, any running
    /// check or staging is dropped: its result would be unreliable while the cycle changes the
    /// node.
    fn enter_phase(&mut self, phase: Phase) {
        let mut phase = restore_failure_if_recovery_aborted(phase);
        // A cycle whose later job is aborted has still done its first.
        if let Phase::Returning { job, ended: CycleOutcome::Aborted } = &phase
            && let Some(job) = job.follows.clone()
        {
            phase = Phase::Returning { job: *job, ended: CycleOutcome::Done };
        }
        if let Phase::Failed { reason, .. } | Phase::Undoing { reason, .. } = &mut phase {
            *reason = super::failure_reason::shorten_failure_reason(reason);
        }
        if phase.job_holding_slot().is_some() {
            self.state.preparation.task = PreparationTask::Idle;
        }
        self.state.phase = phase;
        self.state.entered = self.now;
        self.state.startup_wait = WorkloadStartupWait::default();
        self.state.obstacle = None;
        self.state.task = PhaseEffectStatus::Due;
    }

    /// Schedules the current phase's effect to run again after `delay`. `error` is the failure that
    /// caused the retry, or empty for a routine poll.
    fn reschedule_effect(&mut self, delay: Duration, error: String) {
        let (tries, since) = match &self.state.task {
            PhaseEffectStatus::Running { tries, since, .. } => {
                (*tries, since.unwrap_or(self.now.wall))
            }
            PhaseEffectStatus::Later { tries, since, .. } => (*tries, *since),
            PhaseEffectStatus::Due => (0, self.now.wall),
        };
        let tries = if error.is_empty() { 0 } else { tries.saturating_add(1) };
        self.state.task =
            PhaseEffectStatus::Later { at: self.now.mono.plus(delay), tries, error, since };
    }

    /// Returns how often the current effect has failed, including the failure just reported.
    fn effect_failure_count(&self) -> u32 {
        match self.state.task {
            PhaseEffectStatus::Running { tries, .. } | PhaseEffectStatus::Later { tries, .. } => {
                tries.saturating_add(1)
            }
            PhaseEffectStatus::Due => 1,
        }
    }

    /// Schedules a retry of the current phase's effect with exponential back-off.
    fn retry_effect(&mut self, error: String) {
        self.reschedule_effect(exponential_backoff_delay(self.effect_failure_count()), error);
    }

    /// Delays the next cycle by `delay`. If the previous attempt ended with the same verdict code,
    /// the verdict keeps its original start time.
    fn delay_next_cycle(&mut self, delay: Duration, why: Verdict) {
        let since = match &self.state.hold_off {
            Some(old) if old.why.code == why.code => old.why.since,
            _ => None,
        };
        let why = why.with_start_time(since.unwrap_or(self.now.wall));
        self.state.hold_off = Some(CycleStartDelay { until: self.now.mono.plus(delay), why });
    }

    /// Delays the next cycle after the node was drained for nothing, doubling the delay each time.
    /// Causes such as a failing drain or a health check that cannot run often persist until an
    /// administrator fixes them, and without back-off the node would be out of service half of the
    /// time.
    fn back_off_after_abort(&mut self, why: Verdict) {
        let aborts = self.state.aborted_cycles.saturating_add(1).min(MAX_COUNTED_ABORTS);
        let delay = BLOCKER_REPROBE_DELAY.saturating_mul(1 << (aborts - 1)).min(MAX_CYCLE_BACKOFF);
        self.state.aborted_cycles = aborts;
        if aborts == 1 {
            return self.delay_next_cycle(delay, why);
        }
        let text = why.text.clone().and(format!(
            "; the machine was drained again, but the cycle could not complete: retrying after \
             {}, or run `rebootctl check` to retry sooner",
            crate::text::format_duration(delay, crate::text::DurationPrecision::OneUnit)
        ));
        self.delay_next_cycle(delay, Verdict { text, ..why });
    }

    /// Clears the back-off for a manual check. The pause after an administrator cancelled a cycle
    /// stays in force, and a degraded group stays reported until [`Event::GroupReviewed`] ends that.
    fn clear_backoff(&mut self) {
        let until = self.now.mono;
        self.state.hold_off =
            self.state.hold_off.take().and_then(|old| match old.why.known_code() {
                Some(VerdictCode::CalledOff) => Some(old),
                Some(VerdictCode::GroupDegraded) => Some(CycleStartDelay { until, ..old }),
                _ => None,
            });
        self.state.aborted_cycles = 0;
        self.state.next_attempt.not_before = None;
    }

    fn ignore_event(&mut self, reason: &str) {
        self.ignored = Some(reason.to_owned());
    }
}

/// Sends a recovery cycle that was aborted before it changed anything back to the `Failed` phase,
/// so that the node keeps its lock slot. Returns any other phase unchanged.
pub(crate) fn restore_failure_if_recovery_aborted(phase: Phase) -> Phase {
    match phase {
        Phase::Returning {
            job: Job { recovers_from: Some(failure), .. },
            ended: CycleOutcome::Aborted,
        }
        | Phase::Releasing {
            job: Job { recovers_from: Some(failure), .. },
            ended: CycleOutcome::Aborted,
        } => phase_from_failed_cycle(*failure),
        phase => phase,
    }
}

pub(crate) fn phase_from_failed_cycle(failure: FailedCycle) -> Phase {
    let FailedCycle { job, cause, reason } = failure;
    Phase::Failed { job, cause, reason, halted: true, healthy_since: None }
}
