//! The reboot semaphore of one group as a plain value: its holders, its limit and its halts.
//!
//! The lock stores (etcd, a local file) persist this value. They change it only through these
//! functions, in a compare-and-swap on the revision that they read.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// The lock group of all nodes that host an etcd member. It has one slot, which these nodes need in
/// addition to the slots of their other groups.
pub const MEMBERS_GROUP: &str = "etcd-members";

/// Maximum number of lock groups per node. etcd allows 128 operations in one transaction, and
/// reading a group takes up to seven.
pub const MOST_GROUPS: usize = 8;

/// Returns whether `text` is a valid lock group name: letters, digits, `.` and `-`.
#[must_use]
pub fn is_group_name(text: &str) -> bool {
    let good = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'.' || byte == b'-';
    !text.is_empty() && text.bytes().all(good)
}

/// Snapshots of several lock groups, by group name.
pub type Views = BTreeMap<String, SlotsView>;

/// Schema version of the stored semaphore. A store rejects a newer version rather than drop fields
/// that it does not know.
pub const SCHEMA: u32 = 1;

/// The semaphore of one lock group, stored under `<prefix>/groups/<group>/slots`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Slots {
    /// The version of the stored format; see [`SCHEMA`].
    pub schema: u32,
    /// How many nodes may be down at once; at least 1.
    pub max: u32,
    /// The nodes that currently hold a lock slot, sorted by node id.
    pub holders: Vec<Holder>,
    /// While this is set, no node gets a lock slot. If the group has several halts, this is the one
    /// that lasts longest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub halt: Option<Halt>,
    /// The group's remaining [halts](super::halts). Version 0.1 ignores this field, and drops it
    /// when it writes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub more_halts: Vec<Halt>,
}

/// A node that holds a lock slot. The same type describes a claim, that is, a request for a slot.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Holder {
    /// Node id: the application-specific machine id, 32 hex digits.
    pub node: String,
    /// Host name, for display.
    pub name: String,
    /// Distinguishes cloned machines that share a node id; empty if an administrator took the slot.
    pub nonce: String,
    /// When the holder took the slot, by its own wall clock; for display only, never compared.
    pub since: Timestamp,
    /// Why the node needs to go down.
    pub reason: String,
    /// Id of the update plan that the node applies, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<String>,
    /// The node's boot id at the time when it took the slot.
    pub boot_id: String,
    /// How long the node expects to need the slot, in seconds; 0 if it gives no estimate.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub expected_secs: u64,
    /// An observer has seen the node hold the slot for longer than `expected_secs`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub overdue: bool,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes the field by reference")]
fn is_zero(secs: &u64) -> bool {
    *secs == 0
}

/// A halt of a lock group: no node gets a slot until the halt is lifted or expires.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Halt {
    /// Human-readable reason for the halt.
    pub reason: String,
    /// The author of the halt: a node's host name, or an administrator.
    pub by: String,
    /// When the halt began, by its author's wall clock; for display only.
    pub since: Timestamp,
    /// Id of the update plan whose failure caused the halt, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<String>,
    /// When the halt expires, by its author's wall clock. This is for display only: the lock store
    /// enforces the time limit. With `None`, the halt lasts until an administrator resumes the
    /// group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires: Option<Timestamp>,
}

/// A node's entry in the queue for a lock slot.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Ticket {
    /// Node id.
    pub node: String,
    /// Host name, for display.
    pub name: String,
    /// Identifies the node's installation; see [`Holder::nonce`].
    pub nonce: String,
    /// Why the node needs a lock slot.
    pub reason: String,
    /// Id of the update plan that the node wants to apply, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<String>,
}

/// A snapshot of one lock group: its semaphore and its queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SlotsView {
    pub slots: Slots,
    /// The waiting nodes, in queue order.
    pub queue: Vec<Ticket>,
    /// The group is in its settle time after an unlock, during which no node gets a slot.
    pub settling: bool,
}

