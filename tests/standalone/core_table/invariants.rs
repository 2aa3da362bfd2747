//! Checks the invariants on every row of the transition table, independently of the golden file.

use lockkeeper_core::cycle::{
    effect::{Effect, EffectId},
    event::Event,
    invariants::check_step_invariants,
    resume::resume_from_stored_state,
    state::{Phase, PhaseEffectStatus, State},
    step::{Step, next_wakeup, step},
};
use support::builders::{boot, completes_running_effect, is_preparation};

use super::{
    events,
    situations::{self, Situation},
};

fn for_each_step(check: impl Fn(&Situation, &str, &Event, &Step)) {
    for row in situations::all_situations() {
        for (name, event) in events::all_events(row.id) {
            let result = step(&row.state, &row.policy, row.now, event.clone());
            check(&row, &format!("{} × {name}", row.name), &event, &result);
        }
    }
}

fn for_each_restart(check: impl Fn(&Situation, &str, u32, &Step)) {
    for row in situations::all_situations() {
        for n in [1, 2] {
            let result =
                resume_from_stored_state(row.state.clone(), &boot(n), &row.policy, row.now);
            check(&row, &format!("{} × restart in boot {n}", row.name), n, &result);
        }
    }
}

#[test]
fn every_step_preserves_the_invariants() {
    for_each_step(|row, name, event, result| {
        let answered = completes_running_effect(&row.state, event);
        let kept = check_step_invariants(&row.state, result, &row.policy, row.now, answered);
        assert_eq!(kept, Ok(()), "{name}");
    });
}

#[test]
fn every_restart_preserves_the_invariants() {
    for_each_restart(|row, name, n, result| {
        // A reboot ends the running effect, so that effect counts as completed.
        let kept = check_step_invariants(&row.state, result, &row.policy, row.now, n != 1);
        assert_eq!(kept, Ok(()), "{name}");
    });
}

#[test]
fn step_is_deterministic() {
    for_each_step(|row, name, event, result| {
        assert_eq!(*result, step(&row.state, &row.policy, row.now, event.clone()), "{name}");
    });
}

#[test]
fn stale_outcome_is_ignored_with_a_reason_and_changes_nothing() {
    for_each_step(|row, name, event, result| {
        let Event::Done { id: events::STALE_EFFECT_ID, .. } = event else { return };
        let tick = step(&row.state, &row.policy, row.now, Event::Tick);
        assert_eq!(result.state, tick.state, "{name}");
        assert_eq!(result.effects, tick.effects, "{name}");
        assert!(result.ignored.as_ref().is_some_and(|reason| !reason.is_empty()), "{name}");
    });
}

#[test]
fn unexpected_outcome_is_never_treated_as_success() {
    for_each_step(|row, name, _, result| {
        if result.ignored.as_ref().is_none_or(|reason| !reason.contains("unexpected result")) {
            return;
        }
        let tick = step(&row.state, &row.policy, row.now, Event::Tick).state.phase;
        let failed = matches!(result.state.phase, Phase::Failed { .. });
        assert!(failed || result.state.phase.name() == tick.name(), "{name}");
    });
}

/// Asserts that effect ids count up from the state's counter, and that the phase's task waits for
/// the cycle effect.
fn assert_effects_are_tracked(before: &State, result: &Step, name: &str) {
    let first = before.next_effect;
    let ids: Vec<u64> = result.effects.iter().map(|(id, _)| id.0).collect();
    let expected: Vec<u64> = (first..first + ids.len() as u64).collect();
    assert_eq!(ids, expected, "{name}: effect ids must be consecutive");
    assert_eq!(
        result.state.next_effect,
        first + ids.len() as u64,
        "{name}: next_effect must advance"
    );
    let effects_of_kind = |preparation: bool| -> Vec<(EffectId, &Effect)> {
        let all = result.effects.iter().filter(|(_, effect)| is_preparation(effect) == preparation);
        all.map(|(id, effect)| (*id, effect)).collect()
    };
    assert!(effects_of_kind(true).len() <= 1, "{name}: more than one preparation effect");
    match (effects_of_kind(false).as_slice(), &result.state.task) {
        ([], _) => {}
        ([(id, _)], PhaseEffectStatus::Running { id: awaited, .. }) => {
            assert_eq!(id, awaited, "{name}");
        }
        (effects, task) => panic!("{name}: {effects:?} with {task:?}"),
    }
}

