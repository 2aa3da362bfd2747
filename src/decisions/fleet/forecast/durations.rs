//! Estimates, for the forecast, how long each machine will hold its lock slot.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::{overview::Fleet, timeline::median};

/// The assumed cycle duration if no machine of the group has finished a cycle yet.
const DEFAULT_CYCLE_SECS: u32 = 600;

/// The source of a cycle duration estimate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum CycleEstimateSource {
    /// The estimate comes from the machine's own recent cycles.
    Own,
    /// The estimate comes from the other machines of the same group.
    Group,
    /// No data is available, so a default duration is assumed.
    Guess,
}

impl CycleEstimateSource {
    /// Returns the phrase that is displayed next to an estimated duration.
    #[must_use]
    pub const fn description(self) -> &'static str {
        match self {
            Self::Own => "as before",
            Self::Group => "like its group",
            Self::Guess => "a guess",
        }
    }
}

/// Estimated cycle durations and settle times for a fleet, in seconds.
pub(super) struct DurationEstimates<'a> {
    fleet: &'a Fleet,
    /// The median duration and the longest settle time of each group.
    groups: BTreeMap<&'a str, (Option<u32>, u32)>,
}

impl<'a> DurationEstimates<'a> {
    pub(super) fn from_fleet(fleet: &'a Fleet) -> Self {
        let mut groups = BTreeMap::<&str, (Vec<u32>, u32)>::new();
        for report in fleet.machines.values().filter_map(|machine| machine.report()) {
            for group in &report.groups {
                let (durations, settle) = groups.entry(group).or_default();
                durations.extend(report.timings.median_cycle_secs);
                *settle = report.timings.settle.max(*settle);
            }
        }
        let groups = groups
            .into_iter()
            .map(|(group, (durations, settle))| (group, (median(durations), settle)));
        Self { fleet, groups: groups.collect() }
    }

    pub(super) fn estimate_cycle_secs(
        &self,
        node: &str,
        groups: &[&str],
    ) -> (u32, CycleEstimateSource) {
        let own = self
            .fleet
            .machines
            .get(node)
            .and_then(|machine| machine.report()?.timings.median_cycle_secs);
        let others = groups.iter().find_map(|group| self.groups.get(group)?.0);
        let known = own
            .map(|secs| (secs, CycleEstimateSource::Own))
            .or(others.map(|secs| (secs, CycleEstimateSource::Group)));
        known.unwrap_or((DEFAULT_CYCLE_SECS, CycleEstimateSource::Guess))
    }

    /// Returns the settle time of `group` after `node` has released its slot, in seconds.
    pub(super) fn settle_secs(&self, node: &str, group: &str) -> u32 {
        let own = self.fleet.machines.get(node).and_then(|machine| machine.report());
        own.map_or_else(|| self.group_settle_secs(group), |report| report.timings.settle)
    }

    pub(super) fn group_settle_secs(&self, group: &str) -> u32 {
        self.groups.get(group).map_or(0, |(_, settle)| *settle)
    }
}