/// Why the semaphore rejected a claim or a change.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("all {max} slot(s) are taken")]
    Full {
        /// The group's number of lock slots.
        max: u32,
    },
    #[error("the group is halted by {}: {}", .0.by, .0.reason)]
    Halted(Halt),
    /// Another machine holds or waits for a lock slot under the same node id.
    #[error(
        "node id {node} is in use by another installation ({name}): two machines share one machine-id"
    )]
    DuplicateNode {
        node: String,
        /// Host name of the other machine.
        name: String,
    },
    /// The node already has a lock slot, and either that slot or the new claim is an
    /// administrator's manual lock.
    #[error("{name} already has a slot: {reason}")]
    AlreadyHeld {
        /// Host name of the current holder.
        name: String,
        /// Why the slot was taken.
        reason: String,
    },
    /// The requested number of lock slots is less than 1.
    #[error("max must be at least 1")]
    BadMax,
}

impl Default for Slots {
    fn default() -> Self {
        Self { schema: SCHEMA, max: 1, holders: Vec::new(), halt: None, more_halts: Vec::new() }
    }
}

impl Holder {
    /// Returns whether an administrator took this slot manually, so that no agent will release it.
    #[must_use]
    pub fn by_hand(&self) -> bool {
        self.nonce.is_empty()
    }

    /// Returns the refusal for `claim`, a different claim under this holder's node id.
    fn refuses(&self, claim: &Self) -> Refusal {
        if self.by_hand() || claim.by_hand() {
            return Refusal::AlreadyHeld { name: self.name.clone(), reason: self.reason.clone() };
        }
        Refusal::DuplicateNode { node: self.node.clone(), name: self.name.clone() }
    }
}

impl Slots {
    /// Returns the number of free slots. It is 0 if `max` was lowered below the number of holders.
    #[must_use]
    pub fn available(&self) -> u32 {
        self.free(0)
    }

    /// Returns the number of free slots, ignoring up to `quarantine` overdue holders.
    fn free(&self, quarantine: u32) -> u32 {
        let overdue = self.holders.iter().filter(|h| h.overdue).count();
        let counted = self.holders.len() - overdue.min(quarantine as usize);
        self.max.saturating_sub(u32::try_from(counted).unwrap_or(u32::MAX))
    }

    /// Returns whether the claim with this node id and nonce holds a slot.
    #[must_use]
    pub fn held_by(&self, node: &str, nonce: &str) -> bool {
        self.holder(node).is_some_and(|h| h.nonce == nonce)
    }

    /// Returns the holder with this node id, if it has a slot.
    #[must_use]
    pub fn holder(&self, node: &str) -> Option<&Holder> {
        self.holders.iter().find(|h| h.node == node)
    }

    /// Returns the semaphore with a slot granted to `claim`, or the reason for refusing it. Up to
    /// `quarantine` overdue holders do not count against `max`.
    ///
    /// Idempotent: a claim that already holds a slot (same node, same nonce) leaves the semaphore
    /// unchanged, even if the group has been halted since. Two manual claims count as the same
    /// claim only if their reasons match.
    pub fn admit(&self, claim: &Holder, quarantine: u32) -> Result<Self, Refusal> {
        if let Some(held) = self.holder(&claim.node) {
            let same = held.nonce == claim.nonce;
            if same && (!held.by_hand() || held.reason == claim.reason) {
                return Ok(self.clone());
            }
            return Err(held.refuses(claim));
        }
        if let Some(halt) = &self.halt {
            return Err(Refusal::Halted(halt.clone()));
        }
        if self.free(quarantine) == 0 {
            return Err(Refusal::Full { max: self.max });
        }
        let mut next = self.clone();
        next.holders.push(claim.clone());
        next.holders.sort_by(|a, b| a.node.cmp(&b.node));
        Ok(next)
    }

    /// Returns the semaphore with the slot of `node` released; unchanged if `node` holds none.
    #[must_use]
    pub fn without(&self, node: &str) -> Self {
        let mut next = self.clone();
        next.holders.retain(|h| h.node != node);
        next
    }

