//! Tests `rebootctl rollback`, the cycle that rolls back a confirmed update.

use std::time::Duration;

use lockkeeper_core::{
    cycle::{
        blocker::{Blocker, Kind},
        effect::Effect,
        event::{Ask, Event, Outcome},
        explain::explain,
        gate,
        invariants::step_keeps_promises,
        policy::Policy,
        resume::resume,
        rollback::RollbackRequest,
        state::{Ended, Phase, State, Task},
        step::{Step, step},
    },
    time::Now,
    workloads::health::{Evidence, HealthReport},
};
use support::builders::{
    NOON, answers, boot, done, now, plan, policy, quiet, rollback_request, staged, wall, words,
};

fn noon() -> Now {
    now(NOON, 1000)
}

fn quick_policy() -> Policy {
    Policy { verify_settle: Duration::ZERO, verify_timeout: Duration::ZERO, ..policy("web-1") }
}

/// Handles `event` outside the maintenance window, and asserts the invariants.
fn take(state: &State, event: Event) -> Step {
    let (policy, answered) = (quick_policy(), answers(state, &event));
    let result = step(state, &policy, noon(), event);
    assert_eq!(step_keeps_promises(state, &result, &policy, noon(), answered), Ok(()));
    result
}

fn answer(state: &State, outcome: Outcome) -> Step {
    let Task::Running { id, .. } = state.task else { panic!("no effect is running: {state:?}") };
    take(state, done(id, outcome))
}

fn probed(blockers: Vec<Blocker>) -> Outcome {
    Outcome::Probed { inhibitors: Evidence::No, quorum: Evidence::No, blockers }
}

fn blocker(kind: Kind, reason: &str) -> Blocker {
    Blocker::new(kind, Evidence::Yes { reasons: vec![reason.to_owned()] })
}

fn request(now: bool) -> Event {
    Event::RollBack(rollback_request(plan(2).id, now))
}

fn successes() -> [Outcome; 12] {
    [
        probed(Vec::new()),
        Outcome::SlotGranted,
        probed(Vec::new()),
        Outcome::Drained,
        Outcome::Recorded,
        Outcome::Undone { notes: None },
        Outcome::EvidenceRead(Evidence::No),
        Outcome::Restored(Vec::new()),
        Outcome::Verified(HealthReport::default()),
        Outcome::Confirmed,
        Outcome::Undrained,
        Outcome::Released,
    ]
}

/// Runs the cycle of a requested rollback up to `phase`, on a machine that has staged another
/// update.
pub fn reach(phase: &str) -> State {
    let mut outcomes = successes().into_iter();
    let mut state = take(&staged(noon()), request(true)).state;
    while state.phase.word() != phase {
        state = answer(&state, outcomes.next().unwrap()).state;
    }
    state
}

fn sentences(state: &State) -> String {
    let explanation = explain(state, &quick_policy(), noon());
    let all = explanation.also.iter().chain([&explanation.verdict]);
    all.map(|verdict| format!("{}: {}", verdict.code, verdict.text)).collect::<Vec<_>>().join("\n")
}

#[test]
fn a_rollback_takes_the_ordinary_cycle_halts_nobody_and_is_followed_by_a_check() {
    let mut last = take(&staged(noon()), request(true));
    let mut effects = words(&last);
    for outcome in successes() {
        last = answer(&last.state, outcome);
        effects.extend(words(&last));
    }
    effects.extend(words(&take(&last.state, Event::Tick)));
    assert_eq!(
        effects.join(" "),
        "probe acquire-slot preflight drain record undo read-evidence restore verify confirm undrain release check"
    );
    let State { staged, rollback, last, .. } = last.state;
    assert_eq!((staged, rollback, last.unwrap().ended), (None, None, Ended::RolledBack));
}

#[test]
fn a_rollback_waits_for_the_window_unless_it_would_expire_first() {
    let waiting = take(&staged(noon()), request(false)).state;
    assert!(sentences(&waiting).contains("a rollback was asked for, and waits"));
    assert!(
        take(&waiting, Event::Ask(Ask::Apply)).ignored.unwrap().contains("a rollback is requested")
    );
    assert_eq!(take(&waiting, Event::Ask(Ask::Cancel)).state.rollback, None);

    let expiring =
        RollbackRequest { until: wall(NOON + 60), ..rollback_request(plan(2).id, false) };
    let refused = take(&quiet(noon()), Event::RollBack(expiring));
    assert!(refused.ignored.unwrap().contains("add --now"));
    let off = Policy { act: false, ..quick_policy() };
    assert!(
        step(&quiet(noon()), &off, noon(), request(true)).ignored.unwrap().contains("strategy")
    );
}

#[test]
fn a_refused_rollback_is_reported_and_not_tried_again() {
    let refusal = || probed(vec![blocker(Kind::Rollback, "web is at 3")]);
    for (phase, outcome, next) in [
        ("probing", refusal(), "steady"),
        ("preflight", refusal(), "releasing"),
        ("undoing", Outcome::UndoImpossible("web is at 3".to_owned()), "returning"),
    ] {
        let state = answer(&reach(phase), outcome).state;
        assert_eq!((state.phase.word(), &state.refused), (next, &None), "{phase}");
        assert!(
            gate::wanted(&state, &quick_policy()).is_none_or(|job| !job.is_rollback()),
            "{phase}"
        );
        let text = sentences(&state);
        assert!(
            text.contains("rollback-refused") && text.contains("web is at 3"),
            "{phase}: {text}"
        );
    }
    let busy =
        vec![blocker(Kind::PackagesAtWork, "apt"), blocker(Kind::Rollback, "web is unpacked")];
    assert!(gate::pending_rollback(&answer(&reach("probing"), probed(busy)).state).is_some());
}

#[test]
fn a_rollback_that_fails_halts_the_group() {
    let sick =
        HealthReport { failing: vec!["web is failed".to_owned()], ..HealthReport::default() };
    let rebooted = resume(reach("undoing"), &boot(2), &quick_policy(), noon()).state;
    for (state, outcome) in [
        (reach("undoing"), Outcome::UndoFailed("dpkg failed".to_owned())),
        (rebooted, Outcome::UndoImpossible("apt is busy".to_owned())),
        (reach("verifying"), Outcome::Verified(sick)),
    ] {
        let failed = answer(&state, outcome);
        assert!(matches!(failed.effects[..], [(_, Effect::Halt(_))]), "{failed:?}");
        assert!(sentences(&failed.state).contains("the rollback failed"));
        let halted = answer(&failed.state, Outcome::Halted).state;
        assert!(matches!(halted.phase, Phase::Failed { halted: true, .. }), "{halted:?}");
        assert_eq!((halted.rollback, halted.denied.len()), (None, 0));
    }
}
