//! Tracks attempts to start workloads during a restore. It schedules retries with exponential
//! back-off, and keeps the last error from systemd or the container engine.

use std::{collections::BTreeMap, time::Duration};

use crate::time::Mono;

/// The delay before the first retry. It doubles with each further attempt.
const FIRST: Duration = Duration::from_secs(1);
const LONGEST: Duration = Duration::from_secs(60);
const LETTERS: usize = 300;

/// The attempts made so far to start each workload, by workload name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tries(BTreeMap<String, Try>);

#[derive(Clone, Debug, PartialEq, Eq)]
struct Try {
    count: u32,
    last: Mono,
    said: Option<String>,
}

impl Tries {
    /// Records a start attempt that ended at `now`. `error` is the message from systemd or the
    /// container engine if the attempt failed.
    pub fn note(&mut self, name: &str, said: Option<&str>, now: Mono) {
        let count = self.0.get(name).map_or(0, |before| before.count).saturating_add(1);
        let said = said.map(|text| text.chars().take(LETTERS).collect());
        self.0.insert(name.to_owned(), Try { count, last: now, said });
    }

    /// Returns whether the back-off delay for the workload `name` has passed.
    #[must_use]
    pub fn is_due(&self, name: &str, now: Mono) -> bool {
        let Some(Try { count, last, .. }) = self.0.get(name) else { return true };
        let pause = FIRST.saturating_mul(1 << count.saturating_sub(1).min(16)).min(LONGEST);
        now.since(*last) >= pause
    }

    /// Returns the error message of each workload whose last start attempt failed.
    #[must_use]
    pub fn said(&self) -> BTreeMap<String, String> {
        let said = |(name, tried): (&String, &Try)| Some((name.clone(), tried.said.clone()?));
        self.0.iter().filter_map(said).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_pause_is_twice_as_long_as_the_last_up_to_a_minute() {
        let mut tries = Tries::default();
        assert!(tries.is_due("web", Mono(0)));
        for pause in [1_000, 2_000, 4_000, 8_000, 16_000, 32_000, 60_000, 60_000] {
            tries.note("web", Some("in use"), Mono(0));
            assert!(!tries.is_due("web", Mono(pause - 1)), "{pause}");
            assert!(tries.is_due("web", Mono(pause)), "{pause}");
        }
        assert!(tries.is_due("db", Mono(0)));
        assert_eq!(tries.said()["web"], "in use");
        tries.note("web", None, Mono(0));
        assert!(tries.said().is_empty());
    }
}
