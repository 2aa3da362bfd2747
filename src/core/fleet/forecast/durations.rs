//! How long each machine will hold its slot.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::fleet::{overview::Fleet, timeline::median};

/// Seconds, where no machine of the group has finished a cycle yet.
const GUESS: u32 = 600;

/// What a duration rests on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Basis {
    /// The machine's own last cycles.
    Own,
    /// The other machines of its group.
    Group,
    /// Nothing.
    Guess,
}

impl Basis {
    /// In words.
    #[must_use]
    pub const fn words(self) -> &'static str {
        match self {
            Self::Own => "as before",
            Self::Group => "like its group",
            Self::Guess => "a guess",
        }
    }
}

/// The durations in a fleet, in seconds.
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

    /// How long `group` settles after `node`.
    pub(super) fn settle(&self, node: &str, group: &str) -> u32 {
        let own = self.fleet.machines.get(node).and_then(|machine| machine.report());
        own.map_or_else(|| self.group_settle(group), |report| report.pace.settle)
    }

    pub(super) fn group_settle(&self, group: &str) -> u32 {
        self.groups.get(group).map_or(0, |(_, settle)| *settle)
    }
}