    /// Returns the semaphore with a new number of slots, or an error if `max` is 0. Current holders
    /// keep their slots even if they exceed the new limit.
    pub fn with_max(&self, max: u32) -> Result<Self, Refusal> {
        if max == 0 {
            return Err(Refusal::BadMax);
        }
        Ok(Self { max, ..self.clone() })
    }

    /// Returns the semaphore with the holder that has this node id and nonce marked as overdue.
    #[must_use]
    pub(crate) fn with_overdue(&self, node: &str, nonce: &str) -> Self {
        let mut next = self.clone();
        for holder in next.holders.iter_mut().filter(|h| h.node == node && h.nonce == nonce) {
            holder.overdue = true;
        }
        next
    }
}

impl Ticket {
    /// Creates the queue ticket for `claim`.
    #[must_use]
    pub fn of(claim: &Holder) -> Self {
        Self {
            node: claim.node.clone(),
            name: claim.name.clone(),
            nonce: claim.nonce.clone(),
            reason: claim.reason.clone(),
            release: claim.release.clone(),
        }
    }
}

/// Test fixtures, also used by the tests of other crates.
#[cfg(any(test, feature = "testing"))]
#[allow(missing_docs, clippy::pedantic, clippy::unwrap_used, reason = "only for tests")]
pub mod testing {
    use super::{Holder, Timestamp};

