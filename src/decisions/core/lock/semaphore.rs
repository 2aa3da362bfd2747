//! The reboot semaphore of one group as a plain value: its holders, its limit and its halts.
//!
//! The lock stores (etcd, a local file) persist this value. They change it only through these
//! functions, in a compare-and-swap on the revision that they read.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::author::Author;
use crate::reason::Reason;

/// The lock group of all nodes that host an etcd member. It has one slot, which these nodes need in
/// addition to the slots of their other groups.
pub const ETCD_MEMBERS_GROUP: &str = "etcd-members";

/// Maximum number of lock groups per node. etcd allows 128 operations in one transaction, and
/// reading a group takes up to seven.
pub const MAX_GROUPS_PER_NODE: usize = 8;

/// Returns whether `text` is a valid lock group name: letters, digits, `.` and `-`.
#[must_use]
pub fn is_valid_lock_group_name(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'.' || byte == b'-';
    !text.is_empty() && text.bytes().all(is_allowed)
}

/// Snapshots of several lock groups, by group name.
pub type GroupViews = BTreeMap<String, LockGroupView>;

/// Schema version of the stored semaphore. A store rejects a newer version rather than drop fields
/// that it does not know.
pub const SEMAPHORE_SCHEMA: u32 = 1;

/// The semaphore of one lock group, stored under `<prefix>/groups/<group>/slots`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct GroupSemaphore {
    /// The version of the stored format; see [`SEMAPHORE_SCHEMA`].
    pub schema: u32,
    /// How many nodes may be down at once; at least 1.
    pub max: u32,
    /// The nodes that currently hold a lock slot, sorted by node id.
    pub holders: Vec<LockSlotHolder>,
    /// While this is set, no node gets a lock slot. If the group has several halts, this is the one
    /// that lasts longest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub halt: Option<GroupHalt>,
    /// The group's remaining [halts](super::halts). Version 0.1 ignores this field, and drops it
    /// when it writes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub more_halts: Vec<GroupHalt>,
    /// The latest order for an urgent fix. Version 0.1 ignores and drops this, too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub order: Option<Box<super::order::FleetOrder>>,
}

/// A node that holds a lock slot. The same type describes a claim, that is, a request for a slot.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LockSlotHolder {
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
pub struct GroupHalt {
    /// Human-readable reason for the halt.
    pub reason: Reason,
    pub by: Author,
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
    /// The id of the machine whose token has set the halt at a hub.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
}

/// The reason of a slot that a hub has granted: the FleetLock protocol carries none.
pub const FLEET_LOCK_REASON: &str = "fleet-lock";

/// A node's entry in the queue for a lock slot.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LockQueueTicket {
    /// Node id.
    pub node: String,
    /// Host name, for display.
    pub name: String,
    /// Identifies the node's installation; see [`LockSlotHolder::nonce`].
    pub nonce: String,
    /// Why the node needs a lock slot.
    pub reason: String,
    /// Id of the update plan that the node wants to apply, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<String>,
}

/// A snapshot of one lock group: its semaphore and its queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LockGroupView {
    pub slots: GroupSemaphore,
    /// The waiting nodes, in queue order.
    pub queue: Vec<LockQueueTicket>,
    /// The group is in its settle time after an unlock, during which no node gets a slot.
    pub settling: bool,
}

/// Why the semaphore rejected a claim or a change.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SemaphoreRefusal {
    #[error("{}", if *.max == 1 { "the only slot is taken".to_owned() } else { format!("all {max} slots are taken") })]
    Full {
        /// The group's number of lock slots.
        max: u32,
    },
    #[error("the group is halted by {}: {}", .0.by, .0.reason)]
    Halted(Box<GroupHalt>),
    /// Another machine holds or waits for a lock slot under the same node id.
    #[error(
        "node id {node} is in use by another installation ({name}): two machines share one machine-id, or this \
         one has lost its state during a cycle; only in that case, run `rebootctl unlock`"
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
    InvalidMax,
}

