//! Normalizes times, counters and message texts, so that worlds that behave identically compare
//! equal and the search space is finite. Every deadline is either past or one [`DEADLINE`] away,
//! and awaited effects have one of two ids.

use std::rc::Rc;

use lockkeeper_core::{
    cycle::failure::{Failure, FailureStage},
    cycle::{
        effect::{Effect, EffectId},
        state::{Job, NextAttempt, Phase, PhaseEffectStatus, PreparationTask, State},
        verdict::{Verdict, VerdictCode},
    },
    lock::semaphore::GroupHalt,
    quarantine::QuarantineChange,
    reason::Reason,
    time::{BootId, MonotonicTime, Now},
};
use support::builders::{self, NIGHT, is_preparation};

use crate::{machine::Machine, world::Node};

/// The time until every pending timer expires, in milliseconds.
pub const DEADLINE: u64 = 1_000;
/// A delay that exceeds every timeout, in milliseconds.
pub const BEYOND_ALL_TIMEOUTS: u64 = 10_000_000;

/// Retry counts are capped at this value, because further failures of an effect change no decision.
const MAX_COUNTED_TRIES: u32 = 5;
const PHASE_EFFECT: EffectId = EffectId(1);
const PREPARATION_EFFECT: EffectId = EffectId(2);
/// The id of an effect whose outcome the agent no longer waits for.
const STALE_EFFECT: EffectId = EffectId(3);
const NEXT_EFFECT: u64 = 4;

/// Returns the fixed halt that stands for every halt in a normalized world.
pub fn canonical_halt() -> GroupHalt {
    let (reason, by) = ("failed".into(), "somebody".into());
    GroupHalt { reason, by, since: builders::wall(NIGHT), release: None, expires: None, node: None }
}

fn start_time() -> Now {
    builders::now(NIGHT, 0)
}

/// Normalizes a node's in-flight effects and its new state `next`, after a step at `now`.
pub fn normalize_node(node: &mut Node, next: &mut State, checks_enabled: bool, now: MonotonicTime) {
    let phase_id = match next.task {
        PhaseEffectStatus::Running { id, .. } => Some(id),
        PhaseEffectStatus::Due | PhaseEffectStatus::Later { .. } => None,
    };
    for flight in &mut node.agent.in_flight {
        let (normalized_id, awaited) = if is_preparation(&flight.effect) {
            (PREPARATION_EFFECT, preparation_effect_id(next))
        } else {
            (PHASE_EFFECT, phase_id)
        };
        flight.id = if awaited == Some(flight.id) { normalized_id } else { STALE_EFFECT };
        if let Effect::AcquireSlot { reason, .. } = &mut flight.effect {
            reason.clear();
        }
        if let Effect::Halt(requested_halt) = &mut flight.effect {
            *requested_halt = canonical_halt();
        }
        if let Effect::Quarantine { change, .. } = &mut flight.effect {
            normalize_quarantine_change(change);
        }
    }
    normalize_state(next, &node.machine, checks_enabled, now);
}

fn normalize_quarantine_change(change: &mut QuarantineChange) {
    if let QuarantineChange::Add(entry) = change {
        entry.reason = Reason::default();
    }
}

fn preparation_effect_id(state: &State) -> Option<EffectId> {
    match state.preparation.task {
        PreparationTask::Checking { id } | PreparationTask::Staging { id, .. } => Some(id),
        PreparationTask::Idle => None,
    }
}

fn normalize_deadline(at: MonotonicTime, now: MonotonicTime) -> MonotonicTime {
    if at > now { MonotonicTime(DEADLINE) } else { MonotonicTime(0) }
}

/// Normalizes an agent's state after a step at `now`.
pub fn normalize_state(
    state: &mut State,
    machine: &Machine,
    checks_enabled: bool,
    now: MonotonicTime,
) {
    assert_eq!(machine.boot, 1, "boot numbers are normalized immediately after each boot");
    state.entered = start_time();
    state.next_effect = NEXT_EFFECT;
    state.last = None;
    state.reboot_since = None;
    state.tracked_request = None;
    normalize_task(&mut state.task, now);
    normalize_phase(&mut state.phase);
    match &mut state.preparation.task {
        PreparationTask::Checking { id } | PreparationTask::Staging { id, .. } => {
            *id = PREPARATION_EFFECT;
        }
        PreparationTask::Idle => {}
    }
    state.preparation.requested &= checks_enabled;
    state.preparation.checks = 0;
    state.preparation.failures = 0;
    state.preparation.problem = None;
    state.preparation.last_ok = None;
    state.preparation.offered = None;
    state.preparation.next_check = if checks_enabled {
        normalize_deadline(state.preparation.next_check, now)
    } else {
        MonotonicTime(u64::MAX)
    };
    if let Some(staged) = &mut state.staged {
        staged.at = start_time().wall;
    }
    if let Some(request) = &mut state.request {
        request.at = start_time().wall;
    }
    for denied in state.denied.values_mut() {
        denied.reason = Reason::default();
        denied.at = start_time().wall;
    }
    state.quarantine.local.entries.iter_mut().for_each(|entry| entry.reason = Reason::default());
    state.quarantine.unwritten.iter_mut().for_each(normalize_quarantine_change);
    state.preparation.kept_back.clear();
    state.changes.available.kept_back.clear();
    // The wall clock stands still, so the delay of a refused change ends with its cycle.
    if state.phase.job_holding_slot().is_none() {
        state.changes.postponed.clear();
    }
    // The wall clock stands still, so no window would ever follow.
    state.next_attempt =
        NextAttempt { cleared: state.next_attempt.cleared.take(), ..NextAttempt::default() };
    state.aborted_cycles = 0;
    state.obstacle = None;
    state.hold_off = state.hold_off.take().filter(|hold_off| hold_off.until > now);
    if let Some(hold_off) = &mut state.hold_off {
        hold_off.until = MonotonicTime(DEADLINE);
        hold_off.why = Verdict::new(VerdictCode::Inhibited, "blocked");
    }
}

