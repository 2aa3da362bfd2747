//! The transition function of the state machine: it takes a state and an event, and returns the new
//! state and the effects to run. It is total: an event that does not fit the state is ignored, with
//! a reason.

mod command;
mod cycle;
mod duty;
pub(crate) mod failure;
mod reboot;
mod rollback;
mod supply;
mod verify;

use std::time::Duration;

use super::{
    effect::{Effect, EffectId},
    event::{Ask, Event, Outcome},
    gate,
    patience::Patience,
    policy::Policy,
    state::{Ended, Failure, HoldOff, Job, Phase, Request, State, SupplyTask, Task},
    verdict::{Verdict, Word},
};
use crate::time::{Mono, Now, backoff};

/// How long to wait before probing again after a blocker was found.
const BLOCKED_PAUSE: Duration = Duration::from_secs(30);
/// The longest back-off after repeatedly aborted cycles or refused plans.
const LONGEST_PAUSE: Duration = Duration::from_secs(3600);
/// The count of aborted cycles saturates here, because the back-off has reached its maximum.
const MOST_IN_VAIN: u32 = 8;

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
    let mut machine = Machine::new(state.clone(), policy, now);
    machine.take(event);
    machine.advance();
    machine.into_step()
}

/// Returns the latest time at which the agent must wake up without an event. It is derived from the
/// state, so that a crash cannot lose a timer.
#[must_use]
pub fn next_wakeup(state: &State, now: Now) -> Mono {
    // Maintenance windows follow the wall clock, which may jump, so wake up at least once a minute.
    let mut next = now.mono.plus(Duration::from_secs(60));
    if let Task::Later { at, .. } = state.task {
        next = next.min(at);
    }
    if state.supply.task == SupplyTask::Idle && state.may_check() {
        next = next.min(state.supply.next_check);
    }
    if let Some(hold_off) = state.hold_off.as_ref().filter(|h| h.until > now.mono) {
        next = next.min(hold_off.until);
    }
    next.max(now.mono)
}

/// The working context of one step: the state being modified, and the effects collected so far.
pub(crate) struct Machine<'a> {
    pub(crate) state: State,
    pub(crate) policy: &'a Policy,
    pub(crate) now: Now,
    effects: Vec<(EffectId, Effect)>,
    ignored: Option<String>,
}

impl<'a> Machine<'a> {
    pub(crate) fn new(state: State, policy: &'a Policy, now: Now) -> Self {
        Self { state, policy, now, effects: Vec::new(), ignored: None }
    }

    pub(crate) fn into_step(self) -> Step {
        Step { state: self.state, effects: self.effects, ignored: self.ignored }
    }

    fn take(&mut self, event: Event) {
        match event {
            Event::Tick => {}
            Event::PolicyChanged => self.hasten_check(),
            Event::Store(Ok(view)) => {
                self.state.outage = self
                    .state
                    .outage
                    .and_then(|outage| outage.after_look(&view, &self.policy.node));
                self.state.store.view = Some(view);
                self.state.store.at = Some(self.now.wall);
                self.state.store.error = None;
            }
            Event::Store(Err(text)) => {
                let since =
                    self.state.store.error.as_ref().map_or(self.now.wall, |(_, since)| *since);
                self.state.store.error = Some((text, since));
            }
            Event::Ask(ask) => self.take_ask(ask),
            // A rollback relies on its plan being denied, so the denial must stay until the cycle
            // ends.
            Event::Allow(_) if self.state.phase.held().is_some() => {
                self.ignore("a cycle is in progress: run `rebootctl allow` again when it has ended");
            }
            Event::Allow(plan) => {
                self.state.denied.remove(&plan);
            }
            Event::RollBack(request) => self.request_rollback(request),
            Event::Accept(accepted) => self.accept(accepted),
            Event::Command(news) => self.take_command(news),
            Event::Packages(seen) => self.take_packages(&seen),
            Event::Done { id, outcome } => self.take_outcome(id, outcome),
        }
    }

    fn take_ask(&mut self, ask: Ask) {
        match ask {
            // The requested check starts once any running check, staging or cycle has ended.
            Ask::Check => {
                self.state.supply.requested = true;
                self.try_again_now();
            }
            Ask::Reboot { .. } | Ask::Rehearse { .. } if !self.policy.act => self.ignore(
                "strategy is \"off\", so lockkeeper never reboots this machine: set another strategy, \
                 or use `systemctl reboot`",
            ),
            Ask::Apply if !self.policy.act => self.ignore(
                "strategy is \"off\", so lockkeeper never installs anything on this machine: set another \
                 strategy",
            ),
            Ask::Apply if self.state.phase.held().is_some() => {
                self.ignore("a cycle is in progress: see `rebootctl explain`");
            }
            Ask::Apply if gate::pending_rollback(&self.state).is_some() => self.ignore(
                "a rollback is requested: `rebootctl rollback --now` starts it, `rebootctl cancel` cancels it",
            ),
            Ask::Apply if gate::wanted(&self.state, self.policy).is_none() => self.ignore(
                "there is nothing to install, and no reboot is pending: `rebootctl check` looks for updates",
            ),
            Ask::Apply => {
                self.state.at_once = Some(self.now.wall);
                self.state.hold_off = None;
                self.state.in_vain = 0;
            }
            Ask::Reboot { now } => self.request(now, false),
            Ask::Rehearse { .. } if self.state.phase.held().is_some() => {
                self.ignore("a cycle is in progress: request the rehearsal again when it has ended");
            }
            Ask::Rehearse { now } => self.request(now, true),
            Ask::Cancel => self.cancel(),
        }
    }

