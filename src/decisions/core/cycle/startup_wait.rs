//! Tracks workloads that systemd or a container engine is still starting. They have not failed, so
//! the cycle's timeouts are paused meanwhile, and no reboot or rollback may interrupt them.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{health::StartingWorkload, time::MonotonicTime};

/// The workloads that were still starting at the last health poll, and the total time spent waiting
/// for such workloads.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct WorkloadStartupWait {
    /// The workloads that systemd or a container engine was still starting at the last poll.
    #[serde(default)]
    pub awaited: Vec<StartingWorkload>,
    /// When the current wait began: every poll since then has found a workload still starting.
    #[serde(default)]
    since: Option<MonotonicTime>,
    /// The total length of the earlier waits, which have ended.
    #[serde(default)]
    before: Duration,
}

impl WorkloadStartupWait {
    /// Records the workloads that a health poll at `now` found still starting.
    pub fn record_poll(&mut self, awaited: Vec<StartingWorkload>, now: MonotonicTime) {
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
    pub fn elapsed_excluding_waits(&self, start: MonotonicTime, now: MonotonicTime) -> Duration {
        let awaited = self.before + self.since.map_or(Duration::ZERO, |since| now.since(since));
        now.since(start).saturating_sub(awaited)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeout_is_paused_while_a_workload_is_starting() {
        let one_starting =
            || vec![StartingWorkload { text: "x".to_owned(), since: None, required: true }];
        let mut wait = WorkloadStartupWait::default();
        let used = |wait: &WorkloadStartupWait, at| {
            wait.elapsed_excluding_waits(MonotonicTime(1_000), MonotonicTime(at)).as_millis()
        };
        assert_eq!(used(&wait, 5_000), 4_000);
        wait.record_poll(one_starting(), MonotonicTime(5_000));
        wait.record_poll(one_starting(), MonotonicTime(50_000));
        assert_eq!(used(&wait, 60_000), 4_000);
        wait.record_poll(Vec::new(), MonotonicTime(60_000));
        assert_eq!(used(&wait, 61_000), 5_000);
        wait.record_poll(one_starting(), MonotonicTime(61_000));
        wait.record_poll(Vec::new(), MonotonicTime(71_000));
        assert_eq!(used(&wait, 72_000), 6_000);
    }
}
