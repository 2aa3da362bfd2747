//! Tells each client when to report next. A small fleet reports every minute, so that a dead machine
//! is soon noticed, and a large one less often, so that the store gets ten records a second.

use std::{
    sync::{Mutex, PoisonError},
    time::Duration,
};

use tokio::time::Instant;

const SHORTEST_INTERVAL: Duration = Duration::from_secs(60);
const LONGEST_INTERVAL: Duration = Duration::from_mins(30);
const TIME_BETWEEN_REPORTS: Duration = Duration::from_millis(100);

/// The time of the latest report that has been scheduled.
#[derive(Debug, Default)]
pub(super) struct ReportSchedule(Mutex<Option<Instant>>);

impl ReportSchedule {
    /// Returns the seconds until the next report of a client that reports `now`.
    pub(super) fn schedule_next(&self, now: Instant) -> u32 {
        let mut latest = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let free = latest.map_or(now, |latest| latest + TIME_BETWEEN_REPORTS);
        let next = *latest.insert(free.clamp(now + SHORTEST_INTERVAL, now + LONGEST_INTERVAL));
        u32::try_from((next - now).as_secs()).unwrap_or(u32::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_interval_grows_with_the_fleet() {
        for (machines, expected) in [(3, 60), (500, 60), (10_000, 1000)] {
            let (schedule, start) = (ReportSchedule::default(), Instant::now());
            let first: Vec<u32> = (0..machines).map(|_| schedule.schedule_next(start)).collect();
            let second = first
                .iter()
                .map(|secs| schedule.schedule_next(start + Duration::from_secs((*secs).into())));
            assert_eq!(second.max(), Some(expected), "{machines}");
        }
    }
}
