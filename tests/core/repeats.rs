//! Effects that are ordered again: after a failure, or at an administrator's request.

use lockkeeper::core::cycle::{
    event::{Event, Outcome},
    explain::explain,
    state::{Ended, Phase, Task},
    step::step,
    verdict::Word,
};

use crate::support::{NIGHT, done, job, now, policy, quiet, running, wall};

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
