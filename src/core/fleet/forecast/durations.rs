//! Estimates, for the forecast, how long each machine will hold its lock slot.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::fleet::{overview::Fleet, timeline::median};

/// The assumed cycle duration if no machine of the group has finished a cycle yet.
const GUESS: u32 = 600;

/// The source of a cycle duration estimate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Basis {
    /// The estimate comes from the machine's own recent cycles.
    Own,
    /// The estimate comes from the other machines of the same group.
    Group,
    /// No data is available, so a default duration is assumed.
    Guess,
}

impl Basis {
    /// Returns the phrase that is displayed next to an estimated duration.
    #[must_use]
    pub const fn words(self) -> &'static str {
        match self {
            Self::Own => "as before",
            Self::Group => "like its group",
            Self::Guess => "a guess",
        }
    }
}

/// Estimated cycle durations and settle times for a fleet, in seconds.
pub(super) struct Durations<'a> {
    fleet: &'a Fleet,
    /// The median duration and the longest settle time of each group.
    groups: BTreeMap<&'a str, (Option<u32>, u32)>,
}

impl<'a> Durations<'a> {
    pub(super) fn of(fleet: &'a Fleet) -> Self {
        let mut groups = BTreeMap::<&str, (Vec<u32>, u32)>::new();
        for report in fleet.machines.values().filter_map(|machine| machine.report()) {
            for group in &report.groups {
                let (took, settle) = groups.entry(group).or_default();
                took.extend(report.pace.took);
                *settle = report.pace.settle.max(*settle);
            }
        }
        let groups =
            groups.into_iter().map(|(group, (took, settle))| (group, (median(took), settle)));
        Self { fleet, groups: groups.collect() }
    }

    pub(super) fn takes(&self, node: &str, groups: &[&str]) -> (u32, Basis) {
        let own = self.fleet.machines.get(node).and_then(|machine| machine.report()?.pace.took);
        let others = groups.iter().find_map(|group| self.groups.get(group)?.0);
        let known = own.map(|secs| (secs, Basis::Own)).or(others.map(|secs| (secs, Basis::Group)));
        known.unwrap_or((GUESS, Basis::Guess))
    }

    /// Returns the settle time of `group` after `node` has released its slot, in seconds.
    pub(super) fn settle(&self, node: &str, group: &str) -> u32 {
        let own = self.fleet.machines.get(node).and_then(|machine| machine.report());
        own.map_or_else(|| self.group_settle(group), |report| report.pace.settle)
    }

    pub(super) fn group_settle(&self, group: &str) -> u32 {
        self.groups.get(group).map_or(0, |(_, settle)| *settle)
    }
}
