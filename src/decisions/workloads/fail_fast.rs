//! Decides when waiting longer for a workload is pointless: the update has changed it, or it is a
//! fact of the baseline, and it has kept failing with the same error.

use std::{collections::BTreeMap, time::Duration};

use lockkeeper_core::time::MonotonicTime;

/// A workload that keeps crashing looks healthy in some polls. After this long without a failure,
/// it counts as recovered.
const WORKLOAD_RECOVERED_AFTER: Duration = Duration::from_secs(15);

/// How long a service may fail with an error of the dynamic loader. Unlike its own errors, which may be
/// about another machine, these do not end by waiting.
pub const LOADER_ERROR_LIMIT: Duration = Duration::from_secs(10);

#[derive(Clone, Debug)]
struct FailureStreak {
    /// The error without its digits, because process ids and times differ in each attempt.
    error: String,
    first: MonotonicTime,
    last: MonotonicTime,
}

/// Tracks how long each workload has been failing with its current error.
#[derive(Clone, Debug, Default)]
pub struct FailureStreaks(BTreeMap<String, FailureStreak>);

impl FailureStreaks {
    /// Records that `name` fails now, and returns how long it has failed in this way. An empty
    /// `error` continues the streak, because a new attempt may not have printed its error yet.
    pub fn record_failure(&mut self, name: &str, error: &str, now: MonotonicTime) -> Duration {
        let error: String = error.chars().filter(|character| !character.is_ascii_digit()).collect();
        let new = FailureStreak { error: error.clone(), first: now, last: now };
        let streak = self.0.entry(name.to_owned()).or_insert_with(|| new.clone());
        if streak.error.is_empty() {
            streak.error.clone_from(&error);
        }
        if now.since(streak.last) > WORKLOAD_RECOVERED_AFTER
            || (!error.is_empty() && error != streak.error)
        {
            *streak = new;
        }
        streak.last = now;
        now.since(streak.first)
    }

    /// Keeps the `time` that a poll has spent waiting for silent machines from counting as a recovery.
    pub fn allow_for(&mut self, time: Duration) {
        for streak in self.0.values_mut() {
            streak.last = streak.last.plus(time);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the length of the streak after failures at the given seconds.
    fn failure_streak_secs(failures: &[(u64, &str)]) -> u64 {
        let mut streaks = FailureStreaks::default();
        let at = |secs| MonotonicTime::default().plus(Duration::from_secs(secs));
        let lengths =
            failures.iter().map(|(secs, error)| streaks.record_failure("a", error, at(*secs)));
        lengths.collect::<Vec<_>>().last().unwrap().as_secs()
    }

    #[test]
    fn a_slow_poll_does_not_end_a_streak() {
        let (mut streaks, poll) = (FailureStreaks::default(), Duration::from_secs(20));
        streaks.record_failure("a", "cut off", MonotonicTime::default());
        streaks.allow_for(poll);
        assert_eq!(
            streaks.record_failure("a", "cut off", MonotonicTime::default().plus(poll)),
            poll
        );
    }

    #[test]
    fn a_streak_lasts_while_the_same_error_returns() {
        assert_eq!(failure_streak_secs(&[(0, "pid 7: bad"), (10, ""), (20, "pid 19: bad")]), 20);
        assert_eq!(
            failure_streak_secs(&[(0, "no database"), (10, "no schema"), (20, "no schema")]),
            10
        );
        assert_eq!(failure_streak_secs(&[(0, ""), (10, "bad"), (20, "bad")]), 20);
        assert_eq!(failure_streak_secs(&[(0, "bad"), (30, "bad")]), 0, "it ran in between");
    }
}
