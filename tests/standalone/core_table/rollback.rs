//! Tests `rebootctl rollback`, the cycle that rolls back a confirmed update.

use std::time::Duration;

use lockkeeper_core::{
    cycle::{
        blocker::{BlockerProbeResult, CycleBlockerKind},
        effect::Effect,
        event::{AdminRequest, EffectOutcome, Event},
        explain::explain_agent_state,
        gate,
        invariants::check_step_invariants,
        policy::{Mode, Policy},
        resume::resume_from_stored_state,
        rollback::RollbackRequest,
        state::{CycleOutcome, Phase, PhaseEffectStatus, State},
        step::{Step, step},
    },
    health::{Evidence, HealthReport},
    time::Now,
};
use support::builders::{
    NOON, boot, completes_running_effect, done, effect_names, idle_state, now, plan, policy,
    rollback_request, staged_state, wall,
};

pub fn noon() -> Now {
    now(NOON, 1000)
}

fn quick_policy() -> Policy {
    Policy { verify_settle: Duration::ZERO, verify_timeout: Duration::ZERO, ..policy("web-1") }
}

/// Handles `event` outside the maintenance window, and asserts the invariants.
pub fn handle_event(state: &State, event: Event) -> Step {
    let (policy, answered) = (quick_policy(), completes_running_effect(state, &event));
    let result = step(state, &policy, noon(), event);
    assert_eq!(check_step_invariants(state, &result, &policy, noon(), answered), Ok(()));
    result
}

pub fn complete_effect(state: &State, outcome: EffectOutcome) -> Step {
    let PhaseEffectStatus::Running { id, .. } = state.task else {
        panic!("no effect is running: {state:?}")
    };
    handle_event(state, done(id, outcome))
}

pub fn probed(blockers: Vec<BlockerProbeResult>) -> EffectOutcome {
    EffectOutcome::Probed { inhibitors: Evidence::No, quorum: Evidence::No, blockers }
}

fn blocker(kind: CycleBlockerKind, reason: &str) -> BlockerProbeResult {
    BlockerProbeResult::new(kind, Evidence::Yes { reasons: vec![reason.to_owned()] })
}

fn rollback_event(now: bool) -> Event {
    Event::RollBack(rollback_request(plan(2).id, now))
}

fn successful_outcomes() -> [EffectOutcome; 12] {
    [
        probed(Vec::new()),
        EffectOutcome::SlotGranted,
        probed(Vec::new()),
        EffectOutcome::Drained,
        EffectOutcome::Recorded,
        EffectOutcome::RolledBack { notes: None },
        EffectOutcome::RebootEvidenceRead(Evidence::No),
        EffectOutcome::Restored(Vec::new()),
        EffectOutcome::Verified(HealthReport::default()),
        EffectOutcome::Confirmed,
        EffectOutcome::Undrained,
        EffectOutcome::Released,
    ]
}

/// Runs the cycle of a requested rollback up to `phase`, on a machine that has staged another
/// update.
pub fn advance_to_phase(phase: &str) -> State {
    let mut outcomes = successful_outcomes().into_iter();
    let mut state = handle_event(&staged_state(noon()), rollback_event(true)).state;
    while state.phase.name() != phase {
        state = complete_effect(&state, outcomes.next().unwrap()).state;
    }
    state
}

pub fn explanation_text(state: &State) -> String {
    let explanation = explain_agent_state(state, &quick_policy(), noon());
    let all = explanation.also.iter().chain([&explanation.verdict]);
    all.map(|verdict| format!("{}: {}", verdict.code, verdict.text)).collect::<Vec<_>>().join("\n")
}

#[test]
fn rollback_runs_a_normal_cycle_without_a_halt_and_is_followed_by_a_check() {
    let mut last = handle_event(&staged_state(noon()), rollback_event(true));
    let mut effects = effect_names(&last);
    for outcome in successful_outcomes() {
        last = complete_effect(&last.state, outcome);
        effects.extend(effect_names(&last));
    }
    effects.extend(effect_names(&handle_event(&last.state, Event::Tick)));
    assert_eq!(
        effects.join(" "),
        "probe acquire-slot preflight drain record undo read-evidence restore verify confirm undrain release check"
    );
    let State { staged, rollback, last, .. } = last.state;
    assert_eq!((staged, rollback, last.unwrap().ended), (None, None, CycleOutcome::RolledBack));
}

