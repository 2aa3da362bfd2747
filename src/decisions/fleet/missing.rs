//! Tracks how long machines have not reported, and decides when to forget them or free their lock
//! slots.
//!
//! Clocks are never compared. One agent at a time scans for missing machines, and etcd enforces the
//! interval between two scans. Time during which no agent scans does not count.

use std::{collections::BTreeMap, time::Duration};

use lockkeeper_core::{cycle::state::Phase, lock::semaphore::LockSlotHolder};
use serde::{Deserialize, Serialize};

/// The newest schema version of [`MissingMachines`] that this build supports.
pub const MISSING_MACHINES_SCHEMA: u32 = 1;
/// Interval between scans for missing machines, unless a configured time limit needs more frequent
/// ones.
const MAX_MISSING_MACHINE_SCAN_INTERVAL: Duration = Duration::from_mins(15);
const MIN_MISSING_MACHINE_SCAN_INTERVAL: Duration = Duration::from_secs(5);

/// The default of `fleet.forget_after`, and the limit of a hub.
pub const DEFAULT_FORGET_AFTER: Duration = Duration::from_hours(30 * 24);

/// Returns whether a silence is in the last quarter before the `limit` of `fleet.forget_after`.
#[must_use]
pub const fn is_about_to_be_forgotten(silent_secs: u64, limit: u64) -> bool {
    limit > 0 && silent_secs >= limit - limit / 4
}

/// The configured time limits for machines that have stopped reporting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MissingMachinePolicy {
    /// A missing machine's record is deleted after this time, unless the machine holds a lock slot.
    pub forget_after: Option<Duration>,
    /// A missing machine's lock slots are released after this time.
    pub free_slots_after: Option<Duration>,
}

impl MissingMachinePolicy {
    /// Returns the interval between two scans for missing machines.
    #[must_use]
    pub fn scan_interval(&self) -> Duration {
        let shortest = self.forget_after.into_iter().chain(self.free_slots_after).min();
        shortest.map_or(MAX_MISSING_MACHINE_SCAN_INTERVAL, |time| {
            (time / 4).clamp(MIN_MISSING_MACHINE_SCAN_INTERVAL, MAX_MISSING_MACHINE_SCAN_INTERVAL)
        })
    }
}

/// The machines that were not reporting at the last scan.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MissingMachines {
    schema: u32,
    /// Minimum number of seconds between the last scan and the next one.
    every: u64,
    machines: BTreeMap<String, MachineSilence>,
}

/// How long a machine has not reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MachineSilence {
    /// The etcd revision of the machine's last record. A different revision at the next scan means
    /// that the machine reported in between.
    #[serde(rename = "told")]
    pub revision: i64,
    /// Lower bound on the time without a report, in seconds.
    pub secs: u64,
}

impl MissingMachines {
    /// Returns the state after a scan. `missing` maps each missing machine to the revision of its
    /// last record; the next scan comes no sooner than `interval` later.
    #[must_use]
    pub fn after_scan(&self, missing: BTreeMap<String, i64>, interval: Duration) -> Self {
        let silence = |machine: &String, revision: i64| {
            let known = self.machines.get(machine).filter(|known| known.revision == revision);
            MachineSilence {
                revision,
                secs: known.map_or(0, |known| known.secs.saturating_add(self.every)),
            }
        };
        let machines = missing.into_iter().map(|(machine, revision)| {
            let silence = silence(&machine, revision);
            (machine, silence)
        });
        Self {
            schema: MISSING_MACHINES_SCHEMA,
            every: interval.as_secs(),
            machines: machines.collect(),
        }
    }

    /// Returns for how many seconds `machine` has been missing, or 0 if its record's `revision` has
    /// changed since the last scan.
    #[must_use]
    pub fn missing_secs(&self, machine: &str, revision: i64) -> u64 {
        self.machines
            .get(machine)
            .filter(|silence| silence.revision == revision)
            .map_or(0, |silence| silence.secs)
    }

    /// Returns the missing machines, by node id.
    #[must_use]
    pub fn machines(&self) -> &BTreeMap<String, MachineSilence> {
        &self.machines
    }
}

/// The action to take for a machine that has stopped reporting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MissingMachineAction {
    /// Leave the machine's record and lock slots alone for now.
    Keep,
    /// The machine holds a lock slot. Release it only after confirming that the machine is
    /// permanently gone.
    CheckIfGone,
    /// Release the machine's lock slots, because the configured time limit has passed.
    ReleaseSlots,
    /// Delete the machine's record.
    Forget,
}

