//! The queueing protocol of the lock: decides from a snapshot of a node's groups what the waiting
//! node does next.
//!
//! A node may be in several groups. Its tickets are written in one transaction, so they share one
//! create revision, and it acquires the slots of all its groups in one transaction or none of them.
//! Queues are ordered by create revision, so the oldest waiter overall is at the head of all its
//! queues. Therefore some node can always proceed, and no node holds only part of its slots.

use std::collections::BTreeMap;

use super::semaphore::{
    GroupSemaphore, GroupViews, LockGroupView, LockQueueTicket, LockSlotHolder, SemaphoreRefusal,
};

/// A queue ticket together with its etcd metadata.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct StoredTicket {
    pub ticket: LockQueueTicket,
    /// The revision that created the ticket. It determines the order of the queue.
    pub create_revision: i64,
    /// The revision of the ticket's last modification.
    pub mod_revision: i64,
    /// Id of the etcd lease that the ticket is attached to; 0 for none.
    pub lease: i64,
}

/// A waiting node's snapshot of one lock group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct WaiterGroupSnapshot {
    pub slots: GroupSemaphore,
    /// The revision of the semaphore's last modification; 0 if it has never been written.
    pub revision: i64,
    /// The group is in its settle time after an unlock.
    pub settling: bool,
    /// A timed halt had not expired when the store last reported on it. This may be out of date, so
    /// the transaction that acquires a slot also checks the halt's own key.
    pub timed_halt_active: bool,
    /// The fencing token: the revision at which this node acquired its slot; 0 if there is none.
    pub token: i64,
    /// This node's ticket in the group's queue.
    pub own_ticket: Option<StoredTicket>,
    /// The ticket directly ahead of this node's in the queue.
    pub ticket_ahead: Option<StoredTicket>,
}

/// A waiting node's snapshot of all its lock groups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct LockQueueSnapshot {
    /// The store's revision when the snapshot was read. Watch events that are applied later do not
    /// advance it, because the events of one revision may arrive one by one, ordered only per key.
    pub revision: i64,
    pub groups: BTreeMap<String, WaiterGroupSnapshot>,
}

/// A key in the lock store that a waiting node watches, because a change to it may let the node
/// proceed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum LockWatchTarget {
    /// The semaphore of the named group.
    Slots(String),
    /// The settle timer of the named group.
    Settle(String),
    /// The halt timer of the named group.
    Halt(String),
    /// A queue ticket, identified by group name and node id.
    Ticket(String, String),
}

/// The next action of a node that waits for the lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LockWaiterAction {
    /// The node holds a slot in every group; the value is the revision at which it acquired them.
    Held(i64),
    /// Another machine uses this node's id.
    Refused(SemaphoreRefusal),
    /// The node holds slots in only some of its groups, because an administrator removed one or the
    /// groups changed. It must release them first: holding slots while waiting could block other
    /// nodes forever.
    ReleasePartial,
    /// The node's tickets were not created in one transaction, so it must remove them and queue
    /// again.
    Requeue,
    /// The node has no ticket and must join the queues.
    JoinQueue,
    /// The node's tickets are attached to the lease of an earlier run, and must move to the current
    /// lease.
    AdoptTickets,
    /// It is the node's turn in every group. Holds the semaphores to write, with the node added as
    /// a holder.
    TryAcquire(BTreeMap<String, GroupSemaphore>),
    /// The node must wait until one of these keys changes.
    Wait(Vec<LockWatchTarget>),
}

/// The claim, lease and admission settings of a node that waits for the lock.
#[derive(Clone, Copy, Debug)]
pub struct LockWaiterParams<'a> {
    pub claim: &'a LockSlotHolder,
    /// The etcd lease that the node's tickets should be attached to, if it has one yet.
    pub lease: Option<i64>,
    /// How many overdue holders do not count against the slot limit; see [`GroupSemaphore::admit`].
    pub quarantine: u32,
}

impl WaiterGroupSnapshot {
    /// Returns the group's semaphore without expired halts.
    #[must_use]
    pub fn semaphore_without_expired_halts(&self) -> GroupSemaphore {
        self.slots.without_expired_halts(self.timed_halt_active)
    }
}

