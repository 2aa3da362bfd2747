//! Tests effects that are issued again, after a failure or at an administrator's request.

use lockkeeper_core::{
    cycle::{
        effect::EffectId,
        event::{AdminRequest, EffectOutcome, Event},
        explain::explain_agent_state,
        state::{CycleOutcome, Phase, PhaseEffectStatus, PreparationTask},
        step::step,
        verdict::VerdictCode,
    },
    health::Evidence,
};
use support::builders::{
    NIGHT, NOON, SELECTION_RULES_ID, done, effect_names, idle_state, job, now, plan, policy, wall,
    with_running_effect,
};

use super::events::checked;

#[test]
fn retrying_verdict_dates_from_the_first_failure() {
    let policy = policy("web-1");
    let releasing = Phase::Releasing { job: job(None), ended: CycleOutcome::Done };
    let mut state = with_running_effect(idle_state(now(NIGHT, 0)), releasing);
    for secs in [0_u32, 600, 1200] {
        let at = now(NIGHT + i64::from(secs), u64::from(secs) * 1000);
        state = step(&state, &policy, at, Event::Tick).state;
        let PhaseEffectStatus::Running { id, .. } = state.task else {
            panic!("no retry: {state:?}")
        };
        let failed = done(id, EffectOutcome::Failed("etcd is gone".to_owned()));
        state = step(&state, &policy, at, failed).state;
        let also = explain_agent_state(&state, &policy, at).also;
        let retrying = also.iter().find(|verdict| verdict.has_code(VerdictCode::Retrying)).unwrap();
        assert_eq!(retrying.since, Some(wall(NIGHT)), "after {secs} s");
    }
}

#[test]
fn check_requested_during_a_check_or_staging_runs_once_afterwards() {
    let (policy, at, id) = (policy("web-1"), now(NOON, 1000), EffectId(0));
    let staging =
        PreparationTask::Staging { id, plan: plan(0), choice: SELECTION_RULES_ID.to_owned() };
    for (task, outcome) in [
        (PreparationTask::Checking { id }, checked(None, Evidence::No)),
        (PreparationTask::Checking { id }, EffectOutcome::Failed("no answer".to_owned())),
        (staging, EffectOutcome::Staged),
    ] {
        let mut state = idle_state(at);
        state.preparation.task = task;
        for _ in 0..2 {
            let asked = step(&state, &policy, at, Event::Admin(AdminRequest::Check));
            assert_eq!(asked.effects, []);
            state = asked.state;
        }
        let first = step(&state, &policy, at, done(id, outcome));
        assert_eq!(effect_names(&first), ["check"]);
        let event = done(first.effects[0].0, checked(None, Evidence::No));
        assert_eq!(step(&first.state, &policy, at, event).effects, []);
    }
}