#[test]
fn rollback_waits_for_the_window_and_is_refused_if_it_would_expire_first() {
    let waiting = handle_event(&staged_state(noon()), rollback_event(false)).state;
    assert!(explanation_text(&waiting).contains("a rollback was requested and is waiting"));
    assert!(
        handle_event(&waiting, Event::Admin(AdminRequest::Apply))
            .ignored
            .unwrap()
            .contains("a rollback is requested")
    );
    assert_eq!(handle_event(&waiting, Event::Admin(AdminRequest::Cancel)).state.rollback, None);

    let expiring =
        RollbackRequest { until: wall(NOON + 60), ..rollback_request(plan(2).id, false) };
    let refused = handle_event(&idle_state(noon()), Event::RollBack(expiring));
    assert!(refused.ignored.unwrap().contains("add --now"));
    let off = Policy { mode: Mode::Off, ..quick_policy() };
    assert!(
        step(&idle_state(noon()), &off, noon(), rollback_event(true))
            .ignored
            .unwrap()
            .contains("strategy")
    );
}

#[test]
fn refused_rollback_is_reported_and_not_retried() {
    let refusal = || probed(vec![blocker(CycleBlockerKind::Rollback, "web is at 3")]);
    for (phase, outcome, next) in [
        ("probing", refusal(), "steady"),
        ("preflight", refusal(), "releasing"),
        ("undoing", EffectOutcome::RollbackImpossible("web is at 3".to_owned()), "returning"),
    ] {
        let state = complete_effect(&advance_to_phase(phase), outcome).state;
        assert_eq!((state.phase.name(), &state.refused), (next, &None), "{phase}");
        assert!(
            gate::pending_job(&state, &quick_policy()).is_none_or(|job| !job.is_rollback()),
            "{phase}"
        );
        let text = explanation_text(&state);
        assert!(
            text.contains("rollback-refused") && text.contains("web is at 3"),
            "{phase}: {text}"
        );
    }
    let busy = vec![
        blocker(CycleBlockerKind::PackagesAtWork, "apt"),
        blocker(CycleBlockerKind::Rollback, "web is unpacked"),
    ];
    assert!(
        gate::pending_rollback(&complete_effect(&advance_to_phase("probing"), probed(busy)).state)
            .is_some()
    );
}

#[test]
fn failed_rollback_halts_the_group() {
    let unhealthy =
        HealthReport { failing: vec!["web is failed".into()], ..HealthReport::default() };
    let rebooted =
        resume_from_stored_state(advance_to_phase("undoing"), &boot(2), &quick_policy(), noon())
            .state;
    for (state, outcome) in [
        (advance_to_phase("undoing"), EffectOutcome::RollbackFailed("dpkg failed".into())),
        (rebooted, EffectOutcome::RollbackImpossible("apt is busy".to_owned())),
        (advance_to_phase("verifying"), EffectOutcome::Verified(unhealthy)),
    ] {
        let failed = complete_effect(&state, outcome);
        assert!(matches!(failed.effects[..], [(_, Effect::Halt(_))]), "{failed:?}");
        assert!(explanation_text(&failed.state).contains("the rollback failed"));
        let halted = complete_effect(&failed.state, EffectOutcome::Halted).state;
        assert!(matches!(halted.phase, Phase::Failed { halted: true, .. }), "{halted:?}");
        assert_eq!((halted.rollback, halted.denied.len()), (None, 0));
    }
}

#[test]
fn rollback_that_leaves_a_package_unconfigured_is_not_called_an_installation() {
    let mut report = HealthReport::default();
    report.details.unconfigured.extend(["web".to_owned()]);
    let mut state = advance_to_phase("verifying");
    for outcome in [
        EffectOutcome::Verified(report),
        EffectOutcome::Confirmed,
        EffectOutcome::Undrained,
        EffectOutcome::Released,
    ] {
        state = complete_effect(&state, outcome).state;
    }
    let text = gate::request_status(&state, &quick_policy()).unwrap().describe().unwrap();
    assert!(text.starts_with("rolled back, but not finished: web is back"), "{text}");
}
