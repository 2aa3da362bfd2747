//! Normalizes times, counters and message texts, so that worlds that behave identically compare
//! equal and the search space is finite. Every deadline is either past or one [`DEADLINE`] away,
//! and awaited effects have one of two ids.

use std::rc::Rc;

use lockkeeper_core::{
    cycle::{
        effect::{Effect, EffectId},
        state::{Job, Phase, State, SupplyTask, Task},
        verdict::{Verdict, Word},
    },
    lock::semaphore::Halt,
    time::{BootId, Mono, Now},
};
use support::builders::{self, NIGHT, is_supply};

use crate::{machine::Machine, world::Node};

/// The time until every pending timer expires, in milliseconds.
pub const DEADLINE: u64 = 1_000;
/// A delay that exceeds every timeout, in milliseconds.
pub const LATE: u64 = 10_000_000;

/// Retry counts are capped at this value, because further failures of an effect change no decision.
const ENOUGH_TRIES: u32 = 5;
const PHASE_EFFECT: EffectId = EffectId(1);
const SUPPLY_EFFECT: EffectId = EffectId(2);
/// The id of an effect whose outcome the agent no longer waits for.
const STALE_EFFECT: EffectId = EffectId(3);
const NEXT_EFFECT: u64 = 4;

/// Returns the fixed halt that stands for every halt in a normalized world.
pub fn halt() -> Halt {
    let (reason, by) = ("failed".to_owned(), "somebody".to_owned());
    Halt { reason, by, since: builders::wall(NIGHT), release: None, expires: None }
}

fn start() -> Now {
    builders::now(NIGHT, 0)
}

/// Normalizes a node's in-flight effects and its new state `next`, after a step at `now`.
pub fn node(node: &mut Node, next: &mut State, supply: bool, now: Mono) {
    let phase_id = match next.task {
        Task::Running { id, .. } => Some(id),
        Task::Due | Task::Later { .. } => None,
    };
    for flight in &mut node.agent.flight {
        let (own, awaited) = if is_supply(&flight.effect) {
            (SUPPLY_EFFECT, supply_id(next))
        } else {
            (PHASE_EFFECT, phase_id)
        };
        flight.id = if awaited == Some(flight.id) { own } else { STALE_EFFECT };
        if let Effect::AcquireSlot { reason, .. } = &mut flight.effect {
            reason.clear();
        }
        if let Effect::Halt(what) = &mut flight.effect {
            *what = halt();
        }
    }
    state(next, &node.machine, supply, now);
}

fn supply_id(state: &State) -> Option<EffectId> {
    match state.supply.task {
        SupplyTask::Checking { id } | SupplyTask::Staging { id, .. } => Some(id),
        SupplyTask::Idle => None,
    }
}

fn due(at: Mono, now: Mono) -> Mono {
    if at > now { Mono(DEADLINE) } else { Mono(0) }
}

/// Normalizes an agent's state after a step at `now`.
pub fn state(state: &mut State, machine: &Machine, supply: bool, now: Mono) {
    assert_eq!(machine.boot, 1, "boot numbers are normalized immediately after each boot");
    state.entered = start();
    state.next_effect = NEXT_EFFECT;
    state.last = None;
    task(&mut state.task, now);
    phase(&mut state.phase);
    match &mut state.supply.task {
        SupplyTask::Checking { id } | SupplyTask::Staging { id, .. } => *id = SUPPLY_EFFECT,
        SupplyTask::Idle => {}
    }
    state.supply.requested &= supply;
    state.supply.checks = 0;
    state.supply.failures = 0;
    state.supply.problem = None;
    state.supply.last_ok = None;
    state.supply.offered = None;
    state.supply.next_check =
        if supply { due(state.supply.next_check, now) } else { Mono(u64::MAX) };
    if let Some(staged) = &mut state.staged {
        staged.at = start().wall;
    }
    if let Some(request) = &mut state.request {
        request.at = start().wall;
    }
    for denied in state.denied.values_mut() {
        denied.reason.clear();
        denied.at = start().wall;
    }
    state.in_vain = 0;
    state.hold_off = state.hold_off.take().filter(|hold_off| hold_off.until > now);
    if let Some(hold_off) = &mut state.hold_off {
        hold_off.until = Mono(DEADLINE);
        hold_off.why = Verdict::new(Word::Inhibited, "blocked");
    }
}

fn task(task: &mut Task, now: Mono) {
    match task {
        Task::Due => {}
        Task::Running { id, tries, since } => {
            *since = None;
            *id = PHASE_EFFECT;
            *tries = (*tries).min(ENOUGH_TRIES);
        }
        Task::Later { at, error, since, tries } => {
            *tries = (*tries).min(ENOUGH_TRIES);
            *at = due(*at, now);
            *since = start().wall;
            error.truncate(1);
        }
    }
}

fn phase(phase: &mut Phase) {
    if let Some(undone) = job(phase).and_then(|job| job.undone.as_mut()) {
        undone.reason.clear();
    }
    match phase {
        // These fields affect decisions only in combination with times, which are normalized away.
        Phase::Verifying { healthy_since, failing, .. } => {
            *healthy_since = None;
            failing.clear();
        }
        Phase::Undoing { reason, .. } => reason.clear(),
        Phase::Failed { healthy_since, reason, .. } => {
            *healthy_since = None;
            reason.clear();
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

fn job(phase: &mut Phase) -> Option<&mut Job> {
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
pub fn boot(node: &mut Node) {
    let old = |boot: &mut BootId| *boot = builders::boot(0);
    node.machine.boot = 1;
    node.machine.mono = 0;
    let state = Rc::make_mut(&mut node.agent.state);
    old(&mut state.boot_id);
    if let Phase::Rebooting { boot, .. } = &mut state.phase {
        old(boot);
    }
}

/// Forgets which effects a crashed agent was running, because it issues them again when it
/// restarts.
pub fn dead(state: &mut State) {
    state.task = Task::Due;
    state.supply.task = SupplyTask::Idle;
}
