//! Checks the lock's invariants on a recorded etcd trace, revision by revision.

use std::collections::{BTreeMap, BTreeSet};

use super::fleet::{Group, LockSnapshot, QueuedTicket, RevisionWrites};
use super::{Intent, Trace};

/// Assumptions about the test run that determine how strictly a trace is checked.
#[derive(Clone, Copy, Debug, Default)]
pub struct TraceAssumptions {
    /// Whether all actors wrote intents. If so, every change must match an intent.
    pub intents_recorded: bool,
    /// Whether every waiter renewed its ticket in time. If so, no ticket may be lost.
    pub tickets_renewed: bool,
    /// The number of overdue holders that do not count against a group's `max`.
    pub quarantine: u32,
}

/// The granting of lock slots to a node that had queued for them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Admission {
    /// The etcd revision of the admission, which serves as the fencing token.
    pub revision: i64,
    pub node: String,
    pub groups: BTreeSet<String>,
}

/// A violation of one of the lock's invariants.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    pub revision: i64,
    pub description: String,
}

/// The summary of a trace that satisfied all invariants.
#[derive(Clone, Debug, Default)]
pub struct CheckedTrace {
    /// All admissions in order, and therefore with increasing fencing tokens.
    pub admissions: Vec<Admission>,
    /// The lock's state after the last revision.
    pub fleet: LockSnapshot,
    /// The number of tickets that expired or were deleted without an intent to leave.
    pub lost_tickets: usize,
}

/// Replays the changes under `prefix` and checks the lock's invariants after each revision.
///
/// # Errors
/// Returns the first violation.
pub fn check(
    prefix: &str,
    trace: &Trace,
    assumptions: TraceAssumptions,
) -> Result<CheckedTrace, Violation> {
    let mut replay = Replay { assumptions, ..Replay::default() };
    for (revision, changes) in trace {
        let before = replay.checked.fleet.clone();
        let fleet = &mut replay.checked.fleet;
        let done = fleet.apply(prefix, *revision, changes).and_then(|written| {
            let after = replay.checked.fleet.clone();
            replay.check_transition(&Transition { revision: *revision, before, after, written })
        });
        done.map_err(|description| Violation { revision: *revision, description })?;
    }
    Ok(replay.checked)
}

#[derive(Default)]
struct Replay {
    assumptions: TraceAssumptions,
    checked: CheckedTrace,
    /// The fencing token of each node that currently holds slots.
    tokens: BTreeMap<String, i64>,
    /// For each node that is leaving the queue, the revision at which it declared that intent.
    leaving: BTreeMap<String, i64>,
}

/// The lock's state before and after one etcd revision.
struct Transition {
    revision: i64,
    before: LockSnapshot,
    after: LockSnapshot,
    written: RevisionWrites,
}

type InvariantResult = Result<(), String>;

fn require(holds: bool, message: impl FnOnce() -> String) -> InvariantResult {
    if holds { Ok(()) } else { Err(message()) }
}

impl Transition {
    fn before(&self, group: &str) -> Group {
        self.before.groups.get(group).cloned().unwrap_or_default()
    }

    /// Returns whether any actor had declared `intent` before this revision.
    fn was_intended(&self, intent: &Intent) -> bool {
        self.before.intents.values().any(|i| i == intent)
    }

    fn was_unlock_intended(&self, group: &str, node: &str) -> bool {
        self.was_intended(&Intent::Unlock { group: group.to_owned(), node: node.to_owned() })
    }

    fn intent(&self, node: &str) -> &Intent {
        self.before.intents.get(node).unwrap_or(&Intent::Rest)
    }
}

impl Replay {
    fn check_transition(&mut self, transition: &Transition) -> InvariantResult {
        let admitted =
            check_admissions(&transition.before, &transition.after, self.assumptions.quarantine)?;
        for (name, group) in &transition.after.groups {
            let before = transition.before(name);
            for holder in group.new_holders_since(&before).filter(|holder| holder.is_manual()) {
                self.check_manual_lock(transition, name, &holder.node)?;
            }
            check_key_consistency(name, &before, group, transition)?;
            self.check_admin_changes(name, &before, group, transition)?;
            self.check_removed_holders(name, &before, group, transition)?;
        }
        for (node, groups) in admitted {
            self.check_admission(transition, node, groups)?;
        }
        self.check_atomic_release(transition)?;
        self.check_tickets(transition)?;
        self.check_departures(transition)?;
        self.check_declared_tokens(transition)
    }

