//! Filters and sorts machines, in the same way for the web page and for `rebootctl nodes`.

use std::{cmp::Reverse, str::FromStr};

use jiff::Timestamp;

use super::{
    overview::{Fleet, FleetMachine},
    patch_state::PatchState,
};

/// A sort order for machines. Ties are sorted by host name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MachineSortOrder {
    /// Sorts by host name; `web-2` comes before `web-10`.
    #[default]
    Name,
    /// Sorts by verdict code.
    Verdict,
    /// Sorts by lock group.
    Group,
    /// Sorts machines with the most staged security updates first, then by the number of staged
    /// packages.
    Staged,
    /// Sorts machines with the oldest successful update check first.
    Checked,
    /// Sorts machines with the oldest pending work first.
    Waiting,
}

impl MachineSortOrder {
    /// Each sort order with the name by which users select it.
    pub const ALL: [(&str, Self); 6] = [
        ("name", Self::Name),
        ("verdict", Self::Verdict),
        ("group", Self::Group),
        ("staged", Self::Staged),
        ("checked", Self::Checked),
        ("waiting", Self::Waiting),
    ];
}

/// The error for a name that is not a [`MachineSortOrder`].
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("sort by one of: {}", MachineSortOrder::ALL.map(|(name, _)| name).join(", "))]
pub struct UnknownSortOrder;

impl FromStr for MachineSortOrder {
    type Err = UnknownSortOrder;

    fn from_str(word: &str) -> Result<Self, UnknownSortOrder> {
        let found = Self::ALL.into_iter().find_map(|(name, sort)| (name == word).then_some(sort));
        found.ok_or(UnknownSortOrder)
    }
}

/// A filter and sort order for the list of machines. An empty filter field matches all machines.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MachineSelection {
    /// Matches machines with this verdict code.
    pub verdict: String,
    /// Matches machines in this lock group.
    pub group: String,
    /// Matches machines whose host name contains this text, ignoring case.
    pub name: String,
    /// Matches machines whose running kernel's release contains this text.
    pub kernel: String,
    /// Matches machines that run this release of their channel, or whose distribution's name
    /// contains this text, ignoring case.
    pub release: String,
    /// Matches machines that have this state at this time.
    pub state: Option<(PatchState, Timestamp)>,
    pub sort: MachineSortOrder,
}

impl MachineSelection {
    /// Returns the matching machines with their node ids, sorted.
    #[must_use]
    pub fn select_machines<'a>(&self, fleet: &'a Fleet) -> Vec<(&'a String, &'a FleetMachine)> {
        let part = self.name.to_lowercase();
        let release = self.release.to_lowercase();
        let matches = |machine: &FleetMachine| {
            let versions = machine.report().map(|report| &report.versions);
            // An old agent does not publish its groups, so it may be in the requested one.
            (self.verdict.is_empty() || machine.verdict() == self.verdict)
                && (self.group.is_empty()
                    || machine.report().is_none()
                    || machine.groups().contains(&self.group))
                && self.state.is_none_or(|(state, now)| machine.patch_states(now).contains(&state))
                && (part.is_empty() || machine.record.name.to_lowercase().contains(&part))
                && (self.kernel.is_empty()
                    || versions.is_some_and(|runs| runs.kernel.contains(&self.kernel)))
                && (release.is_empty()
                    || versions.is_some_and(|runs| {
                        runs.release.as_ref() == Some(&self.release)
                            || runs.system.to_lowercase().contains(&release)
                    }))
        };
        let mut found: Vec<_> =
            fleet.machines.iter().filter(|(_, machine)| matches(machine)).collect();
        found.sort_by_cached_key(|&(_, machine)| natural_sort_key(&machine.record.name));
        match self.sort {
            MachineSortOrder::Name => {}
            MachineSortOrder::Verdict => found.sort_by_key(|&(_, machine)| machine.verdict()),
            MachineSortOrder::Group => found.sort_by_key(|&(_, machine)| machine.groups()),
            MachineSortOrder::Staged => found.sort_by_key(|(_, machine)| {
                Reverse(machine.report().map(|report| (report.staged.security, report.staged.all)))
            }),
            MachineSortOrder::Checked => found
                .sort_by_key(|(_, machine)| machine.report().and_then(|report| report.last_check)),
            MachineSortOrder::Waiting => found.sort_by_key(|(_, machine)| {
                let wanted = machine.report().and_then(|report| report.pending_work.as_ref());
                wanted.map_or(Timestamp::MAX, |wanted| wanted.since)
            }),
        }
        found
    }
}

/// Returns a sort key that compares the first number in a name by its value.
fn natural_sort_key(name: &str) -> (&str, usize, &str) {
    let (stem, rest) = name.split_at(name.find(|c: char| c.is_ascii_digit()).unwrap_or(name.len()));
    (stem, rest.bytes().take_while(u8::is_ascii_digit).count(), rest)
}
