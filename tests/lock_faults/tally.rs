//! Collects statistics and failures over all rounds of the fault-injection test.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::Instant;

/// Statistics and failures, shared by all parallel test clusters.
#[derive(Clone)]
pub struct RunStats {
    began: Instant,
    totals: Arc<Mutex<Totals>>,
}

#[derive(Default)]
struct Totals {
    rounds: u64,
    admissions: usize,
    lost_tickets: usize,
    revisions: usize,
    events: BTreeMap<&'static str, usize>,
    /// The longest time in any round from the end of the last fault until all agents had finished.
    longest_recovery: Duration,
    failures: Vec<String>,
}

/// The statistics of one round that passed.
pub struct RoundStats {
    pub admissions: usize,
    pub lost_tickets: usize,
    pub revisions: usize,
    /// The time from the end of the last fault until all agents had finished.
    pub recovery_time: Duration,
}

impl Default for RunStats {
    fn default() -> Self {
        Self { began: Instant::now(), totals: Arc::default() }
    }
}

impl RunStats {
    /// Counts one occurrence of a named fault or action.
    pub fn count(&self, event: &'static str) {
        *self.totals.lock().unwrap().events.entry(event).or_default() += 1;
    }

    pub fn record_passed_round(&self, round: &RoundStats) {
        let mut sums = self.totals.lock().unwrap();
        sums.rounds += 1;
        sums.admissions += round.admissions;
        sums.lost_tickets += round.lost_tickets;
        sums.revisions += round.revisions;
        sums.longest_recovery = sums.longest_recovery.max(round.recovery_time);
    }

    pub fn record_failure(&self, why: String) {
        self.totals.lock().unwrap().failures.push(why);
    }

    pub fn has_failures(&self) -> bool {
        !self.totals.lock().unwrap().failures.is_empty()
    }

    pub fn failures(&self) -> Vec<String> {
        self.totals.lock().unwrap().failures.clone()
    }

    pub fn rounds(&self) -> u64 {
        self.totals.lock().unwrap().rounds
    }
}

impl fmt::Display for RunStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sums = self.totals.lock().unwrap();
        let took = self.began.elapsed();
        let rate = f64::from(u32::try_from(sums.rounds).unwrap_or(u32::MAX)) / took.as_secs_f64();
        writeln!(f, "{} rounds passed in {took:.1?}, {rate:.1} per second", sums.rounds)?;
        writeln!(
            f,
            "{} revisions, {} admissions, {} tickets lost to a fault, longest recovery {:.1?}",
            sums.revisions, sums.admissions, sums.lost_tickets, sums.longest_recovery
        )?;
        for (event, times) in &sums.events {
            writeln!(f, "{times:>6} {event}")?;
        }
        Ok(())
    }
}
