//! Evaluates all machines' reports on the quarantine: whether they obey it, and which entries
//! have ended.

use std::collections::BTreeSet;

use jiff::Timestamp;
use lockkeeper_core::{
    packages::version::NamedVersion,
    quarantine::{QuarantineEntry, status::QuarantineStatus},
};

use super::overview::{Fleet, FleetMachine};

impl FleetMachine {
    /// Returns the package of `entry` that something else than lockkeeper has installed here.
    pub(crate) fn bypassing_package(&self, entry: &QuarantineEntry) -> Option<&NamedVersion> {
        self.quarantine_status()?.bypassed.get(&entry.id)
    }

    pub(crate) fn quarantine_status(&self) -> Option<&QuarantineStatus> {
        self.report()?.quarantine.as_ref()
    }

    pub(super) fn has_failed_with(&self, entry: &QuarantineEntry) -> bool {
        self.recovery().is_some_and(|recovery| recovery.entry.as_ref() == Some(&entry.id))
    }

    /// Returns whether the machine keeps an update back because of `entry`.
    pub(super) fn waits_for(&self, entry: &QuarantineEntry) -> bool {
        self.quarantine_status().is_some_and(|status| status.waiting.contains(&entry.id))
    }
}

impl Fleet {
    /// Returns the machines that take their slots from this lock store.
    fn machines_in_lock(&self) -> impl Iterator<Item = &FleetMachine> {
        self.machines.values().filter(|machine| !machine.record.takes_no_slot())
    }

    /// Returns the names of the machines that would install a quarantined version: those with an
    /// older agent or behind an older hub, and clients of the lock that publish no record.
    #[must_use]
    pub fn machines_ignoring_quarantine(&self) -> BTreeSet<String> {
        let old = self.machines_in_lock().filter(|machine| machine.quarantine_status().is_none());
        let clients = self.groups.values().flat_map(|view| {
            let holders = view.slots.holders.iter().filter(|holder| !holder.is_manual());
            let waiters = view.queue.iter().map(|ticket| (&ticket.node, &ticket.name));
            holders.map(|holder| (&holder.node, &holder.name)).chain(waiters)
        });
        let unknown = clients.filter(|(node, _)| !self.machines.contains_key(*node));
        old.map(|machine| &machine.record.name)
            .chain(unknown.map(|(_, name)| name))
            .cloned()
            .collect()
    }

    /// Returns the ids of the entries whose versions no machine could still install. If the machine that has failed
    /// is gone, its pool may have been scaled to zero, and its successors would install them.
    #[must_use]
    pub fn ended_quarantine_entries(&self, now: Timestamp) -> Vec<&str> {
        let has_ended = |entry: &&QuarantineEntry| {
            let has_passed = |machine: &FleetMachine| {
                machine.quarantine_status().is_some_and(|status| status.passed.contains(&entry.id))
            };
            let has_left = entry.node.as_ref().is_some_and(|id| !self.machines.contains_key(id));
            self.machines_in_lock().next().is_some()
                && self.machines_in_lock().all(has_passed)
                && (!has_left || entry.is_old(now))
        };
        self.quarantine.entries.iter().filter(has_ended).map(|entry| entry.id.as_str()).collect()
    }
}
