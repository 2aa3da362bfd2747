//! Tracks how long machines have not reported, and decides when to forget them or free their lock
//! slots.
//!
//! Clocks are never compared. One agent at a time scans for missing machines, and etcd enforces the
//! interval between two scans. Time during which no agent scans does not count.

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};

use crate::{cycle::state::Phase, lock::semaphore::Holder};

/// The newest schema version of [`MissingMachines`] that this build supports.
pub const SCHEMA: u32 = 1;
/// Interval between scans for missing machines, unless a configured time limit needs more frequent
/// ones.
const EVERY: Duration = Duration::from_secs(15 * 60);
const SOONEST: Duration = Duration::from_secs(5);

/// The configured time limits for machines that have stopped reporting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rules {
    /// A missing machine's record is deleted after this time, unless the machine holds a lock slot.
    pub forget_after: Option<Duration>,
    /// A missing machine's lock slots are released after this time.
    pub free_slots_after: Option<Duration>,
}

impl Rules {
    /// Returns the interval between two scans for missing machines.
    #[must_use]
    pub fn every(&self) -> Duration {
        let shortest = self.forget_after.into_iter().chain(self.free_slots_after).min();
        shortest.map_or(EVERY, |time| (time / 4).clamp(SOONEST, EVERY))
    }
}

/// The machines that were not reporting at the last scan.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Missed {
    schema: u32,
    /// Minimum number of seconds between the last scan and the next one.
    every: u64,
    machines: BTreeMap<String, Silence>,
}

/// How long a machine has not reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Silence {
    /// The etcd revision of the machine's last record. A different revision at the next scan means
    /// that the machine reported in between.
    #[serde(rename = "told")] pub told: i64,
    /// Lower bound on the time without a report, in seconds.
    pub secs: u64,
}

impl Missed {
    /// Returns the state after a scan. `missing` maps each missing machine to the revision of its
    /// last record; the next scan comes no sooner than `interval` later.
    #[must_use]
    pub fn after(&self, missing: BTreeMap<String, i64>, every: Duration) -> Self {
        let silence = |machine: &String, told: i64| {
            let known = self.machines.get(machine).filter(|known| known.told == told);
            Silence { told, secs: known.map_or(0, |known| known.secs.saturating_add(self.every)) }
        };
        let machines = missing.into_iter().map(|(machine, told)| {
            let silence = silence(&machine, told);
            (machine, silence)
        });
        Self { schema: SCHEMA, every: every.as_secs(), machines: machines.collect() }
    }

    /// Returns for how many seconds `machine` has been missing, or 0 if its record's `revision` has
    /// changed since the last scan.
    #[must_use]
    pub fn secs(&self, machine: &str, told: i64) -> u64 {
        self.machines
            .get(machine)
            .filter(|silence| silence.told == told)
            .map_or(0, |silence| silence.secs)
    }

    /// Returns the missing machines, by node id.
    #[must_use]
    pub fn machines(&self) -> &BTreeMap<String, Silence> {
        &self.machines
    }
}

/// The action to take for a machine that has stopped reporting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// Leave the machine's record and lock slots alone for now.
    Keep,
    /// The machine holds a lock slot. Release it only after confirming that the machine is
    /// permanently gone.
    Ask,
    /// Release the machine's lock slots, because the configured time limit has passed.
    Free,
    /// Delete the machine's record.
    Forget,
}

/// Decides what to do about a machine that has not reported for `secs` seconds and holds the lock
/// slots in `held`.
#[must_use]
pub fn fate(rules: &Rules, secs: u64, held: &[&Holder]) -> Fate {
    let is_over = |limit: Option<Duration>| limit.is_some_and(|limit| secs >= limit.as_secs());
    // Only an administrator releases a slot that was taken manually.
    if held.iter().any(|holder| holder.by_hand()) {
        return Fate::Keep;
    }
    let Some(expected) = held.iter().map(|holder| holder.expected_secs).max() else {
        return if is_over(rules.forget_after) { Fate::Forget } else { Fate::Keep };
    };
    // Wait at least as long as the holder itself expected to need the slot.
    if is_over(rules.free_slots_after) && secs >= expected { Fate::Free } else { Fate::Ask }
}