fn normalize_task(task: &mut PhaseEffectStatus, now: MonotonicTime) {
    match task {
        PhaseEffectStatus::Due => {}
        PhaseEffectStatus::Running { id, tries, since, error } => {
            error.clear();
            *since = None;
            *id = PHASE_EFFECT;
            *tries = (*tries).min(MAX_COUNTED_TRIES);
        }
        PhaseEffectStatus::Later { at, error, since, tries } => {
            *tries = (*tries).min(MAX_COUNTED_TRIES);
            *at = normalize_deadline(*at, now);
            *since = start_time().wall;
            error.truncate(1);
        }
    }
}

fn normalize_phase(phase: &mut Phase) {
    if let Some(Failure {
        stage:
            FailureStage::RolledBack { first, .. }
            | FailureStage::NotRolledBack { first }
            | FailureStage::Cleared { first },
        ..
    }) = job_mut(phase).and_then(|job| job.failure.as_mut())
    {
        first.reason = Reason::default();
    }
    match phase {
        // These fields affect decisions only in combination with times, which are normalized away.
        Phase::Verifying { healthy_since, failing, .. } => {
            *healthy_since = None;
            failing.clear();
        }
        Phase::Undoing { reason, .. } => *reason = Reason::default(),
        Phase::Failed { healthy_since, reason, .. } => {
            *healthy_since = None;
            *reason = Reason::default();
        }
        Phase::Steady
        | Phase::Probing { .. }
        | Phase::Queued { .. }
        | Phase::Leaving
        | Phase::Preflight { .. }
        | Phase::Draining { .. }
        | Phase::Recording { .. }
        | Phase::Applying { .. }
        | Phase::Running { .. }
        | Phase::Deciding { .. }
        | Phase::Rebooting { .. }
        | Phase::Restoring { .. }
        | Phase::Confirming { .. }
        | Phase::Returning { .. }
        | Phase::Releasing { .. } => {}
    }
}

fn job_mut(phase: &mut Phase) -> Option<&mut Job> {
    match phase {
        Phase::Steady | Phase::Leaving => None,
        Phase::Probing { job }
        | Phase::Queued { job }
        | Phase::Preflight { job }
        | Phase::Draining { job }
        | Phase::Recording { job }
        | Phase::Applying { job, .. }
        | Phase::Running { job }
        | Phase::Deciding { job }
        | Phase::Rebooting { job, .. }
        | Phase::Restoring { job }
        | Phase::Verifying { job, .. }
        | Phase::Confirming { job }
        | Phase::Returning { job, .. }
        | Phase::Releasing { job, .. }
        | Phase::Undoing { job, .. }
        | Phase::Failed { job, .. } => Some(job),
    }
}

/// Renumbers a node's boots after it has booted: the current boot becomes boot 1, and all earlier
/// ones become boot 0.
pub fn normalize_boot_numbers(node: &mut Node) {
    let mark_as_earlier = |boot: &mut BootId| *boot = builders::boot(0);
    node.machine.boot = 1;
    node.machine.mono = 0;
    let state = Rc::make_mut(&mut node.agent.state);
    mark_as_earlier(&mut state.boot_id);
    if let Phase::Rebooting { boot, .. } = &mut state.phase {
        mark_as_earlier(boot);
    }
    if let Some(boot) =
        job_mut(&mut state.phase).and_then(|job| job.failure.as_mut()?.kernel_boot.as_mut())
    {
        mark_as_earlier(boot);
    }
}

/// Forgets which effects a crashed agent was running, because it issues them again when it
/// restarts.
pub fn normalize_after_crash(state: &mut State) {
    state.task = PhaseEffectStatus::Due;
    state.preparation.task = PreparationTask::Idle;
}