impl LockQueueSnapshot {
    /// Decides what the waiting node does next.
    #[must_use]
    pub fn next_action(&self, waiting: LockWaiterParams<'_>) -> LockWaiterAction {
        let claim = waiting.claim;
        let snapshots = || self.groups.values();
        let held = snapshots().filter(|g| g.slots.is_held_by(&claim.node, &claim.nonce)).count();
        if held == self.groups.len() {
            let since = |g: &WaiterGroupSnapshot| if g.token > 0 { g.token } else { g.revision };
            return LockWaiterAction::Held(snapshots().map(since).max().unwrap_or_default());
        }
        if let Some(refusal) = snapshots().find_map(|group| group.find_duplicate_node(claim)) {
            return LockWaiterAction::Refused(refusal);
        }
        if held > 0 {
            return LockWaiterAction::ReleasePartial;
        }
        let own: Vec<&StoredTicket> =
            snapshots().filter_map(|group| group.own_ticket.as_ref()).collect();
        let Some(first) = own.first() else { return LockWaiterAction::JoinQueue };
        if own.len() < self.groups.len()
            || own.iter().any(|place| place.create_revision != first.create_revision)
        {
            return LockWaiterAction::Requeue;
        }
        if own.iter().any(|place| Some(place.lease) != waiting.lease) {
            return LockWaiterAction::AdoptTickets;
        }
        self.acquire_or_wait(waiting)
    }

    /// Decides, for a node with a ticket in every queue, whether to try to acquire the slots or to
    /// wait.
    fn acquire_or_wait(&self, waiting: LockWaiterParams<'_>) -> LockWaiterAction {
        let before_us = |(name, group): (&String, &WaiterGroupSnapshot)| {
            Some(LockWatchTarget::Ticket(
                name.clone(),
                group.ticket_ahead.as_ref()?.ticket.node.clone(),
            ))
        };
        let ahead: Vec<LockWatchTarget> = self.groups.iter().filter_map(before_us).collect();
        if !ahead.is_empty() {
            return LockWaiterAction::Wait(ahead);
        }
        let mut next = BTreeMap::new();
        let mut blocked = Vec::new();
        for (name, group) in &self.groups {
            match group.semaphore_without_expired_halts().admit(waiting.claim, waiting.quarantine) {
                Ok(slots) if !group.settling => {
                    next.insert(name.clone(), slots);
                }
                Ok(_) | Err(_) => {
                    blocked.extend([
                        LockWatchTarget::Slots(name.clone()),
                        LockWatchTarget::Settle(name.clone()),
                    ]);
                    // A halt that begins later also changes the semaphore, which is already
                    // watched.
                    blocked.extend(
                        group.timed_halt_active.then(|| LockWatchTarget::Halt(name.clone())),
                    );
                }
            }
        }
        if blocked.is_empty() {
            LockWaiterAction::TryAcquire(next)
        } else {
            LockWaiterAction::Wait(blocked)
        }
    }

    /// Returns the groups as the waiting node sees them. Each queue contains only the node's own
    /// ticket and the one directly ahead, because a waiter reads no others.
    #[must_use]
    pub fn group_views(&self) -> GroupViews {
        let view = |group: &WaiterGroupSnapshot| {
            let tickets = group.ticket_ahead.iter().chain(&group.own_ticket);
            LockGroupView {
                slots: group.semaphore_without_expired_halts(),
                queue: tickets.map(|place| place.ticket.clone()).collect(),
                settling: group.settling,
            }
        };
        self.groups.iter().map(|(name, group)| (name.clone(), view(group))).collect()
    }
}

impl WaiterGroupSnapshot {
    /// Returns a refusal if another machine holds or waits for a slot under this node's id.
    fn find_duplicate_node(&self, claim: &LockSlotHolder) -> Option<SemaphoreRefusal> {
        if let Err(refusal @ SemaphoreRefusal::DuplicateNode { .. }) = self.slots.admit(claim, 0) {
            return Some(refusal);
        }
        let foreign = |place: &&StoredTicket| place.ticket.nonce != claim.nonce;
        self.own_ticket.as_ref().filter(foreign).map(|place| SemaphoreRefusal::DuplicateNode {
            node: place.ticket.node.clone(),
            name: place.ticket.name.clone(),
        })
    }
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;

    use super::*;
    use crate::lock::semaphore::{GroupHalt, testing};

    const OWN_LEASE_ID: i64 = 7;

    fn sample_lock_claim(node: &str) -> LockSlotHolder {
        testing::sample_lock_holder(node)
    }

    fn own_queue_ticket(create: i64) -> StoredTicket {
        sample_stored_ticket("me", create)
    }

    fn sample_stored_ticket(node: &str, create: i64) -> StoredTicket {
        StoredTicket {
            ticket: LockQueueTicket::from_claim(&sample_lock_claim(node)),
            create_revision: create,
            mod_revision: create,
            lease: OWN_LEASE_ID,
        }
    }

