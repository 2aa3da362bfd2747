//! Tests effects that are issued again, after a failure or at an administrator's request.

use lockkeeper_core::{
    cycle::{
        effect::EffectId,
        event::{Ask, Event, Outcome},
        explain::explain,
        state::{Ended, Phase, SupplyTask, Task},
        step::step,
        verdict::Word,
    },
    workloads::health::Evidence,
};
use support::builders::{
    CHOICE, NIGHT, NOON, done, job, now, plan, policy, quiet, running, wall, words,
};

use super::events::checked;

#[test]
fn retrying_counts_from_the_first_failure() {
    let policy = policy("web-1");
    let releasing = Phase::Releasing { job: job(None), ended: Ended::Done };
    let mut state = running(quiet(now(NIGHT, 0)), releasing);
    for secs in [0_u32, 600, 1200] {
        let at = now(NIGHT + i64::from(secs), u64::from(secs) * 1000);
        state = step(&state, &policy, at, Event::Tick).state;
        let Task::Running { id, .. } = state.task else { panic!("no retry: {state:?}") };
        let failed = done(id, Outcome::Failed("etcd is gone".to_owned()));
        state = step(&state, &policy, at, failed).state;
        let also = explain(&state, &policy, at).also;
        let retrying = also.iter().find(|verdict| verdict.is(Word::Retrying)).unwrap();
        assert_eq!(retrying.since, Some(wall(NIGHT)), "after {secs} s");
    }
}

#[test]
fn a_check_requested_during_a_check_or_staging_runs_afterwards_and_once() {
    let (policy, at, id) = (policy("web-1"), now(NOON, 1000), EffectId(0));
    let staging = SupplyTask::Staging { id, plan: plan(0), choice: CHOICE.to_owned() };
    for (task, outcome) in [
        (SupplyTask::Checking { id }, checked(None, Evidence::No)),
        (SupplyTask::Checking { id }, Outcome::Failed("no answer".to_owned())),
        (staging, Outcome::Staged),
    ] {
        let mut state = quiet(at);
        state.supply.task = task;
        for _ in 0..2 {
            let asked = step(&state, &policy, at, Event::Ask(Ask::Check));
            assert_eq!(asked.effects, []);
            state = asked.state;
        }
        let first = step(&state, &policy, at, done(id, outcome));
        assert_eq!(words(&first), ["check"]);
        let answer = done(first.effects[0].0, checked(None, Evidence::No));
        assert_eq!(step(&first.state, &policy, at, answer).effects, []);
    }
}
