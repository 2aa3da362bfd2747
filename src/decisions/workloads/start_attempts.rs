//! Tracks attempts to start workloads during a restore. It schedules retries with exponential
//! back-off, and keeps the last error from systemd or the container engine.

use std::collections::BTreeMap;

use lockkeeper_core::time::{MonotonicTime, exponential_backoff_delay};

const MAX_START_ERROR_CHARS: usize = 300;

/// The attempts made so far to start each workload, by workload name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StartAttempts(BTreeMap<String, StartAttempt>);

#[derive(Clone, Debug, PartialEq, Eq)]
struct StartAttempt {
    count: u32,
    last: MonotonicTime,
    error: Option<String>,
}

impl StartAttempts {
    /// Records a start attempt that ended at `now`. `error` is the message from systemd or the
    /// container engine if the attempt failed.
    pub fn record_attempt(&mut self, name: &str, error: Option<&str>, now: MonotonicTime) {
        let count = self.0.get(name).map_or(0, |before| before.count).saturating_add(1);
        let error = error.map(|text| text.chars().take(MAX_START_ERROR_CHARS).collect());
        self.0.insert(name.to_owned(), StartAttempt { count, last: now, error });
    }

    /// Returns whether the back-off delay for the workload `name` has passed.
    #[must_use]
    pub fn is_due(&self, name: &str, now: MonotonicTime) -> bool {
        let Some(StartAttempt { count, last, .. }) = self.0.get(name) else { return true };
        now.since(*last) >= exponential_backoff_delay(*count)
    }

    /// Returns the error message of each workload whose last start attempt failed.
    #[must_use]
    pub fn last_errors(&self) -> BTreeMap<String, String> {
        let last_error =
            |(name, tried): (&String, &StartAttempt)| Some((name.clone(), tried.error.clone()?));
        self.0.iter().filter_map(last_error).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_delay_doubles_up_to_one_minute() {
        let mut tries = StartAttempts::default();
        assert!(tries.is_due("web", MonotonicTime(0)));
        for pause in [1_000, 2_000, 4_000, 8_000, 16_000, 32_000, 60_000, 60_000] {
            tries.record_attempt("web", Some("in use"), MonotonicTime(0));
            assert!(!tries.is_due("web", MonotonicTime(pause - 1)), "{pause}");
            assert!(tries.is_due("web", MonotonicTime(pause)), "{pause}");
        }
        assert!(tries.is_due("db", MonotonicTime(0)));
        assert_eq!(tries.last_errors()["web"], "in use");
        tries.record_attempt("web", None, MonotonicTime(0));
        assert!(tries.last_errors().is_empty());
    }
}