    fn request(&mut self, now: bool, rehearsal: bool) {
        self.state.request = Some(Request { at: self.now.wall, now, rehearsal });
        self.state.hold_off = None;
        self.state.in_vain = 0;
    }

    fn take_outcome(&mut self, id: EffectId, outcome: Outcome) {
        let supply = match &self.state.supply.task {
            SupplyTask::Checking { id } | SupplyTask::Staging { id, .. } => Some(*id),
            SupplyTask::Idle => None,
        };
        if supply == Some(id) {
            self.take_supply_outcome(outcome);
        } else if matches!(self.state.task, Task::Running { id: running, .. } if running == id) {
            self.take_phase_outcome(outcome);
        } else {
            self.ignore("the result of this effect is no longer needed");
        }
    }

    /// Makes the transitions that need no event, and issues the effects that are due.
    pub(crate) fn advance(&mut self) {
        self.advance_supply();
        self.reconsider();
        if let Task::Later { at, tries, since, .. } = self.state.task
            && at <= self.now.mono
        {
            self.order_duty(tries, (tries > 0).then_some(since));
        } else if self.state.task == Task::Due {
            self.order_duty(0, None);
        }
    }

    /// Assigns the next id to `effect`, and adds it to this step's effects.
    fn order(&mut self, effect: Effect) -> EffectId {
        let id = EffectId(self.state.next_effect);
        self.state.next_effect += 1;
        self.effects.push((id, effect));
        id
    }

    /// Enters `phase` and marks its effect as due. If the phase holds a lock slot, any running
    /// check or staging is dropped: its result would be unreliable while the cycle changes the
    /// node.
    fn go(&mut self, phase: Phase) {
        let mut phase = or_what_it_was_to_cure(phase);
        if let Phase::Failed { reason, .. } | Phase::Undoing { reason, .. } = &mut phase {
            *reason = super::reason::limit(reason);
        }
        if phase.held().is_some() {
            self.state.supply.task = SupplyTask::Idle;
        }
        self.state.phase = phase;
        self.state.entered = self.now;
        self.state.patience = Patience::default();
        self.state.task = Task::Due;
    }

    /// Schedules the current phase's effect to run again after `delay`. `error` is the failure that
    /// caused the retry, or empty for a routine poll.
    fn later(&mut self, delay: Duration, error: String) {
        let (tries, since) = match &self.state.task {
            Task::Running { tries, since, .. } => (*tries, since.unwrap_or(self.now.wall)),
            Task::Later { tries, since, .. } => (*tries, *since),
            Task::Due => (0, self.now.wall),
        };
        let tries = if error.is_empty() { 0 } else { tries.saturating_add(1) };
        self.state.task = Task::Later { at: self.now.mono.plus(delay), tries, error, since };
    }

    /// Returns how often the current effect has failed, including the failure just reported.
    fn failures(&self) -> u32 {
        match self.state.task {
            Task::Running { tries, .. } | Task::Later { tries, .. } => tries.saturating_add(1),
            Task::Due => 1,
        }
    }

    /// Schedules a retry of the current phase's effect with exponential back-off.
    fn retry(&mut self, error: String) {
        self.later(backoff(self.failures()), error);
    }

    /// Delays the next cycle by `delay`. If the previous attempt ended with the same verdict code,
    /// the verdict keeps its original start time.
    fn hold_off(&mut self, delay: Duration, why: Verdict) {
        let since = match &self.state.hold_off {
            Some(old) if old.why.code == why.code => old.why.since,
            _ => None,
        };
        let why = why.since(since.unwrap_or(self.now.wall));
        self.state.hold_off = Some(HoldOff { until: self.now.mono.plus(delay), why });
    }

    /// Delays the next cycle after the node was drained for nothing, doubling the delay each time.
    /// Causes such as a failing drain or a health check that cannot run often persist until an
    /// administrator fixes them, and without back-off the node would be out of service half of the
    /// time.
    fn hold_off_after_vain(&mut self, why: Verdict) {
        let times = self.state.in_vain.saturating_add(1).min(MOST_IN_VAIN);
        let delay = BLOCKED_PAUSE.saturating_mul(1 << (times - 1)).min(LONGEST_PAUSE);
        self.state.in_vain = times;
        if times == 1 {
            return self.hold_off(delay, why);
        }
        let text = format!(
            "{}; the machine was drained again, but the cycle could not complete: retrying after {}, or run \
                `rebootctl check` to retry sooner",
            why.text,
            crate::text::duration(delay, crate::text::Precision::OneUnit)
        );
        self.hold_off(delay, Verdict { text, ..why });
    }

    /// Clears the back-off for a manual check. The pause after an administrator cancelled a cycle
    /// stays in force.
    fn try_again_now(&mut self) {
        if self.state.hold_off.as_ref().is_some_and(|hold_off| !hold_off.why.is(Word::CalledOff)) {
            self.state.hold_off = None;
        }
        self.state.in_vain = 0;
    }

    fn ignore(&mut self, reason: &str) {
        self.ignored = Some(reason.to_owned());
    }
}

/// Sends a recovery cycle that was aborted before it changed anything back to the `Failed` phase,
/// so that the node keeps its lock slot. Returns any other phase unchanged.
pub(crate) fn or_what_it_was_to_cure(phase: Phase) -> Phase {
    match phase {
        Phase::Returning { job: Job { cures: Some(failure), .. }, ended: Ended::GaveBack }
        | Phase::Releasing { job: Job { cures: Some(failure), .. }, ended: Ended::GaveBack } => {
            failed(*failure)
        }
        phase => phase,
    }
}

pub(crate) fn failed(failure: Failure) -> Phase {
    let Failure { job, cause, reason } = failure;
    Phase::Failed { job, cause, reason, halted: true, healthy_since: None }
}
