//! The queueing protocol of the lock: decides from a snapshot of a node's groups what the waiting
//! node does next.
//!
//! A node may be in several groups. Its tickets are written in one transaction, so they share one
//! create revision, and it acquires the slots of all its groups in one transaction or none of them.
//! Queues are ordered by create revision, so the oldest waiter overall is at the head of all its
//! queues. Therefore some node can always proceed, and no node holds only part of its slots.

use std::collections::BTreeMap;

use super::semaphore::{Holder, Refusal, Slots, SlotsView, Ticket, Views};

/// A queue ticket together with its etcd metadata.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Place {
    pub ticket: Ticket,
    /// The revision that created the ticket. It determines the order of the queue.
    pub create: i64,
    /// The revision of the ticket's last modification.
    pub changed: i64,
    /// Id of the etcd lease that the ticket is attached to; 0 for none.
    pub lease: i64,
}

/// A waiting node's snapshot of one lock group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct GroupLook {
    pub slots: Slots,
    /// The revision of the semaphore's last modification; 0 if it has never been written.
    pub revision: i64,
    /// The group is in its settle time after an unlock.
    pub settling: bool,
    /// A timed halt had not expired when the store last reported on it. This may be out of date, so
    /// the transaction that acquires a slot also checks the halt's own key.
    pub halt_lasts: bool,
    /// The fencing token: the revision at which this node acquired its slot; 0 if there is none.
    pub token: i64,
    /// This node's ticket in the group's queue.
    pub own: Option<Place>,
    /// The ticket directly ahead of this node's in the queue.
    pub ahead: Option<Place>,
}

/// A waiting node's snapshot of all its lock groups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Look {
    /// The store's revision when the snapshot was read. Watch events that are applied later do not
    /// advance it, because the events of one revision may arrive one by one, ordered only per key.
    pub revision: i64,
    pub groups: BTreeMap<String, GroupLook>,
}

/// A key in the lock store that a waiting node watches, because a change to it may let the node
/// proceed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Awaited {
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
pub enum Step {
    /// The node holds a slot in every group; the value is the revision at which it acquired them.
    Held(i64),
    /// Another machine uses this node's id.
    Refused(Refusal),
    /// The node holds slots in only some of its groups, because an administrator removed one or the
    /// groups changed. It must release them first: holding slots while waiting could block other
    /// nodes forever.
    GiveBack,
    /// The node's tickets were not created in one transaction, so it must remove them and queue
    /// again.
    Requeue,
    /// The node has no ticket and must join the queues.
    Join,
    /// The node's tickets are attached to the lease of an earlier run, and must move to the current
    /// lease.
    Adopt,
    /// It is the node's turn in every group. Holds the semaphores to write, with the node added as
    /// a holder.
    Try(BTreeMap<String, Slots>),
    /// The node must wait until one of these keys changes.
    Wait(Vec<Awaited>),
}

/// The claim, lease and admission settings of a node that waits for the lock.
#[derive(Clone, Copy, Debug)]
pub struct Waiting<'a> {
    pub claim: &'a Holder,
    /// The etcd lease that the node's tickets should be attached to, if it has one yet.
    pub lease: Option<i64>,
    /// How many overdue holders do not count against the slot limit; see [`GroupSemaphore::admit`].
    pub quarantine: u32,
}

impl GroupLook {
    /// Returns the group's semaphore without expired halts.
    #[must_use]
    pub fn effective(&self) -> Slots {
        self.slots.effective(self.halt_lasts)
    }
}

impl Look {
    /// Decides what the waiting node does next.
    #[must_use]
    pub fn step(&self, waiting: Waiting<'_>) -> Step {
        let claim = waiting.claim;
        let looks = || self.groups.values();
        let held = looks().filter(|g| g.slots.held_by(&claim.node, &claim.nonce)).count();
        if held == self.groups.len() {
            let since = |g: &GroupLook| if g.token > 0 { g.token } else { g.revision };
            return Step::Held(looks().map(since).max().unwrap_or_default());
        }
        if let Some(refusal) = looks().find_map(|group| group.duplicate(claim)) {
            return Step::Refused(refusal);
        }
        if held > 0 {
            return Step::GiveBack;
        }
        let own: Vec<&Place> = looks().filter_map(|group| group.own.as_ref()).collect();
        let Some(first) = own.first() else { return Step::Join };
        if own.len() < self.groups.len() || own.iter().any(|place| place.create != first.create) {
            return Step::Requeue;
        }
        if own.iter().any(|place| Some(place.lease) != waiting.lease) {
            return Step::Adopt;
        }
        self.turn(waiting)
    }