/// Returns whether a machine can leave its fleet in this phase without leaving an update half done.
/// If so, its lock slot can safely be released.
#[must_use]
pub fn may_leave(phase: &Phase) -> bool {
    match phase {
        Phase::Steady
        | Phase::Probing { .. }
        | Phase::Queued { .. }
        | Phase::Leaving
        | Phase::Preflight { .. }
        | Phase::Draining { .. }
        | Phase::Recording { .. }
        | Phase::Returning { .. }
        | Phase::Releasing { .. } => true,
        Phase::Applying { .. }
        | Phase::Running { .. }
        | Phase::Deciding { .. }
        | Phase::Rebooting { .. }
        | Phase::Restoring { .. }
        | Phase::Verifying { .. }
        | Phase::Confirming { .. }
        | Phase::Undoing { .. }
        | Phase::Failed { .. } => false,
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::lock::semaphore::testing;

    const MINUTE: Duration = Duration::from_secs(60);

    fn missing(machines: &[(&str, i64)]) -> BTreeMap<String, i64> {
        machines.iter().map(|(machine, told)| ((*machine).to_owned(), *told)).collect()
    }

    fn holder(nonce: &str) -> Holder {
        Holder {
            name: "web-1".into(),
            nonce: nonce.into(),
            expected_secs: 3600,
            ..testing::holder("a")
        }
    }

    #[test]
    fn silence_is_counted_from_look_to_look_and_ends_with_each_word() {
        let first = Missed::default().after(missing(&[("a", 7), ("b", 8)]), MINUTE);
        let second = first.after(missing(&[("a", 7), ("b", 9)]), 2 * MINUTE);
        let third = second.after(missing(&[("a", 7), ("b", 9)]), MINUTE);
        let secs = |missed: &Missed| -> Vec<u64> {
            missed.machines().values().map(|silence| silence.secs).collect()
        };
        assert_eq!((secs(&first), secs(&second)), (vec![0, 0], vec![60, 0]));
        assert_eq!(secs(&third), [180, 120], "adds the interval that the previous scan set");
        assert_eq!([third.secs("a", 7), third.secs("a", 8), third.secs("c", 7)], [180, 0, 0]);
        let back = third.after(missing(&[("b", 9)]), MINUTE);
        assert_eq!(secs(&back.after(missing(&[("a", 7)]), MINUTE)), [0], "reported in between");
    }

    #[test]
    fn time_alone_frees_no_slot_unless_the_admin_says_so() {
        let rules = Rules { forget_after: Some(MINUTE), free_slots_after: None };
        let year = 365 * 24 * 3600;
        assert_eq!(fate(&rules, year, &[&holder("n")]), Fate::Ask);
        assert_eq!(fate(&rules, 59, &[]), Fate::Keep);
        assert_eq!(fate(&rules, 60, &[]), Fate::Forget);
        let never = Rules { forget_after: None, ..rules };
        assert_eq!(fate(&never, year, &[]), Fate::Keep);

        let rules = Rules { free_slots_after: Some(MINUTE), ..rules };
        assert_eq!(
            fate(&rules, 3599, &[&holder("n")]),
            Fate::Ask,
            "the holder expects to need an hour"
        );
        assert_eq!(fate(&rules, 3600, &[&holder("n")]), Fate::Free);
        assert_eq!(fate(&rules, year, &[&holder("n"), &holder("")]), Fate::Keep, "taken by hand");
    }

    #[test]
    fn who_is_missing_is_looked_for_as_often_as_the_rules_need() {
        let every =
            |forget, free| Rules { forget_after: forget, free_slots_after: free }.every().as_secs();
        assert_eq!(every(None, None), 900);
        assert_eq!(every(Some(30 * 24 * 60 * MINUTE), Some(20 * MINUTE)), 300);
        assert_eq!(every(Some(Duration::from_secs(1)), None), 5);
    }
}
