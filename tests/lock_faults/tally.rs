//! Collects statistics and failures over all rounds of the fault-injection test.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::Instant;

/// Statistics and failures, shared by all parallel test clusters.
#[derive(Clone)]
pub struct Tally {
    began: Instant,
    sums: Arc<Mutex<Sums>>,
}

#[derive(Default)]
struct Sums {
    rounds: u64,
    admissions: usize,
    lost_tickets: usize,
    revisions: usize,
    events: BTreeMap<&'static str, usize>,
    /// The longest time in any round from the end of the last fault until all agents had finished.
    longest: Duration,
    failures: Vec<String>,
}

/// The statistics of one round that passed.
pub struct Sound {
    pub admissions: usize,
    pub lost_tickets: usize,
    pub revisions: usize,
    /// The time from the end of the last fault until all agents had finished.
    pub afterwards: Duration,
}

impl Default for Tally {
    fn default() -> Self {
        Self { began: Instant::now(), sums: Arc::default() }
    }
}

impl Tally {
    /// Counts one occurrence of a named fault or action.
    pub fn count(&self, event: &'static str) {
        *self.sums.lock().unwrap().events.entry(event).or_default() += 1;
    }

    pub fn sound(&self, round: &Sound) {
        let mut sums = self.sums.lock().unwrap();
        sums.rounds += 1;
        sums.admissions += round.admissions;
        sums.lost_tickets += round.lost_tickets;
        sums.revisions += round.revisions;
        sums.longest = sums.longest.max(round.afterwards);
    }

    pub fn fail(&self, why: String) {
        self.sums.lock().unwrap().failures.push(why);
    }

    pub fn failed(&self) -> bool {
        !self.sums.lock().unwrap().failures.is_empty()
    }

    pub fn failures(&self) -> Vec<String> {
        self.sums.lock().unwrap().failures.clone()
    }

    pub fn rounds(&self) -> u64 {
        self.sums.lock().unwrap().rounds
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sums = self.sums.lock().unwrap();
        let took = self.began.elapsed();
        let rate = f64::from(u32::try_from(sums.rounds).unwrap_or(u32::MAX)) / took.as_secs_f64();
        writeln!(f, "{} rounds passed in {took:.1?}, {rate:.1} per second", sums.rounds)?;
        writeln!(
            f,
            "{} revisions, {} admissions, {} tickets lost to a fault, longest recovery {:.1?}",
            sums.revisions, sums.admissions, sums.lost_tickets, sums.longest
        )?;
        for (event, times) in &sums.events {
            writeln!(f, "{times:>6} {event}")?;
        }
        Ok(())
    }
}
