//! Which machines will be out of service when: the lock's rules, played forward on what machines have published.

mod durations;
mod lane;
mod waiters;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BinaryHeap},
};

use jiff::Timestamp;
use serde::Serialize;

pub use self::durations::Basis;
use self::{
    durations::Durations,
    lane::{Lane, NEVER},
    waiters::{Waiter, waiters},
};
use super::overview::Fleet;
use crate::text;

/// What every forecast says about itself.
pub(crate) const RESTS_ON: &str = "This forecast rests on what is staged now, each machine's windows, freezes and spread, \
    the groups' slots, queues and settle times, and how long earlier updates took. New updates, blockers and \
    failures will change it. Machines that become ready at the same moment may swap places.";

/// A forecast; what `rebootctl forecast --json` prints.
#[derive(Clone, Debug, Serialize)]
pub struct Forecast {
    /// When it was made.
    pub at: Timestamp,
    /// How far `outages` reaches.
    pub until: Timestamp,
    /// In the order in which they begin; those under way come first.
    pub outages: Vec<Outage>,
    /// How many more begin after `until`.
    pub later: usize,
    /// When the last of all these is back.
    pub done: Option<Timestamp>,
    /// The machines for which no time can be given.
    pub unknown: Vec<Unknown>,
    /// [`RESTS_ON`].
    pub rests_on: &'static str,
}

/// One machine's time out of service.
#[derive(Clone, Debug, Serialize)]
pub struct Outage {
    /// Node id.
    pub node: String,
    /// Host name.
    pub name: String,
    /// The groups of which it takes a slot.
    pub groups: Vec<String>,
    /// The packages, or the reason for the reboot.
    pub what: String,
    /// When it takes its slot.
    pub from: Timestamp,
    /// When it gives the slot back.
    pub to: Timestamp,
    /// It holds the slot already.
    pub begun: bool,
    /// What the duration rests on.
    pub basis: Basis,
}

/// A machine for which no time can be given.
#[derive(Clone, Debug, Serialize)]
pub struct Unknown {
    /// Node id.
    pub node: String,
    /// Host name.
    pub name: String,
    /// Why not.
    pub why: String,
}

impl Outage {
    /// `7 min (as before)`.
    #[must_use]
    pub fn length(&self) -> String {
        format!("{} ({})", text::elapsed(self.from, self.to), self.basis.words())
    }
}

impl Forecast {
    /// The whole in a sentence or two.
    #[must_use]
    pub fn summary(&self) -> String {
        let first = match self.outages.len() {
            0 => "No machine".to_owned(),
            count => text::machines(count),
        };
        let later = if self.later == 0 {
            String::new()
        } else {
            format!(", and {} after that", self.later)
        };
        let done = self
            .done
            .map(|at| format!(" The last should be back at about {at}."))
            .unwrap_or_default();
        format!("{first} should be out of service before {}{later}.{done}", self.until)
    }

    /// A sentence for each reason why no time can be given.
    #[must_use]
    pub fn doubts(&self) -> Vec<String> {
        let mut reasons = BTreeMap::<&str, Vec<&str>>::new();
        for unknown in &self.unknown {
            reasons.entry(&unknown.why).or_default().push(&unknown.name);
        }
        let sentence = |(why, names)| {
            format!("Cannot tell for {}: {}", text::some(names, 5), text::line(why, 400))
        };
        reasons.into_iter().map(sentence).collect()
    }
}

/// The forecast for the fleet, or for the machines of one group, from `now` to `until`.
#[must_use]
pub fn forecast(fleet: &Fleet, group: Option<&str>, now: Timestamp, until: Timestamp) -> Forecast {
    let mut play = Play {
        fleet,
        group,
        durations: Durations::of(fleet),
        lanes: fleet.groups.iter().map(|(name, view)| (name.as_str(), Lane::new(view))).collect(),
        found: Forecast {
            at: now,
            until,
            outages: Vec::new(),
            later: 0,
            done: None,
            unknown: Vec::new(),
            rests_on: RESTS_ON,
        },
    };
    play.holders(now.as_second());
    play.queue(&waiters(fleet), now.as_second());
    play.found.outages.sort_by_key(|outage| (!outage.begun, outage.from));
    play.found
}

struct Play<'a> {
    fleet: &'a Fleet,
    group: Option<&'a str>,
    durations: Durations<'a>,
    lanes: BTreeMap<&'a str, Lane>,
    found: Forecast,
}