    /// Decides, for a node with a ticket in every queue, whether to try to acquire the slots or to
    /// wait.
    fn turn(&self, waiting: Waiting<'_>) -> Step {
        let before_us = |(name, group): (&String, &GroupLook)| {
            Some(Awaited::Ticket(name.clone(), group.ahead.as_ref()?.ticket.node.clone()))
        };
        let ahead: Vec<Awaited> = self.groups.iter().filter_map(before_us).collect();
        if !ahead.is_empty() {
            return Step::Wait(ahead);
        }
        let mut next = BTreeMap::new();
        let mut blocked = Vec::new();
        for (name, group) in &self.groups {
            match group.effective().admit(waiting.claim, waiting.quarantine) {
                Ok(slots) if !group.settling => {
                    next.insert(name.clone(), slots);
                }
                Ok(_) | Err(_) => {
                    blocked.extend([Awaited::Slots(name.clone()), Awaited::Settle(name.clone())]);
                    // A halt that begins later also changes the semaphore, which is already
                    // watched.
                    blocked.extend(group.halt_lasts.then(|| Awaited::Halt(name.clone())));
                }
            }
        }
        if blocked.is_empty() { Step::Try(next) } else { Step::Wait(blocked) }
    }

    /// Returns the groups as the waiting node sees them. Each queue contains only the node's own
    /// ticket and the one directly ahead, because a waiter reads no others.
    #[must_use]
    pub fn views(&self) -> Views {
        let view = |group: &GroupLook| {
            let places = group.ahead.iter().chain(&group.own);
            SlotsView {
                slots: group.effective(),
                queue: places.map(|place| place.ticket.clone()).collect(),
                settling: group.settling,
            }
        };
        self.groups.iter().map(|(name, group)| (name.clone(), view(group))).collect()
    }
}

impl GroupLook {
    /// Returns a refusal if another machine holds or waits for a slot under this node's id.
    fn duplicate(&self, claim: &Holder) -> Option<Refusal> {
        if let Err(refusal @ Refusal::DuplicateNode { .. }) = self.slots.admit(claim, 0) {
            return Some(refusal);
        }
        let foreign = |place: &&Place| place.ticket.nonce != claim.nonce;
        self.own.as_ref().filter(foreign).map(|place| Refusal::DuplicateNode {
            node: place.ticket.node.clone(),
            name: place.ticket.name.clone(),
        })
    }
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;

    use super::*;
    use crate::lock::semaphore::{Halt, testing};

    const LEASE: i64 = 7;

    fn claim(node: &str) -> Holder {
        testing::holder(node)
    }

    fn place(create: i64) -> Place {
        place_of("me", create)
    }

    fn place_of(node: &str, create: i64) -> Place {
        Place { ticket: Ticket::of(&claim(node)), create, changed: create, lease: LEASE }
    }

    fn head(slots: Slots) -> GroupLook {
        GroupLook { slots, revision: 9, own: Some(place(5)), ..GroupLook::default() }
    }

    fn with<const N: usize>(groups: [(&str, GroupLook); N]) -> Look {
        let groups = groups.into_iter().map(|(name, group)| (name.to_owned(), group));
        Look { revision: 10, groups: groups.collect() }
    }

    fn step<const N: usize>(groups: [(&str, GroupLook); N]) -> Step {
        let me = claim("me");
        with(groups).step(Waiting { claim: &me, lease: Some(LEASE), quarantine: 0 })
    }

    fn full() -> Slots {
        Slots::default().admit(&claim("other"), 0).unwrap()
    }

    fn waits_for(group: &str) -> Step {
        Step::Wait(vec![Awaited::Slots(group.into()), Awaited::Settle(group.into())])
    }

    fn halt(expires: Option<Timestamp>) -> Halt {
        let (reason, by) = ("x".into(), "y".into());
        Halt { reason, by, since: Timestamp::UNIX_EPOCH, release: None, expires }
    }

    #[test]
    fn the_head_tries_only_when_a_slot_is_free_and_nothing_settles_or_is_halted() {
        let free = head(Slots::default());
        assert!(matches!(step([("g", free.clone())]), Step::Try(_)));
        assert_eq!(step([("g", GroupLook { settling: true, ..free })]), waits_for("g"));
        assert_eq!(step([("g", head(full()))]), waits_for("g"));
        assert_eq!(step([("g", head(Slots::default().halted(halt(None))))]), waits_for("g"));
    }

