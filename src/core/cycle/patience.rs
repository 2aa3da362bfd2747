//! What is still starting has not failed: no time limit runs while systemd or a container engine waits
//! for something, and nothing begins that would interrupt it.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{time::Mono, workloads::health::Awaited};

/// What was awaited at the last look, and for how long something has been.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Patience {
    /// What systemd or an engine still waited for.
    #[serde(default)]
    pub awaited: Vec<Awaited>,
    /// Something was awaited at each look from then on.
    #[serde(default)]
    since: Option<Mono>,
    /// For so long something was awaited before that.
    #[serde(default)]
    before: Duration,
}

impl Patience {
    /// Takes what a look at `now` has found.
    pub fn look(&mut self, awaited: Vec<Awaited>, now: Mono) {
        match self.since {
            Some(since) if awaited.is_empty() => {
                self.before += now.since(since);
                self.since = None;
            }
            None if !awaited.is_empty() => self.since = Some(now),
            Some(_) | None => {}
        }
        self.awaited = awaited;
    }

    /// How much of a time limit that began at `start` is used up.
    #[must_use]
    pub fn used(&self, start: Mono, now: Mono) -> Duration {
        let awaited = self.before + self.since.map_or(Duration::ZERO, |since| now.since(since));
        now.since(start).saturating_sub(awaited)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_limit_runs_only_while_nothing_is_awaited() {
        let something = || vec![Awaited { text: "x".to_owned(), since: None, missed: true }];
        let mut patience = Patience::default();
        let used = |patience: &Patience, at| patience.used(Mono(1_000), Mono(at)).as_millis();
        assert_eq!(used(&patience, 5_000), 4_000);
        patience.look(something(), Mono(5_000));
        patience.look(something(), Mono(50_000));
        assert_eq!(used(&patience, 60_000), 4_000);
        patience.look(Vec::new(), Mono(60_000));
        assert_eq!(used(&patience, 61_000), 5_000);
        patience.look(something(), Mono(61_000));
        patience.look(Vec::new(), Mono(71_000));
        assert_eq!(used(&patience, 72_000), 6_000);
    }
}