    /// Checks that a node admitted from the queue still wanted a slot, and records the admission.
    fn check_admission(
        &mut self,
        transition: &Transition,
        node: String,
        groups: BTreeSet<String>,
    ) -> InvariantResult {
        let allowed = [Intent::Acquire, Intent::Leave];
        require(
            !self.assumptions.intents_recorded || allowed.contains(transition.intent(&node)),
            || {
                format!(
                    "{node} was admitted when it no longer wanted a slot ({:?})",
                    transition.intent(&node)
                )
            },
        )?;
        self.tokens.insert(node.clone(), transition.revision);
        self.checked.admissions.push(Admission { revision: transition.revision, node, groups });
        Ok(())
    }

    fn check_manual_lock(
        &self,
        transition: &Transition,
        group: &str,
        node: &str,
    ) -> InvariantResult {
        let intended = transition
            .was_intended(&Intent::Lock { group: group.to_owned(), node: node.to_owned() });
        require(!self.assumptions.intents_recorded || intended, || {
            format!("nobody locked for {node}")
        })
    }

    /// Checks that every removed holder released its slot or was unlocked by an administrator.
    fn check_removed_holders(
        &self,
        name: &str,
        before: &Group,
        after: &Group,
        transition: &Transition,
    ) -> InvariantResult {
        if !self.assumptions.intents_recorded {
            return Ok(());
        }
        for holder in &before.slots.holders {
            let node = &holder.node;
            if after.slots.is_held_by(node, &holder.nonce) {
                continue;
            }
            let release_intent = self.tokens.get(node).map(|token| Intent::Release(*token));
            // After a partial unlock, the node releases its remaining slots before it queues again.
            let intended = release_intent.is_some_and(|intent| transition.intent(node) == &intent)
                || transition.was_unlock_intended(name, node)
                || (*transition.intent(node) == Intent::Acquire
                    && self.holds_only_some_slots(&transition.before, node));
            require(intended, || {
                format!("{node} lost its slot of {name} without a release or an unlock")
            })?;
        }
        Ok(())
    }

    /// Checks that a group's `max` and halt change only when an administrator intended it.
    fn check_admin_changes(
        &self,
        name: &str,
        before: &Group,
        after: &Group,
        transition: &Transition,
    ) -> InvariantResult {
        if !self.assumptions.intents_recorded {
            return Ok(());
        }
        let (old, new) = (before.effective(), after.effective());
        let group = name.to_owned();
        let set = Intent::SetMax { group: group.clone(), max: new.max };
        require(old.max == new.max || transition.was_intended(&set), || {
            format!("nobody set max of {name} to {}", new.max)
        })?;
        // A timed halt ends without an intent when its key expires.
        if before.slots == after.slots && before.halt_unexpired && !after.halt_unexpired {
            return Ok(());
        }
        let wanted =
            if new.halt.is_some() { Intent::Halt { group } } else { Intent::Resume { group } };
        require(old.halt == new.halt || transition.was_intended(&wanted), || {
            format!("nobody meant the halt of {name} to become {:?}", new.halt)
        })
    }

    /// Returns how many of the slots from its current admission a node still holds, and how many it
    /// was granted.
    fn count_held_slots(&self, fleet: &LockSnapshot, node: &str) -> Option<(usize, usize)> {
        let token = self.tokens.get(node)?;
        let admission = self.checked.admissions.iter().rev().find(|a| a.revision == *token)?;
        let is_held = |name: &&String| {
            let slots = fleet.groups.get(*name).map(|group| &group.slots);
            slots.and_then(|slots| slots.holder(node)).is_some_and(|h| !h.is_manual())
        };
        Some((admission.groups.iter().filter(is_held).count(), admission.groups.len()))
    }

