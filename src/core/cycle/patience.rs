//! Tracks workloads that systemd or a container engine is still starting. They have not failed, so
//! the cycle's timeouts are paused meanwhile, and no reboot or rollback may interrupt them.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{time::Mono, workloads::health::Awaited};

/// The workloads that were still starting at the last health poll, and the total time spent waiting
/// for such workloads.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Patience {
    /// The workloads that systemd or a container engine was still starting at the last poll.
    #[serde(default)]
    pub awaited: Vec<Awaited>,
    /// When the current wait began: every poll since then has found a workload still starting.
    #[serde(default)]
    since: Option<Mono>,
    /// The total length of the earlier waits, which have ended.
    #[serde(default)]
    before: Duration,
}

impl Patience {
    /// Records the workloads that a health poll at `now` found still starting.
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

    /// Returns the time from `start` to `now`, minus the time spent waiting for workloads to start.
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
