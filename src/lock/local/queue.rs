//! The in-memory queue of claims that wait for a slot in the local lock store.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use lockkeeper_core::lock::semaphore::{Holder, Refusal, Ticket};
use tokio::time::Instant;

/// A handle that keeps a waiter's ticket in the queue. The ticket expires when all its handles are
/// dropped.
pub(super) type Alive = Arc<()>;

/// The waiting claims in arrival order, and the end of each group's settle time.
#[derive(Debug, Default)]
pub(super) struct Queue {
    entries: Vec<Entry>,
    settle_until: BTreeMap<String, Instant>,
}

#[derive(Debug)]
struct Entry {
    ticket: Ticket,
    groups: Vec<String>,
    waiters: Vec<Weak<()>>,
    /// The expiry time of a polling client's ticket, which has no waiter handles.
    until: Option<Instant>,
}

impl Queue {
    /// Queues a ticket for `claim` in `groups` unless it is already queued, and keeps it there
    /// while `waiter` lives. Fails if another installation is queued under the same node id.
    pub(super) fn join(
        &mut self,
        groups: &[String],
        claim: &Holder,
        waiter: &Alive,
    ) -> Result<(), Refusal> {
        self.bury();
        let waiter = Arc::downgrade(waiter);
        match self.entries.iter_mut().find(|e| e.ticket.node == claim.node) {
            Some(entry) if entry.ticket.nonce != claim.nonce => Err(Refusal::DuplicateNode {
                node: claim.node.clone(),
                name: entry.ticket.name.clone(),
            }),
            Some(entry) if entry.groups == groups => {
                if !entry.waiters.iter().any(|w| w.ptr_eq(&waiter)) {
                    entry.waiters.push(waiter);
                }
                Ok(())
            }
            // A claim whose groups have changed goes to the back of the queue.
            Some(_) | None => {
                self.entries.retain(|e| e.ticket.node != claim.node);
                let (ticket, groups) = (Ticket::of(claim), groups.to_vec());
                self.entries.push(Entry { ticket, groups, waiters: vec![waiter], until: None });
                Ok(())
            }
        }
    }

    /// Queues a polling client's `ticket` in `group` unless it is already queued, and sets its
    /// expiry to `until`. Fails if another installation is queued under the same node id.
    pub(super) fn join_until(
        &mut self,
        group: &str,
        ticket: Ticket,
        until: Instant,
    ) -> Result<(), Refusal> {
        self.bury();
        let here = |e: &&mut Entry| {
            e.ticket.node == ticket.node && e.groups.iter().any(|name| name == group)
        };
        match self.entries.iter_mut().find(here) {
            Some(entry) if entry.ticket.nonce != ticket.nonce => {
                Err(Refusal::DuplicateNode { node: ticket.node, name: entry.ticket.name.clone() })
            }
            Some(entry) => {
                entry.until = Some(until);
                Ok(())
            }
            None => {
                let (groups, until) = (vec![group.to_owned()], Some(until));
                self.entries.push(Entry { ticket, groups, waiters: Vec::new(), until });
                Ok(())
            }
        }
    }

    /// Returns the tickets of polling clients in queue order, each with its group.
    pub(super) fn pollers(&mut self) -> Vec<(String, Ticket)> {
        self.bury();
        let polls = |e: &&Entry| e.until.is_some() && e.waiters.is_empty();
        let of = |e: &Entry| Some((e.groups.first()?.clone(), e.ticket.clone()));
        self.entries.iter().filter(polls).filter_map(of).collect()
    }

    /// Removes a claim's ticket from one group, and returns whether it had one.
    pub(super) fn leave_group(&mut self, group: &str, node: &str, nonce: &str) -> bool {
        let before = self.entries.len();
        let own = |e: &Entry| e.ticket.node == node && e.ticket.nonce == nonce;
        self.entries.retain(|e| !own(e) || e.groups != [group]);
        self.entries.len() < before
    }

    /// Removes a claim's tickets from all groups.
    pub(super) fn leave(&mut self, node: &str, nonce: &str) {
        self.entries.retain(|e| e.ticket.node != node || e.ticket.nonce != nonce);
    }

    /// Removes the tickets of `claim` for `groups` after it has been given its slots.
    pub(super) fn admitted(&mut self, groups: &[String], claim: &Holder) {
        self.entries.retain(|e| {
            e.ticket.node != claim.node || e.ticket.nonce != claim.nonce || e.groups != groups
        });
    }

    /// Returns whether `claim` is first in the queues of all `groups`.
    pub(super) fn is_head(&self, groups: &[String], claim: &Holder) -> bool {
        let shares = |e: &&Entry| e.groups.iter().any(|group| groups.contains(group));
        self.entries.iter().find(shares).is_some_and(|e| e.ticket.node == claim.node)
    }

