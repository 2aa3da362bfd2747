//! Administrative changes to a group's semaphore, such as halts and forced unlocks. They are made
//! by an administrator, or by an observer that has seen a holder or a halt exceed its time.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::{
    author::Author,
    halts::halts_lifted_by_resume,
    history::{LockHistoryAction, LockHistoryEntry},
    order::FleetOrder,
    semaphore::{GroupHalt, GroupSemaphore, LockSlotHolder, SemaphoreRefusal},
};
use crate::reason::Reason;

/// An administrative change to a group's semaphore, with its author and reason.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SemaphoreChange {
    pub op: SemaphoreAdminOp,
    pub by: Author,
    /// The reason for the change; may be empty.
    pub reason: Reason,
}

/// An administrative operation on a group's semaphore.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SemaphoreAdminOp {
    /// Sets the number of lock slots.
    SetMax(u32),
    /// Takes a lock slot manually on behalf of a node.
    Lock(LockSlotHolder),
    /// Records a slot that the store has lost, even if the group is halted or full.
    Restore(LockSlotHolder),
    /// Forcibly releases the lock slot of the node with this id, no matter who took it.
    Unlock(String),
    /// Halts the group, so that no node gets a lock slot.
    Halt {
        halt: GroupHalt,
        /// If set, the halt expires after this many seconds, measured by the lock store.
        for_secs: Option<u64>,
    },
    /// Lifts the halts that [`halts_lifted_by_resume`] selects.
    Resume,
    /// Removes exactly this halt, because its time limit has expired.
    EndHalt(GroupHalt),
    /// Orders an urgent fix, in place of any earlier order.
    Order(FleetOrder),
    /// Removes the order if it still is this one.
    WithdrawOrder { id: Timestamp },
    /// Marks a holder as having held its lock slot for longer than it expected.
    MarkOverdue {
        /// Node id.
        node: String,
        /// Identifies the holder's installation; see [`LockSlotHolder::nonce`].
        nonce: String,
    },
}

impl SemaphoreChange {
    /// Returns the semaphore with this change applied, or an error if the semaphore's rules forbid
    /// the change.
    pub fn apply(&self, slots: &GroupSemaphore) -> Result<GroupSemaphore, SemaphoreRefusal> {
        self.apply_on_retry(slots, slots)
    }

    /// Like [`Self::apply`], for a retried write. A `resume` selects its halts in `first`, the
    /// semaphore that the first attempt read: that attempt may have succeeded, and the retry must
    /// not lift the next halt.
    pub fn apply_on_retry(
        &self,
        first: &GroupSemaphore,
        slots: &GroupSemaphore,
    ) -> Result<GroupSemaphore, SemaphoreRefusal> {
        match &self.op {
            SemaphoreAdminOp::SetMax(max) => slots.with_max(*max),
            SemaphoreAdminOp::Lock(holder) => slots.admit(holder, 0),
            SemaphoreAdminOp::Restore(holder) => Ok(slots.with_holder(holder)),
            SemaphoreAdminOp::Unlock(node) => Ok(slots.without_holder(node)),
            SemaphoreAdminOp::Halt { halt, .. } => Ok(slots.with_halt(halt.clone())),
            SemaphoreAdminOp::Resume => {
                let lifted = halts_lifted_by_resume(&self.by, first.halts());
                Ok(slots.retain_halts(|halt| !lifted.contains(&halt)))
            }
            SemaphoreAdminOp::EndHalt(ended) => Ok(slots.retain_halts(|halt| halt != ended)),
            SemaphoreAdminOp::Order(order) => {
                Ok(GroupSemaphore { order: Some(Box::new(order.clone())), ..slots.clone() })
            }
            SemaphoreAdminOp::WithdrawOrder { id } => Ok(GroupSemaphore {
                order: slots.order.clone().filter(|order| order.id != *id),
                ..slots.clone()
            }),
            SemaphoreAdminOp::MarkOverdue { node, nonce } => {
                Ok(slots.with_holder_marked_overdue(node, nonce))
            }
        }
    }

    /// Returns the time limit, in seconds, of the halt that this change creates, if any.
    #[must_use]
    pub fn halt_duration_secs(&self) -> Option<u64> {
        match &self.op {
            SemaphoreAdminOp::Halt { for_secs, .. } => *for_secs,
            _ => None,
        }
    }

    /// Builds the history entry for this change. `before` is the semaphore before the change.
    #[must_use]
    pub fn history_entry(&self, before: &GroupSemaphore, at: Timestamp) -> LockHistoryEntry {
        let holder_name = |node: &str| before.holder(node).map_or_default(|h| h.name.clone());
        let (action, node, name) = match &self.op {
            SemaphoreAdminOp::SetMax(max) => {
                (LockHistoryAction::MaxSet, String::new(), format!("{} -> {max}", before.max))
            }
            SemaphoreAdminOp::Lock(holder) => {
                (LockHistoryAction::LockedByHand, holder.node.clone(), holder.name.clone())
            }
            SemaphoreAdminOp::Restore(holder) => {
                (LockHistoryAction::Locked, holder.node.clone(), holder.name.clone())
            }
            SemaphoreAdminOp::Unlock(node) => {
                (LockHistoryAction::UnlockedByForce, node.clone(), holder_name(node))
            }
            SemaphoreAdminOp::Halt { .. } => {
                (LockHistoryAction::Halted, String::new(), String::new())
            }
            SemaphoreAdminOp::Resume | SemaphoreAdminOp::EndHalt(_) => {
                let halted = self.apply(before).is_ok_and(|after| after.halt.is_some());
                (
                    LockHistoryAction::Resumed,
                    String::new(),
                    if halted { "still halted" } else { "" }.to_owned(),
                )
            }
            SemaphoreAdminOp::Order(_) => {
                (LockHistoryAction::Ordered, String::new(), String::new())
            }
            SemaphoreAdminOp::WithdrawOrder { .. } => {
                (LockHistoryAction::OrderEnded, String::new(), String::new())
            }
            SemaphoreAdminOp::MarkOverdue { node, .. } => {
                (LockHistoryAction::Overdue, node.clone(), holder_name(node))
            }
        };
        let release = match &self.op {
            SemaphoreAdminOp::Halt { halt, .. } => halt.release.clone(),
            SemaphoreAdminOp::Lock(holder) => holder.release.clone(),
            _ => None,
        };
        let (by, reason) = (self.by.to_string(), self.reason.clone());
        LockHistoryEntry { at, action, node, name, by, reason, release }
    }
}