    fn holds_only_some_slots(&self, fleet: &LockSnapshot, node: &str) -> bool {
        self.count_held_slots(fleet, node).is_some_and(|(held, granted)| held < granted)
    }

    /// Checks that a node releases all of its slots at once.
    fn check_atomic_release(&mut self, transition: &Transition) -> InvariantResult {
        let mut gone = Vec::new();
        for node in self.tokens.keys() {
            let (held, granted) =
                self.count_held_slots(&transition.after, node).unwrap_or_default();
            if held == 0 {
                gone.push(node.clone());
            }
            let before = self.count_held_slots(&transition.before, node).unwrap_or_default().0;
            let taken_away = transition
                .after
                .groups
                .keys()
                .any(|group| transition.was_unlock_intended(group, node));
            require(
                held == 0 || held >= before || taken_away || !self.assumptions.intents_recorded,
                || {
                    format!(
                        "{node} released only some of its slots and still has {held} of {granted}"
                    )
                },
            )?;
        }
        for node in gone {
            self.tokens.remove(&node);
        }
        Ok(())
    }

    /// Checks that every ticket has a lease, and disappears only when its waiter is admitted or
    /// leaves.
    fn check_tickets(&mut self, transition: &Transition) -> InvariantResult {
        for (name, group) in &transition.after.groups {
            let before = transition.before(name);
            for (node, ticket) in &group.tickets {
                require(ticket.lease != 0, || format!("{node}'s ticket in {name} has no lease"))?;
            }
            for node in before.tickets.keys().filter(|n| !group.tickets.contains_key(*n)) {
                let admitted = group.slots.holder(node).is_some_and(|h| !h.is_manual());
                if admitted || *transition.intent(node) == Intent::Leave {
                    continue;
                }
                self.checked.lost_tickets += 1;
                require(!self.assumptions.tickets_renewed, || {
                    format!("{node} lost its ticket in {name}")
                })?;
            }
        }
        Ok(())
    }

    /// Checks that a node that has left the queue has no ticket. A ticket whose write was still in
    /// flight may appear later; it expires with its lease.
    fn check_departures(&mut self, transition: &Transition) -> InvariantResult {
        for (actor, intent) in &transition.after.intents {
            if *intent == Intent::Leave {
                self.leaving.entry(actor.clone()).or_insert(transition.revision);
            } else if let Some(since) = self.leaving.remove(actor) {
                let mut tickets =
                    transition.after.groups.values().filter_map(|g| g.tickets.get(actor));
                require(tickets.all(|ticket| ticket.create_revision > since), || {
                    format!("{actor} has left and its ticket is still there")
                })?;
            }
        }
        Ok(())
    }

    /// Checks that the fencing token a node releases is the one from its last admission.
    fn check_declared_tokens(&self, transition: &Transition) -> InvariantResult {
        for (actor, intent) in &transition.after.intents {
            let Intent::Release(token) = intent else { continue };
            let known = self.checked.admissions.iter().rev().find(|a| a.node == *actor);
            require(known.is_some_and(|a| a.revision == *token), || {
                format!("{actor} was told token {token} and was admitted by {known:?}")
            })?;
        }
        Ok(())
    }
}

/// Checks the invariants of admission, given only the states before and after a change, so that
/// both etcd traces and the model can use it. Returns the nodes admitted from the queue, each with
/// its groups.
///
/// # Errors
/// Describes the violated invariant.
pub fn check_admissions(
    before: &LockSnapshot,
    after: &LockSnapshot,
    quarantine: u32,
) -> Result<BTreeMap<String, BTreeSet<String>>, String> {
    let group_before = |name: &str| before.groups.get(name).cloned().unwrap_or_default();
    let mut admitted: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for (name, group) in &after.groups {
        let before = group_before(name);
        for holder in group.new_holders_since(&before) {
            check_capacity(name, &before, group, quarantine)?;
            if !holder.is_manual() {
                admitted.entry(holder.node.clone()).or_default().insert(name.clone());
            }
        }
    }
    for (node, groups) in &admitted {
        check_queue_order(before, after, node, groups)?;
    }
    Ok(admitted)
}

