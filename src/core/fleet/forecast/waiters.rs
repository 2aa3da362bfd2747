//! Determines, for the forecast, which machines will request a lock slot and in which order.

use std::collections::BTreeMap;

use crate::{
    fleet::{overview::Fleet, record::ALWAYS},
    lock::semaphore::{MEMBERS_GROUP, MOST_GROUPS},
};

/// A machine with pending work, as the forecast sees it.
pub(super) struct Waiter<'a> {
    pub node: &'a str,
    pub name: &'a str,
    pub what: &'a str,
    pub groups: Vec<&'a str>,
    pub openings: &'a [(i64, i64)],
    /// Why the machine's outage cannot be predicted, if it cannot.
    pub obstacle: Option<String>,
}

impl Waiter<'_> {
    /// Returns the machine's first window opening that has not ended at `at`.
    pub(super) fn opening(&self, at: i64) -> Option<(i64, i64)> {
        self.openings.iter().copied().find(|(first, last)| at.max(*first) <= *last)
    }
}

/// Returns the machines with pending work: queued ones in queue order, then the others by name.
/// Lock holders are left out.
pub(super) fn waiters(fleet: &Fleet) -> Vec<Waiter<'_>> {
    let mut all = BTreeMap::new();
    for (group, view) in &fleet.groups {
        for ticket in &view.queue {
            let (node, name, what) = (ticket.node.as_str(), &ticket.name, &ticket.reason);
            let new = Waiter {
                node,
                name,
                what,
                groups: Vec::new(),
                openings: &[ALWAYS],
                obstacle: None,
            };
            all.entry(node).or_insert(new).groups.push(group);
        }
    }
    for (node, machine) in &fleet.machines {
        let wanted = machine.report().and_then(|report| report.wanted.as_ref());
        let obstacle = match wanted {
            _ if machine.report().is_none() => {
                Some("its agent is too old to publish its plans".to_owned())
            }
            Some(wanted) => {
                (wanted.blocked || machine.silent_secs.is_some()).then(|| machine.sentence())
            }
            None => continue,
        };
        let mut groups: Vec<&str> = machine.groups().iter().map(String::as_str).collect();
        if fleet.members.contains(node) && !groups.contains(&MEMBERS_GROUP) {
            groups.push(MEMBERS_GROUP);
        }
        let new =
            Waiter { node, name: &machine.record.name, what: "", groups, openings: &[], obstacle };
        let waiter = all.entry(node.as_str()).or_insert(new);
        if let Some(wanted) = wanted {
            waiter.what = &wanted.what;
            waiter.openings = &wanted.openings;
        }
    }
    let (places, holders) = (places(fleet), fleet.holders());
    let mut all: Vec<_> =
        all.into_values().filter(|waiter| !holders.contains_key(waiter.node)).collect();
    all.sort_by_cached_key(|waiter| {
        (places.get(waiter.node).copied().unwrap_or(usize::MAX), waiter.name)
    });
    all
}

/// Merges all queues into one order, in which each machine comes after every machine that is ahead
/// of it in any queue.
fn places(fleet: &Fleet) -> BTreeMap<&str, usize> {
    let mut places = BTreeMap::new();
    for _ in 0..MOST_GROUPS * MOST_GROUPS {
        let mut moved = false;
        for view in fleet.groups.values() {
            let mut least = 0;
            for ticket in &view.queue {
                let place = places.entry(ticket.node.as_str()).or_insert(least);
                moved |= *place < least;
                *place = least.max(*place);
                least = *place + 1;
            }
        }
        if !moved {
            break;
        }
    }
    places
}
