//! Renumbers etcd revisions and lease ids, so that worlds that differ only in these numbers compare
//! equal.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    store::{Group, Transaction},
    world::{WaiterState, World},
};

impl World {
    /// Returns this world with its revisions and lease ids renumbered consecutively, keeping their
    /// order.
    #[must_use]
    pub fn canonical(mut self) -> Self {
        let (mut revisions, mut leases) = (BTreeSet::new(), BTreeSet::new());
        self.visit_revisions_and_leases(
            &mut |revision| {
                revisions.insert(*revision);
            },
            &mut |lease| {
                leases.insert(*lease);
            },
        );
        revisions.remove(&0);
        leases.extend(self.store.leases.iter().copied());
        let ranks: BTreeMap<i64, i64> = revisions.into_iter().zip(1..).collect();
        let lease_ids: BTreeMap<u8, u8> = leases.into_iter().zip(1..).collect();
        self.visit_revisions_and_leases(
            &mut |revision| *revision = ranks.get(revision).copied().unwrap_or(0),
            &mut |lease| *lease = lease_ids[lease],
        );
        self.store.leases = self.store.leases.iter().map(|lease| lease_ids[lease]).collect();
        self.store.revision = i64::try_from(ranks.len()).unwrap();
        self
    }

    /// Calls the visitors on every revision and every lease id in the world.
    fn visit_revisions_and_leases(
        &mut self,
        revision: &mut dyn FnMut(&mut i64),
        lease: &mut dyn FnMut(&mut u8),
    ) {
        let mut group = |group: &mut Group| {
            revision(&mut group.revision);
            for ticket in &mut group.tickets {
                revision(&mut ticket.create_revision);
                revision(&mut ticket.mod_revision);
                lease(&mut ticket.lease);
            }
        };
        self.store.groups.iter_mut().for_each(&mut group);
        for waiter in &mut self.procs {
            if let WaiterState::HasSnapshot(seen) | WaiterState::Watching(seen, _) =
                &mut waiter.state
            {
                seen.iter_mut().for_each(&mut group);
            }
        }
        for waiter in &mut self.procs {
            waiter.lease.iter_mut().for_each(&mut *lease);
        }
        for write in &mut self.delayed_writes {
            match write {
                Transaction::Join { lease: own, .. } => lease(own),
                Transaction::Adopt { lease: own, ticket_revisions: changed, .. } => {
                    lease(own);
                    for (_, rev) in changed {
                        revision(rev);
                    }
                }
                Transaction::Leave { ticket_revisions: changed, .. } => {
                    for (_, rev) in changed {
                        revision(rev);
                    }
                }
                Transaction::Acquire { guards: seen, .. } => seen.iter_mut().for_each(|seen| {
                    revision(&mut seen.semaphore_revision);
                    revision(&mut seen.ticket_create_revision);
                }),
                Transaction::Release { semaphore_revisions: seen, .. } => {
                    for (_, rev) in seen {
                        revision(rev);
                    }
                }
            }
        }
    }
}
