//! Forecasts when each machine will be out of service, by simulating the lock's rules on the
//! records that the machines have published.

mod durations;
mod group_simulation;
mod waiters;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BinaryHeap},
};

use jiff::Timestamp;
use lockkeeper_core::text;
use serde::Serialize;

pub use self::durations::CycleEstimateSource;
use self::{
    durations::DurationEstimates,
    group_simulation::{LockGroupSimulation, NEVER_UNIX_SECS},
    waiters::{MachineWithPendingWork, machines_with_pending_work},
};
use super::overview::Fleet;

/// How far the forecast on the page and in a digest looks ahead.
pub const DAY: std::time::Duration = std::time::Duration::from_hours(24);

/// The note on assumptions that accompanies every forecast.
pub(crate) const FORECAST_ASSUMPTIONS: &str = "This forecast is based on what is staged now, each machine's windows, freezes and spread, the groups' slots, \
    queues and settle times, and how long earlier updates took. New updates, blockers and failures will change it. \
    Machines that become ready at the same moment may swap places.";

/// A forecast of the fleet's outages; the output of `rebootctl forecast --json`.
#[derive(Clone, Debug, Serialize)]
pub struct OutageForecast {
    /// When the forecast was made.
    pub at: Timestamp,
    /// The end of the period that `outages` covers.
    pub until: Timestamp,
    /// The expected outages in order of their start; those in progress come first.
    pub outages: Vec<ExpectedOutage>,
    /// Number of further outages that begin after `until`.
    pub later: usize,
    /// When the last machine is expected back in service, including the outages after `until`.
    pub done: Option<Timestamp>,
    /// The machines whose outage cannot be predicted.
    pub unknown: Vec<UnpredictableMachine>,
    /// The note on the forecast's assumptions; always [`FORECAST_ASSUMPTIONS`].
    pub rests_on: &'static str,
}

/// A period in which one machine is expected to be out of service.
#[derive(Clone, Debug, Serialize)]
pub struct ExpectedOutage {
    /// Node id.
    pub node: String,
    /// Host name.
    pub name: String,
    /// The groups in which the machine takes a lock slot.
    pub groups: Vec<String>,
    /// The names of the packages to update, or the reason for the reboot.
    #[serde(rename = "what")]
    pub subject: String,
    /// When the machine takes its lock slot.
    pub from: Timestamp,
    /// When the machine releases its lock slot.
    pub to: Timestamp,
    /// The outage is in progress: the machine already holds its lock slot.
    pub begun: bool,
    /// The source of the duration estimate.
    pub basis: CycleEstimateSource,
}

/// A machine whose outage cannot be predicted.
#[derive(Clone, Debug, Serialize)]
pub struct UnpredictableMachine {
    /// Node id.
    pub node: String,
    /// Host name.
    pub name: String,
    /// Why the machine's outage cannot be predicted.
    pub why: String,
}

impl ExpectedOutage {
    /// Formats the outage's duration and the source of the estimate, such as `7 min (as before)`.
    #[must_use]
    pub fn duration_text(&self) -> String {
        format!("{} ({})", text::format_elapsed(self.from, self.to), self.basis.description())
    }
}

impl OutageForecast {
    /// Summarizes the forecast in one or two sentences.
    #[must_use]
    pub fn summary(&self) -> String {
        let first = match self.outages.len() {
            0 => "No machine".to_owned(),
            count => text::counted(count, "machine"),
        };
        let later = if self.later == 0 {
            String::new()
        } else {
            format!(", and {} after that", self.later)
        };
        let done =
            self.done.map_or_default(|at| format!(" The last should be back at about {at}."));
        format!("{first} should be out of service before {}{later}.{done}", self.until)
    }

    /// Returns one sentence for each reason why outages cannot be predicted, naming the affected
    /// machines.
    #[must_use]
    pub fn unpredictable_reasons(&self) -> Vec<String> {
        let mut reasons = BTreeMap::<&str, Vec<&str>>::new();
        for unknown in &self.unknown {
            reasons.entry(&unknown.why).or_default().push(&unknown.name);
        }
        let sentence = |(why, names)| {
            format!(
                "No forecast for {}: {}",
                text::abbreviated_list(names, 5),
                text::sanitize_and_truncate_line(why, 400)
            )
        };
        reasons.into_iter().map(sentence).collect()
    }
}

/// Computes the forecast from `now` to `until`, for the whole fleet or for the machines of one
/// group.
#[must_use]
pub fn forecast_fleet_outages(
    fleet: &Fleet,
    group: Option<&str>,
    now: Timestamp,
    until: Timestamp,
) -> OutageForecast {
    let mut simulation = FleetSimulation {
        fleet,
        group,
        durations: DurationEstimates::from_fleet(fleet),
        groups: fleet
            .groups
            .iter()
            .map(|(name, view)| (name.as_str(), LockGroupSimulation::new(view)))
            .collect(),
        forecast: OutageForecast {
            at: now,
            until,
            outages: Vec::new(),
            later: 0,
            done: None,
            unknown: Vec::new(),
            rests_on: FORECAST_ASSUMPTIONS,
        },
    };
    simulation.simulate_holders(now.as_second());
    simulation.simulate_queue(&machines_with_pending_work(fleet), now.as_second());
    simulation.forecast.outages.sort_by_key(|outage| (!outage.begun, outage.from));
    simulation.forecast
}

/// The state of the simulation that produces a forecast.
struct FleetSimulation<'a> {
    fleet: &'a Fleet,
    group: Option<&'a str>,
    durations: DurationEstimates<'a>,
    groups: BTreeMap<&'a str, LockGroupSimulation>,
    forecast: OutageForecast,
}

