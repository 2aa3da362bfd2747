//! What was started again and did not come up: when it is tried once more, and what its engine or systemd said.

use std::{collections::BTreeMap, time::Duration};

use crate::time::Mono;

/// The first pause; each is twice as long as the one before.
const FIRST: Duration = Duration::from_secs(1);
/// No pause is longer.
const LONGEST: Duration = Duration::from_secs(60);
/// So much of an answer is kept.
const LETTERS: usize = 300;

/// What was tried, by the name of each workload.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tries(BTreeMap<String, Try>);

#[derive(Clone, Debug, PartialEq, Eq)]
struct Try {
    count: u32,
    last: Mono,
    said: Option<String>,
}

impl Tries {
    /// Takes a try that ended at `now`; `said`: what the engine or systemd answered, if it was a no.
    pub fn note(&mut self, name: &str, said: Option<&str>, now: Mono) {
        let count = self.0.get(name).map_or(0, |before| before.count).saturating_add(1);
        let said = said.map(|text| text.chars().take(LETTERS).collect());
        self.0.insert(name.to_owned(), Try { count, last: now, said });
    }

    /// Whether it may be tried at `now`.
    #[must_use]
    pub fn is_due(&self, name: &str, now: Mono) -> bool {
        let Some(Try { count, last, .. }) = self.0.get(name) else { return true };
        let pause = FIRST.saturating_mul(1 << count.saturating_sub(1).min(16)).min(LONGEST);
        now.since(*last) >= pause
    }

    /// What was said when it was tried last, by the names of those that were refused.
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
