//! Tests that a workload that is still starting does not count as failed, and that no timeout,
//! rollback or reboot interrupts it.

use lockkeeper_core::{
    cycle::{
        event::{Event, Outcome},
        explain::explain,
        state::{Cause, Phase, State, Task},
        step::{Step, step},
    },
    workloads::health::{Awaited, Evidence, HealthReport},
};
use support::builders::{
    NIGHT, NOON, boot, done, job, now, plan, policy, running, staged, wall, words,
};

/// One hour in seconds. For comparison, `verify.timeout` is ten minutes in these tests.
const HOUR: u64 = 3600;

fn db(missed: bool) -> Awaited {
    let text = "db.service is activating (start)".to_owned();
    Awaited { text, since: Some(wall(NIGHT)), missed }
}

fn report(failing: &[&str], awaited: Vec<Awaited>) -> Outcome {
    let failing = failing.iter().map(|text| (*text).to_owned()).collect();
    Outcome::Verified(HealthReport { failing, awaited, ..HealthReport::default() })
}

/// Completes the phase's effect with `outcome`, `secs` seconds after the start. A tick first starts
/// the effect if it was postponed.
fn answer(state: &State, secs: u64, outcome: Outcome) -> Step {
    let at = now(NIGHT + i64::try_from(secs).unwrap(), secs * 1000);
    let ordered = step(state, &policy("web-1"), at, Event::Tick).state;
    let Task::Running { id, .. } = ordered.task else { panic!("no effect is running: {ordered:?}") };
    step(&ordered, &policy("web-1"), at, done(id, outcome))
}

fn code(state: &State) -> String {
    explain(state, &policy("web-1"), now(NIGHT, 0)).verdict.code
}

fn verifying() -> State {
    let job = job(Some(plan(0).id));
    running(
        staged(now(NIGHT, 0)),
        Phase::Verifying { job, healthy_since: None, failing: Vec::new() },
    )
}

#[test]
fn the_time_to_be_healthy_runs_only_while_nothing_is_starting() {
    let mut state = verifying();
    for secs in [5, 500, 5 * HOUR, 9 * HOUR] {
        state = answer(&state, secs, report(&["web.service is failed"], vec![db(true)])).state;
        assert_eq!((state.phase.word(), code(&state).as_str()), ("verifying", "still-starting"));
    }
    let said = explain(&state, &policy("web-1"), now(NIGHT, 0)).verdict;
    assert!(said.text.contains("db.service is activating") && said.since == Some(wall(NIGHT)));
    let failing = || report(&["web.service is failed"], Vec::new());
    state = answer(&state, 9 * HOUR + 5, failing()).state;
    state = answer(&state, 9 * HOUR + 590, failing()).state;
    assert_eq!((state.phase.word(), code(&state).as_str()), ("verifying", "not-healthy"));
    assert_eq!(answer(&state, 9 * HOUR + 610, failing()).state.phase.word(), "failed");
}

#[test]
fn a_node_is_healthy_without_what_did_not_run_before_and_not_without_what_did() {
    for (missed, word) in [(true, "verifying"), (false, "confirming")] {
        let first = answer(&verifying(), 5, report(&[], vec![db(missed)])).state;
        let later = answer(&first, HOUR, report(&[], vec![db(missed)])).state;
        assert_eq!(later.phase.word(), word, "required: {missed}");
    }
}

#[test]
fn neither_an_undo_nor_a_reboot_begins_while_something_is_starting() {
    let job = || job(Some(plan(0).id));
    let reason = "web.service is failed".to_owned();
    let (cause, reasons) = (Cause::Health, vec!["kernel".to_owned()]);
    let undoing = Phase::Undoing { job: job(), cause, reason, halted: true, orders: 1 };
    let rebooting = Phase::Rebooting { job: job(), boot: boot(1), reasons, requests: 1 };
    for (phase, effect) in [(undoing, "undo"), (rebooting, "reboot")] {
        let before = running(staged(now(NIGHT, 0)), phase);
        let mut state = answer(&before, 1, Outcome::Awaited(vec![db(false)])).state;
        for secs in [10, 20, 600] {
            assert_eq!(code(&state), "still-starting", "{effect}");
            let next = answer(&state, secs, report(&["x"], vec![db(false)]));
            assert_eq!(words(&next), [""; 0], "{effect}: only another poll must be scheduled");
            state = next.state;
        }
        let next = answer(&state, 700, report(&["x"], Vec::new()));
        assert_eq!(words(&next), [effect]);
        let (Phase::Undoing { orders: tries, .. } | Phase::Rebooting { requests: tries, .. }) =
            next.state.phase
        else {
            panic!("{effect}: {:?}", next.state.phase)
        };
        assert_eq!(tries, 1, "{effect}: a postponed effect must not count as an attempt");
    }
}

#[test]
fn a_reboot_that_has_waited_until_the_window_closed_is_not_made() {
    let mut state = running(staged(now(NIGHT, 0)), Phase::Deciding { job: job(None) });
    let reboot = Evidence::Yes { reasons: vec!["kernel".to_owned()] };
    state = answer(&state, 1, Outcome::EvidenceRead(reboot)).state;
    state = answer(&state, 2, Outcome::Awaited(vec![db(false)])).state;
    let noon = step(&state, &policy("web-1"), now(NOON, 40_000_000), Event::Tick);
    assert_eq!((noon.state.phase.word(), words(&noon)), ("restoring", vec!["restore"]));
}