impl<'a> FleetSimulation<'a> {
    /// Simulates the machines that already hold a lock slot, and the groups that are settling.
    fn simulate_holders(&mut self, now: i64) {
        for (group, _) in self.fleet.groups.iter().filter(|(_, view)| view.settling) {
            self.groups.entry(group).or_default().occupy_slot(
                now,
                now,
                self.durations.group_settle_secs(group),
            );
        }
        for (node, (holder, groups)) in self.fleet.holders() {
            let machine = self.fleet.machines.get(node);
            let wanted = machine.and_then(|machine| machine.report()?.pending_work.as_ref());
            let what = wanted.map_or(&holder.reason, |wanted| &wanted.subject);
            let waiter = MachineWithPendingWork {
                node,
                name: &holder.name,
                subject: what,
                groups,
                openings: &[],
                blocker: None,
            };
            let stuck = [
                (holder.overdue, "it is overdue"),
                (holder.is_manual(), "an administrator has locked it"),
                (
                    machine.is_some_and(|machine| machine.record.phase == "failed"),
                    "its update has failed",
                ),
            ];
            if let Some((_, why)) = stuck.into_iter().find(|(is, _)| *is) {
                self.occupy_slots(&waiter, now, NEVER_UNIX_SECS);
                self.add_unpredictable(&waiter, why);
            } else {
                self.admit_waiting_machine(&waiter, holder.since.as_second().min(now), true);
            }
        }
    }

    /// Simulates the waiting machines in first-come, first-served order. A machine whose window
    /// closes while it waits queues again in its next window.
    fn simulate_queue(&mut self, waiters: &[MachineWithPendingWork<'a>], now: i64) {
        let mut ready: BinaryHeap<_> =
            (0..waiters.len()).map(|index| Reverse((now, index))).collect();
        while let Some(Reverse((at, index))) = ready.pop() {
            let waiter = &waiters[index];
            let (None, Some((first, last))) = (&waiter.blocker, waiter.next_opening(at)) else {
                let why = waiter
                    .blocker
                    .as_deref()
                    .unwrap_or("no slot is free in the next windows; add slots or windows");
                self.add_unpredictable(waiter, why);
                continue;
            };
            if at < first {
                ready.push(Reverse((first, index)));
                continue;
            }
            match self.earliest_admission(waiter, at) {
                NEVER_UNIX_SECS => {
                    self.add_unpredictable(waiter, &self.blocked_reason(waiter));
                    // The machine stays at the head of all its queues, and blocks the machines
                    // behind it.
                    self.occupy_slots(waiter, NEVER_UNIX_SECS, NEVER_UNIX_SECS);
                }
                turn if turn > last => ready.push(Reverse((
                    waiter.next_opening(turn).map_or(turn, |(next, _)| next.max(last + 1)),
                    index,
                ))),
                turn => self.admit_waiting_machine(waiter, turn, false),
            }
        }
    }

    /// Returns the earliest time from `at` on at which all of the waiter's groups admit it.
    fn earliest_admission(&self, waiter: &MachineWithPendingWork<'_>, mut at: i64) -> i64 {
        loop {
            let lanes = waiter.groups.iter().filter_map(|group| self.groups.get(group));
            let next = lanes.fold(at, |at, lane| lane.earliest_admission(at));
            if next == at {
                return at;
            }
            at = next;
        }
    }

    fn blocked_reason(&self, waiter: &MachineWithPendingWork<'_>) -> String {
        let halted = |group: &str| {
            self.fleet.groups.get(group).is_some_and(|view| view.slots.halt.is_some())
        };
        match waiter.groups.iter().find(|group| halted(group)) {
            Some(group) => format!("group {group} is halted"),
            None => "a machine that needs an administrator is ahead in the queue".to_owned(),
        }
    }

    fn admit_waiting_machine(
        &mut self,
        waiter: &MachineWithPendingWork<'a>,
        from: i64,
        begun: bool,
    ) {
        let (secs, basis) = self.durations.estimate_cycle_secs(waiter.node, &waiter.groups);
        let to = from.saturating_add(secs.into()).max(self.forecast.at.as_second());
        self.occupy_slots(waiter, from, to);
        if !self.matches_group_filter(waiter) {
            return;
        }
        let [from, to] =
            [from, to].map(|second| Timestamp::from_second(second).unwrap_or(Timestamp::MAX));
        self.forecast.done = self.forecast.done.max(Some(to));
        if from > self.forecast.until {
            self.forecast.later += 1;
            return;
        }
        let [node, name, what] = [waiter.node, waiter.name, waiter.subject].map(str::to_owned);
        let groups = waiter.groups.iter().map(|group| (*group).to_owned()).collect();
        self.forecast.outages.push(ExpectedOutage {
            node,
            name,
            groups,
            subject: what,
            from,
            to,
            begun,
            basis,
        });
    }

    fn occupy_slots(&mut self, waiter: &MachineWithPendingWork<'a>, from: i64, back: i64) {
        for group in &waiter.groups {
            self.groups.entry(group).or_default().occupy_slot(
                from,
                back,
                self.durations.settle_secs(waiter.node, group),
            );
        }
    }

    fn add_unpredictable(&mut self, waiter: &MachineWithPendingWork<'_>, why: &str) {
        if self.matches_group_filter(waiter) {
            let [node, name, why] = [waiter.node, waiter.name, why].map(str::to_owned);
            self.forecast.unknown.push(UnpredictableMachine { node, name, why });
        }
    }

    fn matches_group_filter(&self, waiter: &MachineWithPendingWork<'_>) -> bool {
        self.group.is_none_or(|group| waiter.groups.is_empty() || waiter.groups.contains(&group))
    }
}