    pub fn holder(node: &str) -> Holder {
        Holder {
            node: node.to_owned(),
            name: format!("host-{node}"),
            nonce: format!("nonce-{node}"),
            since: Timestamp::UNIX_EPOCH,
            reason: "update".to_owned(),
            release: None,
            boot_id: "b".to_owned(),
            expected_secs: 0,
            overdue: false,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn claim(node: &str, nonce: &str) -> Holder {
        Holder { nonce: nonce.into(), ..testing::holder(node) }
    }

    fn halt(reason: &str) -> Halt {
        Halt {
            reason: reason.into(),
            by: "web-1".into(),
            since: Timestamp::UNIX_EPOCH,
            release: None,
            expires: None,
        }
    }

    #[test]
    fn a_second_reason_to_keep_a_machine_is_not_taken_for_the_first() {
        let by_hand = |reason: &str| Holder { reason: reason.into(), ..claim("a", "") };
        let locked = Slots::default().admit(&by_hand("disk swap"), 0).unwrap();
        assert_eq!(locked.admit(&by_hand("disk swap"), 0).unwrap(), locked);
        let refused = locked.admit(&by_hand("firmware"), 0).unwrap_err();
        assert_eq!(refused.to_string(), "host-a already has a slot: disk swap");
    }

    #[test]
    fn a_claim_is_admitted_while_a_slot_is_free() {
        let one = Slots::default().admit(&claim("a", "n"), 0).unwrap();
        assert!(one.held_by("a", "n"));
        assert_eq!(one.available(), 0);
        assert_eq!(one.admit(&claim("b", "n"), 0), Err(Refusal::Full { max: 1 }));
    }

    #[test]
    fn admitting_twice_changes_nothing_even_after_a_halt() {
        let held = Slots::default().admit(&claim("a", "n"), 0).unwrap().halted(halt("x"));
        assert_eq!(held.admit(&claim("a", "n"), 0), Ok(held));
    }

    #[test]
    fn a_cloned_node_id_is_told_from_a_slot_taken_by_hand() {
        let held = Slots::default().admit(&claim("a", "n"), 0).unwrap();
        assert!(matches!(held.admit(&claim("a", "m"), 0), Err(Refusal::DuplicateNode { .. })));
        assert!(matches!(held.admit(&claim("a", ""), 0), Err(Refusal::AlreadyHeld { .. })));
        let by_hand = Slots::default().admit(&claim("a", ""), 0).unwrap();
        assert!(matches!(by_hand.admit(&claim("a", "n"), 0), Err(Refusal::AlreadyHeld { .. })));
    }

    #[test]
    fn a_halted_group_admits_nobody_until_it_is_resumed() {
        let halted = Slots::default().halted(halt("bad release"));
        assert_eq!(halted.admit(&claim("a", "n"), 0), Err(Refusal::Halted(halt("bad release"))));
        assert!(halted.retain_halts(|_| false).admit(&claim("a", "n"), 0).is_ok());
    }

    #[test]
    fn max_below_the_number_of_holders_keeps_them_and_admits_nobody() {
        let two = Slots::default().with_max(2).unwrap();
        let full = two.admit(&claim("a", "n"), 0).unwrap().admit(&claim("b", "n"), 0).unwrap();
        let lowered = full.with_max(1).unwrap();
        assert_eq!((lowered.holders.len(), lowered.available()), (2, 0));
        assert_eq!(lowered.without("a").available(), 0);
        assert_eq!(lowered.without("a").without("b").available(), 1);
        assert_eq!(full.with_max(0), Err(Refusal::BadMax));
    }

    #[test]
    fn an_overdue_holder_stops_counting_only_where_quarantine_allows_it() {
        let held = Slots::default().admit(&claim("a", "n"), 0).unwrap();
        let overdue = held.with_overdue("a", "n");
        assert_eq!(held.with_overdue("a", "other"), held);
        assert_eq!(overdue.admit(&claim("b", "n"), 0), Err(Refusal::Full { max: 1 }));
        assert_eq!(held.admit(&claim("b", "n"), 1), Err(Refusal::Full { max: 1 }));
        let both = overdue.admit(&claim("b", "n"), 1).unwrap();
        assert_eq!(
            both.with_overdue("b", "n").admit(&claim("c", "n"), 1),
            Err(Refusal::Full { max: 1 })
        );
    }

    #[test]
    fn the_stored_form_is_stable() {
        let held = Slots::default().admit(&claim("a", "n"), 0).unwrap();
        let json = serde_json::to_string(&held).unwrap();
        assert_eq!(
            json,
            r#"{"schema":1,"max":1,"holders":[{"node":"a","name":"host-a","nonce":"n","since":"1970-01-01T00:00:00Z","reason":"update","boot_id":"b"}]}"#
        );
        assert_eq!(serde_json::from_str::<Slots>(&json).unwrap(), held);
    }

    #[derive(Clone, Debug)]
    enum Op {
        Admit(u8, bool),
        Without(u8),
        Max(u32),
        Halt,
        Resume,
    }

    fn ops() -> impl Strategy<Value = Vec<Op>> {
        let op = prop_oneof![
            4 => (0u8..5, any::<bool>()).prop_map(|(n, m)| Op::Admit(n, m)),
            3 => (0u8..5).prop_map(Op::Without),
            1 => (0u32..4).prop_map(Op::Max),
            1 => Just(Op::Halt),
            1 => Just(Op::Resume),
        ];
        prop::collection::vec(op, 0..60)
    }

    fn apply(slots: &Slots, op: &Op) -> Result<Slots, Refusal> {
        match op {
            Op::Admit(n, m) => slots.admit(&claim(&n.to_string(), if *m { "m" } else { "n" }), 0),
            Op::Without(n) => Ok(slots.without(&n.to_string())),
            Op::Max(max) => slots.with_max(*max),
            Op::Halt => Ok(slots.halted(halt("x"))),
            Op::Resume => Ok(slots.retain_halts(|_| false)),
        }
    }

    proptest! {
        #[test]
        fn no_node_is_admitted_beyond_max_or_during_a_halt(ops in ops()) {
            let mut slots = Slots::default();
            for op in ops {
                let Ok(next) = apply(&slots, &op) else { continue };
                if next.holders.len() > slots.holders.len() {
                    prop_assert!(next.holders.len() <= next.max as usize);
                    prop_assert!(slots.halt.is_none());
                }
                prop_assert!(next.max >= 1);
                prop_assert!(next.holders.windows(2).all(|w| w[0].node < w[1].node));
                slots = next;
            }
        }
    }
}