impl Default for GroupSemaphore {
    fn default() -> Self {
        Self {
            schema: SEMAPHORE_SCHEMA,
            max: 1,
            holders: Vec::new(),
            halt: None,
            more_halts: Vec::new(),
            order: None,
        }
    }
}

impl LockSlotHolder {
    /// Returns whether an administrator took this slot manually, so that no agent will release it.
    #[must_use]
    pub fn is_manual(&self) -> bool {
        self.nonce.is_empty()
    }

    /// Returns the refusal for `claim`, a different claim under this holder's node id.
    fn refusal_for_conflicting_claim(&self, claim: &Self) -> SemaphoreRefusal {
        if self.is_manual() || claim.is_manual() {
            return SemaphoreRefusal::AlreadyHeld {
                name: self.name.clone(),
                reason: self.reason.clone(),
            };
        }
        SemaphoreRefusal::DuplicateNode { node: self.node.clone(), name: self.name.clone() }
    }
}

impl GroupSemaphore {
    /// Returns the number of free slots. It is 0 if `max` was lowered below the number of holders.
    #[must_use]
    pub fn available_slots(&self) -> u32 {
        self.free_slots_ignoring_overdue(0)
    }

    /// Returns the number of free slots, ignoring up to `quarantine` overdue holders.
    fn free_slots_ignoring_overdue(&self, quarantine: u32) -> u32 {
        let overdue = self.holders.iter().filter(|h| h.overdue).count();
        let counted = self.holders.len() - overdue.min(quarantine as usize);
        self.max.saturating_sub(u32::try_from(counted).unwrap_or(u32::MAX))
    }

    /// Returns whether the claim with this node id and nonce holds a slot.
    #[must_use]
    pub fn is_held_by(&self, node: &str, nonce: &str) -> bool {
        self.holder(node).is_some_and(|h| h.nonce == nonce)
    }

    /// Returns the holder with this node id, if it has a slot.
    #[must_use]
    pub fn holder(&self, node: &str) -> Option<&LockSlotHolder> {
        self.holders.iter().find(|h| h.node == node)
    }

    /// Returns the semaphore with a slot granted to `claim`, or the reason for refusing it. Up to
    /// `quarantine` overdue holders do not count against `max`.
    ///
    /// Idempotent: a claim that already holds a slot (same node, same nonce) leaves the semaphore
    /// unchanged, even if the group has been halted since. Two manual claims count as the same
    /// claim only if their reasons match.
    pub fn admit(&self, claim: &LockSlotHolder, quarantine: u32) -> Result<Self, SemaphoreRefusal> {
        if let Some(held) = self.holder(&claim.node) {
            let same = held.nonce == claim.nonce;
            if same && (!held.is_manual() || held.reason == claim.reason) {
                return Ok(self.clone());
            }
            return Err(held.refusal_for_conflicting_claim(claim));
        }
        if let Some(halt) = &self.halt {
            return Err(SemaphoreRefusal::Halted(Box::new(halt.clone())));
        }
        if self.free_slots_ignoring_overdue(quarantine) == 0 {
            return Err(SemaphoreRefusal::Full { max: self.max });
        }
        Ok(self.with_holder(claim))
    }

    /// Returns the semaphore in which `holder` has a slot, whether one is free or not.
    #[must_use]
    pub(crate) fn with_holder(&self, holder: &LockSlotHolder) -> Self {
        let mut next = self.without_holder(&holder.node);
        next.holders.push(holder.clone());
        next.holders.sort_by(|a, b| a.node.cmp(&b.node));
        next
    }

    /// Returns the semaphore with the slot of `node` released; unchanged if `node` holds none.
    #[must_use]
    pub fn without_holder(&self, node: &str) -> Self {
        let mut next = self.clone();
        next.holders.retain(|h| h.node != node);
        next
    }

    /// Returns the semaphore with a new number of slots, or an error if `max` is 0. Current holders
    /// keep their slots even if they exceed the new limit.
    pub fn with_max(&self, max: u32) -> Result<Self, SemaphoreRefusal> {
        if max == 0 {
            return Err(SemaphoreRefusal::InvalidMax);
        }
        Ok(Self { max, ..self.clone() })
    }