/// Decides what to do about a machine that has not reported for `secs` seconds and holds the lock
/// slots in `held`.
#[must_use]
pub fn decide_missing_machine_action(
    rules: &MissingMachinePolicy,
    secs: u64,
    held: &[&LockSlotHolder],
) -> MissingMachineAction {
    let has_elapsed = |limit: Option<Duration>| limit.is_some_and(|limit| secs >= limit.as_secs());
    // Only an administrator releases a slot that was taken manually.
    if held.iter().any(|holder| holder.is_manual()) {
        return MissingMachineAction::Keep;
    }
    let Some(expected) = held.iter().map(|holder| holder.expected_secs).max() else {
        return if has_elapsed(rules.forget_after) {
            MissingMachineAction::Forget
        } else {
            MissingMachineAction::Keep
        };
    };
    // Wait at least as long as the holder itself expected to need the slot.
    if has_elapsed(rules.free_slots_after) && secs >= expected {
        MissingMachineAction::ReleaseSlots
    } else {
        MissingMachineAction::CheckIfGone
    }
}

/// Returns whether a machine can leave its fleet in this phase without leaving an update half done.
/// If so, its lock slot can safely be released.
#[must_use]
pub fn may_leave_fleet(phase: &Phase) -> bool {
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

    use lockkeeper_core::lock::semaphore::testing;

    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    fn missing_machine_revisions(machines: &[(&str, i64)]) -> BTreeMap<String, i64> {
        machines.iter().map(|(machine, revision)| ((*machine).to_owned(), *revision)).collect()
    }

    fn sample_lock_holder(nonce: &str) -> LockSlotHolder {
        LockSlotHolder {
            name: "web-1".into(),
            nonce: nonce.into(),
            expected_secs: 3600,
            ..testing::sample_lock_holder("a")
        }
    }

    #[test]
    fn missing_time_accumulates_per_scan_and_resets_with_each_report() {
        let first = MissingMachines::default()
            .after_scan(missing_machine_revisions(&[("a", 7), ("b", 8)]), MINUTE);
        let second = first.after_scan(missing_machine_revisions(&[("a", 7), ("b", 9)]), 2 * MINUTE);
        let third = second.after_scan(missing_machine_revisions(&[("a", 7), ("b", 9)]), MINUTE);
        let secs = |missed: &MissingMachines| -> Vec<u64> {
            missed.machines().values().map(|silence| silence.secs).collect()
        };
        assert_eq!((secs(&first), secs(&second)), (vec![0, 0], vec![60, 0]));
        assert_eq!(secs(&third), [180, 120], "adds the interval that the previous scan set");
        assert_eq!(
            [third.missing_secs("a", 7), third.missing_secs("a", 8), third.missing_secs("c", 7)],
            [180, 0, 0]
        );
        let back = third.after_scan(missing_machine_revisions(&[("b", 9)]), MINUTE);
        assert_eq!(
            secs(&back.after_scan(missing_machine_revisions(&[("a", 7)]), MINUTE)),
            [0],
            "reported in between"
        );
    }

    #[test]
    fn slots_are_released_by_timeout_only_if_configured() {
        use MissingMachineAction::{CheckIfGone, Forget, Keep, ReleaseSlots};
        let forgets = MissingMachinePolicy { forget_after: Some(MINUTE), free_slots_after: None };
        let never = MissingMachinePolicy { forget_after: None, ..forgets };
        let frees = MissingMachinePolicy { free_slots_after: Some(MINUTE), ..forgets };
        let (holder, by_hand) = (sample_lock_holder("n"), sample_lock_holder(""));
        let year = 365 * 24 * 3600;
        for (rules, secs, held, expected) in [
            (forgets, year, vec![&holder], CheckIfGone),
            (forgets, 59, vec![], Keep),
            (forgets, 60, vec![], Forget),
            (never, year, vec![], Keep),
            // The holder expects to need an hour.
            (frees, 3599, vec![&holder], CheckIfGone),
            (frees, 3600, vec![&holder], ReleaseSlots),
            (frees, year, vec![&holder, &by_hand], Keep),
        ] {
            let action = decide_missing_machine_action(&rules, secs, &held);
            assert_eq!(action, expected, "{rules:?}, {secs} s, {held:?}");
        }
    }

    #[test]
    fn scan_interval_follows_the_shortest_time_limit() {
        let every = |forget, free| {
            MissingMachinePolicy { forget_after: forget, free_slots_after: free }
                .scan_interval()
                .as_secs()
        };
        assert_eq!(every(None, None), 900);
        assert_eq!(every(Some(30 * 24 * 60 * MINUTE), Some(20 * MINUTE)), 300);
        assert_eq!(every(Some(Duration::from_secs(1)), None), 5);
    }
}