    /// Starts the settle time of `group`: no claim is admitted before `until`.
    pub(super) fn settle(&mut self, group: &str, until: Instant) {
        self.settle_until.insert(group.to_owned(), until);
    }

    /// Returns the remaining settle time of `group`, if any.
    pub(super) fn settling(&self, group: &str) -> Option<Duration> {
        let left = self.settle_until.get(group)?.saturating_duration_since(Instant::now());
        (!left.is_zero()).then_some(left)
    }

    pub(super) fn tickets(&mut self, group: &str) -> Vec<Ticket> {
        self.bury();
        let waits = |e: &&Entry| e.groups.iter().any(|name| name == group);
        self.entries.iter().filter(waits).map(|e| e.ticket.clone()).collect()
    }

    /// Returns the groups that have at least one waiting claim.
    pub(super) fn groups(&self) -> impl Iterator<Item = &String> {
        self.entries.iter().flat_map(|e| &e.groups)
    }

    /// Removes tickets that have no live waiter and no unexpired poll.
    fn bury(&mut self) {
        for entry in &mut self.entries {
            entry.waiters.retain(|w| w.strong_count() > 0);
        }
        let now = Instant::now();
        self.entries.retain(|e| !e.waiters.is_empty() || e.until.is_some_and(|until| now < until));
    }
}

#[cfg(test)]
mod tests {

    use lockkeeper_core::lock::semaphore::testing;

    use super::*;

    fn claim(node: &str, nonce: &str) -> Holder {
        Holder { name: node.into(), nonce: nonce.into(), ..testing::holder(node) }
    }

    fn group() -> Vec<String> {
        vec!["g".to_owned()]
    }

    #[test]
    fn who_is_the_head_is_told_group_by_group() {
        let (mut queue, waiter) = (Queue::default(), Alive::default());
        let groups = |names: &[&str]| names.iter().map(|n| (*n).to_owned()).collect::<Vec<_>>();
        queue.join(&groups(&["a", "b"]), &claim("both", "n"), &waiter).unwrap();
        queue.join(&groups(&["b"]), &claim("b", "n"), &waiter).unwrap();
        queue.join(&groups(&["c"]), &claim("c", "n"), &waiter).unwrap();
        assert!(queue.is_head(&groups(&["a", "b"]), &claim("both", "n")));
        assert!(!queue.is_head(&groups(&["b"]), &claim("b", "n")));
        assert!(queue.is_head(&groups(&["c"]), &claim("c", "n")));
    }

    #[test]
    fn a_ticket_lives_as_long_as_one_of_its_waiters() {
        let (mut queue, first, second) = (Queue::default(), Alive::default(), Alive::default());
        queue.join(&group(), &claim("a", "n"), &first).unwrap();
        queue.join(&group(), &claim("a", "n"), &second).unwrap();
        queue.join(&group(), &claim("b", "n"), &Alive::default()).unwrap();
        drop(first);
        assert_eq!(queue.tickets("g").len(), 1, "b's waiter was dropped, and a still has one");
        assert!(queue.is_head(&group(), &claim("a", "n")));
        drop(second);
        assert!(queue.tickets("g").is_empty());
    }

    #[test]
    fn who_polls_stays_until_its_time_is_over_and_in_one_group_at_a_time() {
        let mut queue = Queue::default();
        let (now, later) = (Instant::now(), Instant::now() + Duration::from_secs(60));
        queue.join_until("g", Ticket::of(&claim("a", "n")), now).unwrap();
        assert!(queue.tickets("g").is_empty(), "the ticket has expired");
        queue.join_until("g", Ticket::of(&claim("a", "n")), later).unwrap();
        queue.join_until("h", Ticket::of(&claim("a", "n")), later).unwrap();
        queue.join_until("g", Ticket::of(&claim("b", "n")), later).unwrap();
        queue.join_until("g", Ticket::of(&claim("a", "n")), later).unwrap();
        assert!(queue.join_until("g", Ticket::of(&claim("a", "m")), later).is_err());
        assert!(queue.is_head(&group(), &claim("a", "n")), "polling again keeps the position");
        assert_eq!(queue.pollers().len(), 3);
        assert!(queue.leave_group("g", "a", "n") && !queue.leave_group("g", "a", "n"));
        assert_eq!((queue.tickets("g").len(), queue.tickets("h").len()), (1, 1));
    }

    #[test]
    fn a_second_installation_under_one_node_id_is_refused() {
        let (mut queue, waiter) = (Queue::default(), Alive::default());
        queue.join(&group(), &claim("a", "n"), &waiter).unwrap();
        assert!(queue.join(&group(), &claim("a", "m"), &Alive::default()).is_err());
        queue.leave("a", "m");
        assert_eq!(
            queue.tickets("g").len(),
            1,
            "the second installation cannot take the ticket away"
        );
    }
}