    /// Returns the semaphore with the holder that has this node id and nonce marked as overdue.
    #[must_use]
    pub(crate) fn with_holder_marked_overdue(&self, node: &str, nonce: &str) -> Self {
        let mut next = self.clone();
        for holder in next.holders.iter_mut().filter(|h| h.node == node && h.nonce == nonce) {
            holder.overdue = true;
        }
        next
    }
}

impl LockQueueTicket {
    /// Creates the queue ticket for `claim`.
    #[must_use]
    pub fn from_claim(claim: &LockSlotHolder) -> Self {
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
#[allow(clippy::pedantic, clippy::unwrap_used, reason = "only for tests")]
pub mod testing {
    use super::{LockSlotHolder, Timestamp};

    pub fn sample_lock_holder(node: &str) -> LockSlotHolder {
        LockSlotHolder {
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

    fn sample_lock_claim(node: &str, nonce: &str) -> LockSlotHolder {
        LockSlotHolder { nonce: nonce.into(), ..testing::sample_lock_holder(node) }
    }

    fn sample_halt(reason: &str) -> GroupHalt {
        GroupHalt {
            reason: reason.into(),
            by: "web-1".into(),
            since: Timestamp::UNIX_EPOCH,
            release: None,
            expires: None,
            node: None,
        }
    }

    #[test]
    fn second_manual_lock_with_a_different_reason_is_refused() {
        let by_hand =
            |reason: &str| LockSlotHolder { reason: reason.into(), ..sample_lock_claim("a", "") };
        let locked = GroupSemaphore::default().admit(&by_hand("disk swap"), 0).unwrap();
        assert_eq!(locked.admit(&by_hand("disk swap"), 0).unwrap(), locked);
        let refused = locked.admit(&by_hand("firmware"), 0).unwrap_err();
        assert_eq!(refused.to_string(), "host-a already has a slot: disk swap");
    }

    #[test]
    fn a_claim_is_admitted_while_a_slot_is_free() {
        let one = GroupSemaphore::default().admit(&sample_lock_claim("a", "n"), 0).unwrap();
        assert!(one.is_held_by("a", "n"));
        assert_eq!(one.available_slots(), 0);
        assert_eq!(
            one.admit(&sample_lock_claim("b", "n"), 0),
            Err(SemaphoreRefusal::Full { max: 1 })
        );
    }

    #[test]
    fn admitting_twice_changes_nothing_even_after_a_halt() {
        let held = GroupSemaphore::default()
            .admit(&sample_lock_claim("a", "n"), 0)
            .unwrap()
            .with_halt(sample_halt("x"));
        assert_eq!(held.admit(&sample_lock_claim("a", "n"), 0), Ok(held));
    }

    #[test]
    fn cloned_node_id_is_distinguished_from_a_manual_lock() {
        let held = GroupSemaphore::default().admit(&sample_lock_claim("a", "n"), 0).unwrap();
        assert!(matches!(
            held.admit(&sample_lock_claim("a", "m"), 0),
            Err(SemaphoreRefusal::DuplicateNode { .. })
        ));
        assert!(matches!(
            held.admit(&sample_lock_claim("a", ""), 0),
            Err(SemaphoreRefusal::AlreadyHeld { .. })
        ));
        let by_hand = GroupSemaphore::default().admit(&sample_lock_claim("a", ""), 0).unwrap();
        assert!(matches!(
            by_hand.admit(&sample_lock_claim("a", "n"), 0),
            Err(SemaphoreRefusal::AlreadyHeld { .. })
        ));
    }

    #[test]
    fn a_halted_group_admits_nobody_until_it_is_resumed() {
        let halted = GroupSemaphore::default().with_halt(sample_halt("bad release"));
        assert_eq!(
            halted.admit(&sample_lock_claim("a", "n"), 0),
            Err(SemaphoreRefusal::Halted(sample_halt("bad release").into()))
        );
        assert!(halted.retain_halts(|_| false).admit(&sample_lock_claim("a", "n"), 0).is_ok());
    }

    #[test]
    fn max_below_the_number_of_holders_keeps_them_and_admits_nobody() {
        let two = GroupSemaphore::default().with_max(2).unwrap();
        let full = two
            .admit(&sample_lock_claim("a", "n"), 0)
            .unwrap()
            .admit(&sample_lock_claim("b", "n"), 0)
            .unwrap();
        let lowered = full.with_max(1).unwrap();
        assert_eq!((lowered.holders.len(), lowered.available_slots()), (2, 0));
        assert_eq!(lowered.without_holder("a").available_slots(), 0);
        assert_eq!(lowered.without_holder("a").without_holder("b").available_slots(), 1);
        assert_eq!(full.with_max(0), Err(SemaphoreRefusal::InvalidMax));
    }

    #[test]
    fn an_overdue_holder_stops_counting_only_where_quarantine_allows_it() {
        let held = GroupSemaphore::default().admit(&sample_lock_claim("a", "n"), 0).unwrap();
        let overdue = held.with_holder_marked_overdue("a", "n");
        assert_eq!(held.with_holder_marked_overdue("a", "other"), held);
        assert_eq!(
            overdue.admit(&sample_lock_claim("b", "n"), 0),
            Err(SemaphoreRefusal::Full { max: 1 })
        );
        assert_eq!(
            held.admit(&sample_lock_claim("b", "n"), 1),
            Err(SemaphoreRefusal::Full { max: 1 })
        );
        let both = overdue.admit(&sample_lock_claim("b", "n"), 1).unwrap();
        assert_eq!(
            both.with_holder_marked_overdue("b", "n").admit(&sample_lock_claim("c", "n"), 1),
            Err(SemaphoreRefusal::Full { max: 1 })
        );
    }

    #[test]
    fn stored_json_format_is_stable() {
        let held = GroupSemaphore::default().admit(&sample_lock_claim("a", "n"), 0).unwrap();
        let json = serde_json::to_string(&held).unwrap();
        assert_eq!(
            json,
            r#"{"schema":1,"max":1,"holders":[{"node":"a","name":"host-a","nonce":"n","since":"1970-01-01T00:00:00Z","reason":"update","boot_id":"b"}]}"#
        );
        assert_eq!(serde_json::from_str::<GroupSemaphore>(&json).unwrap(), held);
    }

    #[derive(Clone, Debug)]
    enum SemaphoreTestOp {
        Admit(u8, bool),
        Without(u8),
        Max(u32),
        Halt,
        Resume,
    }

    fn arbitrary_semaphore_ops() -> impl Strategy<Value = Vec<SemaphoreTestOp>> {
        let op = prop_oneof![
            4 => (0u8..5, any::<bool>()).prop_map(|(n, m)| SemaphoreTestOp::Admit(n, m)),
            3 => (0u8..5).prop_map(SemaphoreTestOp::Without),
            1 => (0u32..4).prop_map(SemaphoreTestOp::Max),
            1 => Just(SemaphoreTestOp::Halt),
            1 => Just(SemaphoreTestOp::Resume),
        ];
        prop::collection::vec(op, 0..60)
    }

    fn apply_semaphore_op(
        slots: &GroupSemaphore,
        op: &SemaphoreTestOp,
    ) -> Result<GroupSemaphore, SemaphoreRefusal> {
        match op {
            SemaphoreTestOp::Admit(n, m) => {
                slots.admit(&sample_lock_claim(&n.to_string(), if *m { "m" } else { "n" }), 0)
            }
            SemaphoreTestOp::Without(n) => Ok(slots.without_holder(&n.to_string())),
            SemaphoreTestOp::Max(max) => slots.with_max(*max),
            SemaphoreTestOp::Halt => Ok(slots.with_halt(sample_halt("x"))),
            SemaphoreTestOp::Resume => Ok(slots.retain_halts(|_| false)),
        }
    }

    proptest! {
        #[test]
        fn no_node_is_admitted_beyond_max_or_during_a_halt(ops in arbitrary_semaphore_ops()) {
            let mut slots = GroupSemaphore::default();
            for op in ops {
                let Ok(next) = apply_semaphore_op(&slots, &op) else { continue };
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