/// Checks that an admission does not exceed `max`, enter a halted group, or duplicate a node id.
fn check_capacity(name: &str, before: &Group, after: &Group, quarantine: u32) -> InvariantResult {
    let (holders, max) = (&after.slots.holders, after.slots.max as usize);
    let overdue = holders.iter().filter(|h| h.overdue).count();
    let counted = holders.len() - overdue.min(quarantine as usize);
    require(counted <= max, || format!("{counted} hold slots of {name}, max is {max}"))?;
    let nodes: BTreeSet<_> = holders.iter().map(|h| &h.node).collect();
    require(nodes.len() == holders.len(), || format!("a node holds {name} twice"))?;
    let halted = before.effective().halt.is_some() || after.effective().halt.is_some();
    require(!halted, || format!("a node was admitted to {name}, which is halted"))
}

/// Checks that a queued node was admitted to all its groups at once, from the head of each queue,
/// and not during a settle period.
fn check_queue_order(
    before: &LockSnapshot,
    after: &LockSnapshot,
    node: &str,
    groups: &BTreeSet<String>,
) -> InvariantResult {
    let ticket_of =
        |(name, group): (&String, &Group)| Some((name.clone(), *group.tickets.get(node)?));
    let tickets: BTreeMap<String, QueuedTicket> =
        before.groups.iter().filter_map(ticket_of).collect();
    let queued: BTreeSet<_> = tickets.keys().cloned().collect();
    require(queued == *groups, || {
        format!("{node} queued for {queued:?} and was admitted to {groups:?}")
    })?;
    let positions: BTreeSet<_> = tickets.values().map(|ticket| ticket.create_revision).collect();
    require(positions.len() == 1, || format!("{node} has several places in line: {positions:?}"))?;
    for name in groups {
        let (before, after) = (&before.groups[name], &after.groups[name]);
        let head = before.head();
        require(head == Some(node), || {
            format!("{node} was admitted to {name} out of turn, before {head:?}")
        })?;
        require(!before.settling, || format!("{node} was admitted while {name} settles"))?;
        require(!after.tickets.contains_key(node), || {
            format!("{node} was admitted to {name} and its ticket is still there")
        })?;
    }
    Ok(())
}

/// Checks that a group's semaphore is consistent with its holder, history and settle keys.
fn check_key_consistency(
    name: &str,
    before: &Group,
    after: &Group,
    transition: &Transition,
) -> InvariantResult {
    let nodes: BTreeSet<_> = after.slots.holders.iter().map(|h| &h.node).collect();
    require(after.holders.keys().eq(nodes.iter().copied()), || {
        format!("{nodes:?} hold {name}, with keys of {:?}", after.holders.keys())
    })?;
    for holder in &after.slots.holders {
        let key = &after.holders[&holder.node];
        require(key.nonce == holder.nonce && key.lease == 0, || {
            format!("{}'s key in {name} is {key:?}", holder.node)
        })?;
        let new = !before.slots.is_held_by(&holder.node, &holder.nonce);
        require(new || before.holders.get(&holder.node) == Some(key), || {
            format!("{}'s token in {name} changed while it holds", holder.node)
        })?;
    }
    require(!transition.written.leased.contains(name), || {
        format!("{name}'s slots hang on a lease")
    })?;
    let wrote = transition.written.slots.contains(name);
    require(!wrote || before.slots != after.slots, || {
        format!("a write changed nothing in {name}")
    })?;
    require(wrote == transition.written.history.contains(name), || {
        format!("{name}'s history must get an entry exactly when its semaphore changes")
    })?;
    require(transition.written.overwritten.is_empty(), || {
        format!("history was overwritten: {:?}", transition.written.overwritten)
    })?;
    if let Some(lease) = transition.written.settle.get(name) {
        require(*lease != 0, || format!("{name} settles without a lease"))?;
        let freed = before.slots.holders.iter().any(|h| after.slots.holder(&h.node).is_none());
        require(freed, || format!("{name} settles though nobody gave a slot back"))?;
    }
    Ok(())
}