    fn group_snapshot_at_queue_head(slots: GroupSemaphore) -> WaiterGroupSnapshot {
        WaiterGroupSnapshot {
            slots,
            revision: 9,
            own_ticket: Some(own_queue_ticket(5)),
            ..WaiterGroupSnapshot::default()
        }
    }

    fn sample_queue_snapshot<const N: usize>(
        groups: [(&str, WaiterGroupSnapshot); N],
    ) -> LockQueueSnapshot {
        let groups = groups.into_iter().map(|(name, group)| (name.to_owned(), group));
        LockQueueSnapshot { revision: 10, groups: groups.collect() }
    }

    fn next_waiter_action_for<const N: usize>(
        groups: [(&str, WaiterGroupSnapshot); N],
    ) -> LockWaiterAction {
        let me = sample_lock_claim("me");
        sample_queue_snapshot(groups).next_action(LockWaiterParams {
            claim: &me,
            lease: Some(OWN_LEASE_ID),
            quarantine: 0,
        })
    }

    fn full_semaphore() -> GroupSemaphore {
        GroupSemaphore::default().admit(&sample_lock_claim("other"), 0).unwrap()
    }

    fn wait_action_for_group(group: &str) -> LockWaiterAction {
        LockWaiterAction::Wait(vec![
            LockWatchTarget::Slots(group.into()),
            LockWatchTarget::Settle(group.into()),
        ])
    }

    fn sample_halt(expires: Option<Timestamp>) -> GroupHalt {
        let (reason, by) = ("x".into(), "y".into());
        GroupHalt { reason, by, since: Timestamp::UNIX_EPOCH, release: None, expires, node: None }
    }

    #[test]
    fn queue_head_acquires_only_with_a_free_slot_and_no_settling_or_halt() {
        let free = group_snapshot_at_queue_head(GroupSemaphore::default());
        assert!(matches!(
            next_waiter_action_for([("g", free.clone())]),
            LockWaiterAction::TryAcquire(_)
        ));
        assert_eq!(
            next_waiter_action_for([("g", WaiterGroupSnapshot { settling: true, ..free })]),
            wait_action_for_group("g")
        );
        assert_eq!(
            next_waiter_action_for([("g", group_snapshot_at_queue_head(full_semaphore()))]),
            wait_action_for_group("g")
        );
        assert_eq!(
            next_waiter_action_for([(
                "g",
                group_snapshot_at_queue_head(
                    GroupSemaphore::default().with_halt(sample_halt(None))
                )
            )]),
            wait_action_for_group("g")
        );
    }

    #[test]
    fn acquiring_removes_an_expired_halt_from_the_semaphore() {
        let timed = group_snapshot_at_queue_head(
            GroupSemaphore::default().with_halt(sample_halt(Some(Timestamp::UNIX_EPOCH))),
        );
        let lasting = WaiterGroupSnapshot { timed_halt_active: true, ..timed.clone() };
        let LockWaiterAction::Wait(on) = next_waiter_action_for([("g", lasting)]) else {
            panic!("does not wait")
        };
        assert!(
            on.contains(&LockWatchTarget::Halt("g".into())),
            "expiry does not change the semaphore, so the halt must be watched"
        );
        let LockWaiterAction::TryAcquire(next) = next_waiter_action_for([("g", timed)]) else {
            panic!("does not try")
        };
        assert_eq!(next["g"].halt, None);
    }

    #[test]
    fn node_behind_others_watches_only_the_tickets_ahead() {
        let second = WaiterGroupSnapshot {
            ticket_ahead: Some(sample_stored_ticket("a", 4)),
            ..group_snapshot_at_queue_head(full_semaphore())
        };
        let waits = LockWaiterAction::Wait(vec![LockWatchTarget::Ticket("g".into(), "a".into())]);
        assert_eq!(next_waiter_action_for([("g", second.clone())]), waits);
        assert_eq!(
            next_waiter_action_for([
                ("f", group_snapshot_at_queue_head(full_semaphore())),
                ("g", second)
            ]),
            waits
        );
    }

    #[test]
    fn slots_of_all_groups_are_acquired_atomically() {
        let free = || group_snapshot_at_queue_head(GroupSemaphore::default());
        let LockWaiterAction::TryAcquire(next) =
            next_waiter_action_for([("f", free()), ("g", free())])
        else {
            panic!("does not try")
        };
        assert!(next.values().all(|slots| slots.is_held_by("me", "nonce-me")) && next.len() == 2);
        assert_eq!(
            next_waiter_action_for([
                ("f", free()),
                ("g", group_snapshot_at_queue_head(full_semaphore()))
            ]),
            wait_action_for_group("g")
        );
    }

