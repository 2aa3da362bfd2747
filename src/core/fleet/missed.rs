//! Machines that nobody hears any more: for how long, and what follows of it.
//!
//! No clocks are compared. One agent at a time looks who is missing, and etcd measures the time between two
//! looks. Time in which nobody looks does not count.

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};

use crate::{cycle::state::Phase, lock::semaphore::Holder};

/// Newest schema of [`Missed`] known here.
pub const SCHEMA: u32 = 1;
/// Between two looks, unless a rule wants them sooner.
const EVERY: Duration = Duration::from_secs(15 * 60);
/// The shortest time between two looks.
const SOONEST: Duration = Duration::from_secs(5);

/// What the admin has said of machines that are not heard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rules {
    /// Their record is forgotten after this long, if they hold no slot.
    pub forget_after: Option<Duration>,
    /// Their slots are free for others after this long.
    pub free_slots_after: Option<Duration>,
}

impl Rules {
    /// Time between two looks.
    #[must_use]
    pub fn every(&self) -> Duration {
        let shortest = self.forget_after.into_iter().chain(self.free_slots_after).min();
        shortest.map_or(EVERY, |time| (time / 4).clamp(SOONEST, EVERY))
    }
}

/// The machines that were missing at the last look.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Missed {
    schema: u32,
    /// No other look came within so many seconds of it.
    every: u64,
    machines: BTreeMap<String, Silence>,
}

/// How long a machine has said nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Silence {
    /// What it said last, by the store's count of changes. Something else means that it was heard between two
    /// looks.
    pub told: i64,
    /// Seconds, at least.
    pub secs: u64,
}

impl Missed {
    /// After a look that found these machines missing, each with what it `told` last; the next one comes no
    /// sooner than `every`.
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

    /// For how many seconds `machine` has been missing, unless it has `told` something new since.
    #[must_use]
    pub fn secs(&self, machine: &str, told: i64) -> u64 {
        self.machines
            .get(machine)
            .filter(|silence| silence.told == told)
            .map_or(0, |silence| silence.secs)
    }

    /// The machines.
    #[must_use]
    pub fn machines(&self) -> &BTreeMap<String, Silence> {
        &self.machines
    }
}

/// What becomes of a machine that is not heard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// Nothing yet.
    Keep,
    /// It holds a slot. That is given to others only if somebody knows that the machine is gone for good.
    Ask,
    /// Its slots are free for others, by the admin's rule.
    Free,
    /// Its record is forgotten.
    Forget,
}

/// What becomes of a machine that has said nothing for so many seconds, and holds these slots.
#[must_use]
pub fn fate(rules: &Rules, secs: u64, held: &[&Holder]) -> Fate {
    let is_over = |limit: Option<Duration>| limit.is_some_and(|limit| secs >= limit.as_secs());
    // One taken by hand is its admin's to give back.
    if held.iter().any(|holder| holder.by_hand()) {
        return Fate::Keep;
    }
    let Some(expected) = held.iter().map(|holder| holder.expected_secs).max() else {
        return if is_over(rules.forget_after) { Fate::Forget } else { Fate::Keep };
    };
    // It may be late no sooner than it has said itself.
    if is_over(rules.free_slots_after) && secs >= expected { Fate::Free } else { Fate::Ask }
}

/// Whether a machine that leaves its fleet in this phase leaves nothing half done: then its slot, if it has
/// one, is free to give.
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
        assert_eq!(secs(&third), [180, 120], "the time that the look before has taken for itself");
        assert_eq!([third.secs("a", 7), third.secs("a", 8), third.secs("c", 7)], [180, 0, 0]);
        let back = third.after(missing(&[("b", 9)]), MINUTE);
        assert_eq!(secs(&back.after(missing(&[("a", 7)]), MINUTE)), [0], "heard in between");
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
            "it has said that it needs an hour"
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