#[test]
fn every_effect_has_a_consecutive_id_and_is_awaited() {
    for_each_step(|row, name, _, result| assert_effects_are_tracked(&row.state, result, name));
    for_each_restart(|row, name, _, result| assert_effects_are_tracked(&row.state, result, name));
}

#[test]
fn every_active_phase_waits_for_an_effect_or_a_timer() {
    let check = |row: &Situation, name: &str, result: &Step| {
        // The `running` phase has no effect: the caller of `rebootctl run` ends it.
        let idle = matches!(result.state.phase, Phase::Steady | Phase::Running { .. });
        assert!(idle || result.state.task != PhaseEffectStatus::Due, "{name}");
        let wakeup = next_wakeup(&result.state, row.now);
        assert!(wakeup > row.now.mono, "{name}: an immediate wakeup would cause a busy loop");
        assert!(
            wakeup.since(row.now.mono).as_secs() <= 60,
            "{name}: must wake up at least once a minute"
        );
    };
    for_each_step(|row, name, _, result| check(row, name, result));
    for_each_restart(|row, name, _, result| check(row, name, result));
}

/// Returns the state and effect names of `step`, with ids and attempt counters zeroed. A restart
/// issues the running effect again, which changes only those counters.
fn without_counters(step: &Step) -> (State, Vec<&'static str>) {
    let mut state = step.state.clone();
    state.next_effect = 0;
    if let PhaseEffectStatus::Running { id, .. } = &mut state.task {
        *id = EffectId(0);
    }
    match &mut state.phase {
        Phase::Applying { attempts: orders, .. } | Phase::Undoing { attempts: orders, .. } => {
            *orders = 0;
        }
        Phase::Rebooting { requests, .. } => *requests = 0,
        _ => {}
    }
    (state, step.effects.iter().map(|(_, effect)| effect.name()).collect())
}

#[test]
fn restart_is_idempotent() {
    for_each_restart(|row, name, n, once| {
        let twice = resume_from_stored_state(once.state.clone(), &boot(n), &row.policy, row.now);
        if let (Phase::Rebooting { .. }, Phase::Failed { .. }) =
            (&once.state.phase, &twice.state.phase)
        {
            assert!(
                name.contains("rebooting"),
                "{name}: only the last reboot request may fail on a second restart"
            );
            return;
        }
        assert_eq!(without_counters(&twice), without_counters(once), "{name}");
    });
}

#[test]
fn restart_completes_a_reboot_only_with_a_new_boot_id() {
    for_each_restart(|row, name, n, result| {
        if !matches!(row.state.phase, Phase::Rebooting { .. }) {
            return;
        }
        match (n, &result.state.phase) {
            (1, Phase::Rebooting { .. }) | (2, Phase::Restoring { .. }) => {}
            (2, Phase::Applying { job, .. }) => assert!(job.at_boot, "{name}"),
            (1, Phase::Failed { .. }) => {
                assert!(
                    name.contains("fifth") || name.contains("five"),
                    "{name}: must fail only after five reboot requests"
                );
            }
            (_, phase) => panic!("{name}: {}", phase.name()),
        }
    });
}

#[test]
fn restart_neither_acquires_nor_drops_a_slot() {
    for_each_restart(|row, name, _, result| {
        let held = row.state.phase.job_holding_slot().is_some();
        assert_eq!(result.state.phase.job_holding_slot().is_some(), held, "{name}");
    });
}