    #[test]
    fn holding_slots_in_all_groups_always_ends_the_wait() {
        let held = group_snapshot_at_queue_head(
            GroupSemaphore::default().admit(&sample_lock_claim("me"), 0).unwrap(),
        );
        let gone =
            WaiterGroupSnapshot { token: 8, own_ticket: None, settling: true, ..held.clone() };
        assert_eq!(next_waiter_action_for([("g", gone)]), LockWaiterAction::Held(8));
        assert_eq!(
            next_waiter_action_for([("g", held)]),
            LockWaiterAction::Held(9),
            "without a token, the semaphore's revision is used"
        );
    }

    #[test]
    fn partially_held_slots_are_released_first() {
        let held = group_snapshot_at_queue_head(
            GroupSemaphore::default().admit(&sample_lock_claim("me"), 0).unwrap(),
        );
        assert_eq!(
            next_waiter_action_for([
                ("f", held),
                ("g", group_snapshot_at_queue_head(GroupSemaphore::default()))
            ]),
            LockWaiterAction::ReleasePartial
        );
    }

    #[test]
    fn a_foreign_nonce_in_slot_or_queue_is_refused_but_an_admins_lock_is_waited_for() {
        let foreign = LockSlotHolder { nonce: "other".into(), ..sample_lock_claim("me") };
        let held =
            group_snapshot_at_queue_head(GroupSemaphore::default().admit(&foreign, 0).unwrap());
        let refused = |step| {
            matches!(step, LockWaiterAction::Refused(SemaphoreRefusal::DuplicateNode { .. }))
        };
        assert!(refused(next_waiter_action_for([
            ("f", group_snapshot_at_queue_head(GroupSemaphore::default())),
            ("g", held)
        ])));
        let mut queued = group_snapshot_at_queue_head(GroupSemaphore::default());
        queued.own_ticket.as_mut().unwrap().ticket.nonce = "other".into();
        assert!(refused(next_waiter_action_for([("g", queued)])));
        let by_hand = LockSlotHolder { nonce: String::new(), ..sample_lock_claim("me") };
        let locked =
            group_snapshot_at_queue_head(GroupSemaphore::default().admit(&by_hand, 0).unwrap());
        assert_eq!(next_waiter_action_for([("g", locked)]), wait_action_for_group("g"));
    }

    #[test]
    fn tickets_of_all_groups_are_created_requeued_and_adopted_together() {
        let without = || WaiterGroupSnapshot {
            own_ticket: None,
            ..group_snapshot_at_queue_head(GroupSemaphore::default())
        };
        assert_eq!(
            next_waiter_action_for([("f", without()), ("g", without())]),
            LockWaiterAction::JoinQueue
        );
        assert_eq!(
            next_waiter_action_for([
                ("f", without()),
                ("g", group_snapshot_at_queue_head(GroupSemaphore::default()))
            ]),
            LockWaiterAction::Requeue
        );
        let younger = WaiterGroupSnapshot {
            own_ticket: Some(own_queue_ticket(6)),
            ..group_snapshot_at_queue_head(GroupSemaphore::default())
        };
        assert_eq!(
            next_waiter_action_for([
                ("f", group_snapshot_at_queue_head(GroupSemaphore::default())),
                ("g", younger)
            ]),
            LockWaiterAction::Requeue
        );
        let me = sample_lock_claim("me");
        let new_run = LockWaiterParams { claim: &me, lease: None, quarantine: 0 };
        assert_eq!(
            sample_queue_snapshot([("g", group_snapshot_at_queue_head(GroupSemaphore::default()))])
                .next_action(new_run),
            LockWaiterAction::AdoptTickets
        );
    }

    #[test]
    fn quarantine_lets_the_head_pass_an_overdue_holder() {
        let overdue = group_snapshot_at_queue_head(
            full_semaphore().with_holder_marked_overdue("other", "nonce-other"),
        );
        assert_eq!(next_waiter_action_for([("g", overdue.clone())]), wait_action_for_group("g"));
        let me = sample_lock_claim("me");
        let may = LockWaiterParams { claim: &me, lease: Some(OWN_LEASE_ID), quarantine: 1 };
        assert!(matches!(
            sample_queue_snapshot([("g", overdue)]).next_action(may),
            LockWaiterAction::TryAcquire(_)
        ));
    }
}