    #[test]
    fn a_halt_whose_time_is_over_is_gone_from_the_value_that_admits() {
        let timed = head(Slots::default().halted(halt(Some(Timestamp::UNIX_EPOCH))));
        let lasting = GroupLook { halt_lasts: true, ..timed.clone() };
        let Step::Wait(on) = step([("g", lasting)]) else { panic!("does not wait") };
        assert!(on.contains(&Awaited::Halt("g".into())), "expiry does not change the semaphore, so the halt must be watched");
        let Step::Try(next) = step([("g", timed)]) else { panic!("does not try") };
        assert_eq!(next["g"].halt, None);
    }

    #[test]
    fn who_is_not_the_head_everywhere_waits_for_the_tickets_before_and_for_nothing_else() {
        let second = GroupLook { ahead: Some(place_of("a", 4)), ..head(full()) };
        let waits = Step::Wait(vec![Awaited::Ticket("g".into(), "a".into())]);
        assert_eq!(step([("g", second.clone())]), waits);
        assert_eq!(step([("f", head(full())), ("g", second)]), waits);
    }

    #[test]
    fn a_slot_of_every_group_is_taken_at_once_or_none() {
        let free = || head(Slots::default());
        let Step::Try(next) = step([("f", free()), ("g", free())]) else { panic!("does not try") };
        assert!(next.values().all(|slots| slots.held_by("me", "nonce-me")) && next.len() == 2);
        assert_eq!(step([("f", free()), ("g", head(full()))]), waits_for("g"));
    }

    #[test]
    fn slots_of_every_group_end_the_wait_whatever_else_is_true() {
        let held = head(Slots::default().admit(&claim("me"), 0).unwrap());
        let gone = GroupLook { token: 8, own: None, settling: true, ..held.clone() };
        assert_eq!(step([("g", gone)]), Step::Held(8));
        assert_eq!(step([("g", held)]), Step::Held(9), "without a token, the semaphore's revision is used");
    }

    #[test]
    fn slots_of_some_groups_only_are_given_back_first() {
        let held = head(Slots::default().admit(&claim("me"), 0).unwrap());
        assert_eq!(step([("f", held), ("g", head(Slots::default()))]), Step::GiveBack);
    }

    #[test]
    fn a_foreign_nonce_in_slot_or_queue_is_refused_but_an_admins_lock_is_waited_for() {
        let foreign = Holder { nonce: "other".into(), ..claim("me") };
        let held = head(Slots::default().admit(&foreign, 0).unwrap());
        let refused = |step| matches!(step, Step::Refused(Refusal::DuplicateNode { .. }));
        assert!(refused(step([("f", head(Slots::default())), ("g", held)])));
        let mut queued = head(Slots::default());
        queued.own.as_mut().unwrap().ticket.nonce = "other".into();
        assert!(refused(step([("g", queued)])));
        let by_hand = Holder { nonce: String::new(), ..claim("me") };
        let locked = head(Slots::default().admit(&by_hand, 0).unwrap());
        assert_eq!(step([("g", locked)]), waits_for("g"));
    }

    #[test]
    fn tickets_are_made_together_kept_together_and_adopted_together() {
        let without = || GroupLook { own: None, ..head(Slots::default()) };
        assert_eq!(step([("f", without()), ("g", without())]), Step::Join);
        assert_eq!(step([("f", without()), ("g", head(Slots::default()))]), Step::Requeue);
        let younger = GroupLook { own: Some(place(6)), ..head(Slots::default()) };
        assert_eq!(step([("f", head(Slots::default())), ("g", younger)]), Step::Requeue);
        let me = claim("me");
        let new_run = Waiting { claim: &me, lease: None, quarantine: 0 };
        assert_eq!(with([("g", head(Slots::default()))]).step(new_run), Step::Adopt);
    }

    #[test]
    fn quarantine_lets_the_head_pass_an_overdue_holder() {
        let overdue = head(full().with_overdue("other", "nonce-other"));
        assert_eq!(step([("g", overdue.clone())]), waits_for("g"));
        let me = claim("me");
        let may = Waiting { claim: &me, lease: Some(LEASE), quarantine: 1 };
        assert!(matches!(with([("g", overdue)]).step(may), Step::Try(_)));
    }
}