impl<'a> Play<'a> {
    /// What is under way.
    fn holders(&mut self, now: i64) {
        for (group, _) in self.fleet.groups.iter().filter(|(_, view)| view.settling) {
            self.lanes.entry(group).or_default().take(now, now, self.durations.group_settle(group));
        }
        for (node, (holder, groups)) in self.fleet.holders() {
            let machine = self.fleet.machines.get(node);
            let wanted = machine.and_then(|machine| machine.report()?.wanted.as_ref());
            let what = wanted.map_or(&holder.reason, |wanted| &wanted.what);
            let waiter =
                Waiter { node, name: &holder.name, what, groups, openings: &[], obstacle: None };
            let stuck = [
                (holder.overdue, "it is overdue"),
                (holder.by_hand(), "an admin has taken its slot"),
                (
                    machine.is_some_and(|machine| machine.record.phase == "failed"),
                    "its update has failed",
                ),
            ];
            if let Some((_, why)) = stuck.into_iter().find(|(is, _)| *is) {
                self.take(&waiter, now, NEVER);
                self.cannot_tell(&waiter, why);
            } else {
                self.admit(&waiter, holder.since.as_second().min(now), true);
            }
        }
    }

    /// First come, first served. A machine whose window closes while it waits queues again in its next one.
    fn queue(&mut self, waiters: &[Waiter<'a>], now: i64) {
        let mut ready: BinaryHeap<_> =
            (0..waiters.len()).map(|index| Reverse((now, index))).collect();
        while let Some(Reverse((at, index))) = ready.pop() {
            let waiter = &waiters[index];
            let (None, Some((first, last))) = (&waiter.obstacle, waiter.opening(at)) else {
                let why = waiter
                    .obstacle
                    .as_deref()
                    .unwrap_or("no slot is free in the next windows; add slots or windows");
                self.cannot_tell(waiter, why);
                continue;
            };
            if at < first {
                ready.push(Reverse((first, index)));
                continue;
            }
            match self.turn(waiter, at) {
                NEVER => {
                    self.cannot_tell(waiter, &self.standstill(waiter));
                    // It stays at the head of all its queues.
                    self.take(waiter, NEVER, NEVER);
                }
                turn if turn > last => ready.push(Reverse((
                    waiter.opening(turn).map_or(turn, |(next, _)| next.max(last + 1)),
                    index,
                ))),
                turn => self.admit(waiter, turn, false),
            }
        }
    }

    /// The first moment at which all its groups admit it.
    fn turn(&self, waiter: &Waiter<'_>, mut at: i64) -> i64 {
        loop {
            let lanes = waiter.groups.iter().filter_map(|group| self.lanes.get(group));
            let next = lanes.fold(at, |at, lane| lane.admits(at));
            if next == at {
                return at;
            }
            at = next;
        }
    }

    fn standstill(&self, waiter: &Waiter<'_>) -> String {
        let halted = |group: &str| {
            self.fleet.groups.get(group).is_some_and(|view| view.slots.halt.is_some())
        };
        match waiter.groups.iter().find(|group| halted(group)) {
            Some(group) => format!("group {group} is halted"),
            None => "a machine that needs a person is ahead in line".to_owned(),
        }
    }

    fn admit(&mut self, waiter: &Waiter<'a>, from: i64, begun: bool) {
        let (secs, basis) = self.durations.takes(waiter.node, &waiter.groups);
        let to = from.saturating_add(secs.into()).max(self.found.at.as_second());
        self.take(waiter, from, to);
        if !self.shows(waiter) {
            return;
        }
        let [from, to] =
            [from, to].map(|second| Timestamp::from_second(second).unwrap_or(Timestamp::MAX));
        self.found.done = self.found.done.max(Some(to));
        if from > self.found.until {
            self.found.later += 1;
            return;
        }
        let [node, name, what] = [waiter.node, waiter.name, waiter.what].map(str::to_owned);
        let groups = waiter.groups.iter().map(|group| (*group).to_owned()).collect();
        self.found.outages.push(Outage { node, name, groups, what, from, to, begun, basis });
    }

    fn take(&mut self, waiter: &Waiter<'a>, from: i64, back: i64) {
        for group in &waiter.groups {
            self.lanes.entry(group).or_default().take(
                from,
                back,
                self.durations.settle(waiter.node, group),
            );
        }
    }

    fn cannot_tell(&mut self, waiter: &Waiter<'_>, why: &str) {
        if self.shows(waiter) {
            let [node, name, why] = [waiter.node, waiter.name, why].map(str::to_owned);
            self.found.unknown.push(Unknown { node, name, why });
        }
    }

    fn shows(&self, waiter: &Waiter<'_>) -> bool {
        self.group.is_none_or(|group| waiter.groups.is_empty() || waiter.groups.contains(&group))
    }
}
