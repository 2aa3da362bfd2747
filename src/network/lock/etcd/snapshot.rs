//! Builds a waiter's snapshot of its lock groups (`QueueSnapshot`) from etcd responses, and updates it
//! from watch events. This module does no I/O.

use std::collections::BTreeMap;

use etcd_client::{GetResponse, KeyValue, ResponseHeader, TxnOp, TxnOpResponse, TxnResponse};
use lockkeeper_core::lock::{
    semaphore::{GroupSemaphore, LockSlotHolder},
    turn::{LockQueueSnapshot, WaiterGroupSnapshot},
};

use super::{
    keys::KeyLayout,
    predecessor::{PredecessorQuery, parse_queued_ticket},
    watch::KeyChange,
};
use crate::{error::LockStoreError, stored::parse_stored_semaphore};

/// Builds the etcd reads for a snapshot of one node's lock groups, and parses the response.
pub(super) struct QueueSnapshotQuery<'a> {
    keys: &'a KeyLayout,
    node: &'a str,
    groups: Vec<(&'a str, PredecessorQuery)>,
}

impl<'a> QueueSnapshotQuery<'a> {
    pub(super) fn new(
        keys: &'a KeyLayout,
        node: &'a str,
        groups: impl Iterator<Item = (&'a str, PredecessorQuery)>,
    ) -> Self {
        Self { keys, node, groups: groups.collect() }
    }

    /// Returns the etcd reads that make up the snapshot.
    pub(super) fn read_ops(&self) -> Vec<TxnOp> {
        let group_ops = |(group, predecessor_query): &(&str, PredecessorQuery)| {
            let key_reads = self.group_keys(group).map(|key| TxnOp::get(key, None));
            key_reads
                .into_iter()
                .chain(predecessor_query.read_ops(self.keys, group))
                .collect::<Vec<_>>()
        };
        self.groups.iter().flat_map(group_ops).collect()
    }

    fn group_keys(&self, group: &str) -> [String; 5] {
        let Self { keys, node, .. } = self;
        [
            keys.semaphore_key(group),
            keys.settle_time_key(group),
            keys.timed_halt_key(group),
            keys.slot_holder_key(group, node),
            keys.queue_ticket_key(group, node),
        ]
    }

    /// Parses the response to [`Self::read_ops`], which must come last in the transaction. Returns
    /// `None` if the waiter's predecessor can only be found by searching the queue.
    pub(super) fn parse_response(
        &self,
        response: &TxnResponse,
    ) -> Result<Option<LockQueueSnapshot>, LockStoreError> {
        let responses = response.op_responses();
        let mut reads: Vec<_> = responses.iter().filter_map(as_get_response).collect();
        let mut groups = BTreeMap::new();
        for (group, predecessor_query) in &self.groups {
            let expected =
                self.group_keys(group).len() + predecessor_query.read_ops(self.keys, group).len();
            if reads.len() < expected {
                return Err(incomplete_response_error(&self.keys.semaphore_key(group)));
            }
            let rest = reads.split_off(expected);
            let Some(snapshot) = self.parse_group(group, predecessor_query, &reads)? else {
                return Ok(None);
            };
            groups.insert((*group).to_owned(), snapshot);
            reads = rest;
        }
        Ok(Some(LockQueueSnapshot {
            revision: response.header().map_or(0, ResponseHeader::revision),
            groups,
        }))
    }

    fn parse_group(
        &self,
        group: &str,
        predecessor_query: &PredecessorQuery,
        reads: &[&GetResponse],
    ) -> Result<Option<WaiterGroupSnapshot>, LockStoreError> {
        let [slots, settle, halt, holder, own, queue @ ..] = reads else {
            return Err(incomplete_response_error(&self.keys.semaphore_key(group)));
        };
        let own_key = self.keys.queue_ticket_key(group, self.node);
        let (slots, revision) = parse_semaphore(&self.keys.semaphore_key(group), slots)?;
        let Ok(ahead) = predecessor_query.find_predecessor(self.keys, group, &own_key, queue)
        else {
            return Ok(None);
        };
        Ok(Some(WaiterGroupSnapshot {
            slots,
            revision,
            settling: !settle.kvs().is_empty(),
            timed_halt_active: !halt.kvs().is_empty(),
            token: holder.kvs().first().map_or(0, KeyValue::mod_revision),
            own_ticket: own.kvs().first().map(|kv| parse_queued_ticket(self.keys, group, kv)),
            ticket_ahead: ahead,
        }))
    }
}

/// Applies watch events to a snapshot. Returns `None` if the snapshot must be read again: the
/// predecessor has left, a delayed admission of ours has committed, or an event is for an unknown
/// group.
pub(super) fn apply_key_changes_to_snapshot(
    mut snapshot: LockQueueSnapshot,
    keys: &KeyLayout,
    claim: &LockSlotHolder,
    changes: &[KeyChange],
) -> Result<Option<LockQueueSnapshot>, LockStoreError> {
    for change in changes.iter().filter(|c| c.revision > snapshot.revision) {
        let group = keys.group_from_key(&change.key).unwrap_or_default().to_owned();
        let Some(state) = snapshot.groups.get_mut(&group) else { return Ok(None) };
        if change.key == keys.semaphore_key(&group) {
            (state.slots, state.revision) = semaphore_from_change(change)?;
        } else if change.key == keys.settle_time_key(&group) {
            state.settling = change.value.is_some();
        } else if change.key == keys.timed_halt_key(&group) {
            state.timed_halt_active = change.value.is_some();
        } else if change.value.is_none()
            && state.ticket_ahead.as_ref().is_some_and(|ahead| {
                change.key == keys.queue_ticket_key(&group, &ahead.ticket.node)
            })
        {
            return Ok(None);
        }
    }
    let late_commit =
        snapshot.groups.values().any(|g| g.slots.is_held_by(&claim.node, &claim.nonce));
    Ok((!late_commit).then_some(snapshot))
}

/// Parses a group's semaphore and returns it with its modification revision. A missing key yields
/// an empty semaphore and revision 0.
pub(super) fn parse_semaphore(
    key: &str,
    response: &GetResponse,
) -> Result<(GroupSemaphore, i64), LockStoreError> {
    match response.kvs().first() {
        None => Ok((GroupSemaphore::default(), 0)),
        Some(kv) => Ok((parse_stored_semaphore(kv.value(), key)?, kv.mod_revision())),
    }
}

fn semaphore_from_change(change: &KeyChange) -> Result<(GroupSemaphore, i64), LockStoreError> {
    match &change.value {
        None => Ok((GroupSemaphore::default(), 0)),
        Some(value) => Ok((parse_stored_semaphore(value, &change.key)?, change.revision)),
    }
}

pub(super) fn incomplete_response_error(location: &str) -> LockStoreError {
    LockStoreError::Unusable { message: format!("{location}: etcd sent an incomplete response") }
}

/// Returns the result of a transaction operation if that operation was a read.
pub(super) fn as_get_response(response: &TxnOpResponse) -> Option<&GetResponse> {
    match response {
        TxnOpResponse::Get(get) => Some(get),
        TxnOpResponse::Put(_) | TxnOpResponse::Delete(_) | TxnOpResponse::Txn(_) => None,
    }
}

#[cfg(test)]
mod tests {

    use lockkeeper_core::lock::{
        semaphore::{LockQueueTicket, testing},
        turn::StoredTicket,
    };

    use super::*;

    fn sample_key_layout() -> KeyLayout {
        KeyLayout::new("/p")
    }

    fn sample_claim(node: &str) -> LockSlotHolder {
        testing::sample_lock_holder(node)
    }

    fn full_semaphore() -> GroupSemaphore {
        GroupSemaphore::default().admit(&sample_claim("other"), 0).unwrap()
    }

    fn snapshot_with_semaphore(slots: GroupSemaphore) -> LockQueueSnapshot {
        let group = WaiterGroupSnapshot { slots, revision: 9, ..WaiterGroupSnapshot::default() };
        LockQueueSnapshot { revision: 10, groups: [("g".to_owned(), group)].into() }
    }

    fn group_after_changes(
        look: LockQueueSnapshot,
        changes: &[KeyChange],
    ) -> Option<WaiterGroupSnapshot> {
        let after =
            apply_key_changes_to_snapshot(look, &sample_key_layout(), &sample_claim("me"), changes)
                .unwrap();
        after.map(|mut look| look.groups.remove("g").unwrap())
    }

    fn semaphore_key_change(slots: &GroupSemaphore, revision: i64) -> KeyChange {
        let value = Some(serde_json::to_vec(slots).unwrap());
        KeyChange { key: sample_key_layout().semaphore_key("g"), value, revision }
    }

    #[test]
    fn semaphore_changes_apply_only_if_newer_than_the_snapshot() {
        let freed = group_after_changes(
            snapshot_with_semaphore(full_semaphore()),
            &[semaphore_key_change(&GroupSemaphore::default(), 11)],
        )
        .unwrap();
        assert_eq!((freed.slots, freed.revision), (GroupSemaphore::default(), 11));
        let stale = group_after_changes(
            snapshot_with_semaphore(full_semaphore()),
            &[semaphore_key_change(&GroupSemaphore::default(), 10)],
        )
        .unwrap();
        assert_eq!((stale.slots, stale.revision), (full_semaphore(), 9));
    }

    #[test]
    fn separately_delivered_changes_of_one_revision_all_apply() {
        let settle = KeyChange {
            key: sample_key_layout().settle_time_key("g"),
            value: Some(vec![]),
            revision: 11,
        };
        let settling = apply_key_changes_to_snapshot(
            snapshot_with_semaphore(full_semaphore()),
            &sample_key_layout(),
            &sample_claim("me"),
            &[settle],
        )
        .unwrap()
        .unwrap();
        let both =
            group_after_changes(settling, &[semaphore_key_change(&GroupSemaphore::default(), 11)])
                .unwrap();
        assert_eq!((both.settling, both.slots.available_slots()), (true, 1));
    }

    #[test]
    fn expiry_of_a_timed_halt_updates_the_snapshot() {
        let mut halted = snapshot_with_semaphore(full_semaphore());
        halted.groups.get_mut("g").unwrap().timed_halt_active = true;
        let over =
            KeyChange { key: sample_key_layout().timed_halt_key("g"), value: None, revision: 11 };
        assert!(!group_after_changes(halted, &[over]).unwrap().timed_halt_active);
    }

    #[test]
    fn delayed_own_admission_forces_a_new_read() {
        let ours = GroupSemaphore::default().admit(&sample_claim("me"), 0).unwrap();
        assert_eq!(
            group_after_changes(
                snapshot_with_semaphore(GroupSemaphore::default()),
                &[semaphore_key_change(&ours, 12)]
            ),
            None
        );
    }

    #[test]
    fn predecessor_deletion_forces_a_new_read_but_renewal_does_not() {
        let change = |node, value| KeyChange {
            key: sample_key_layout().queue_ticket_key("g", node),
            value,
            revision: 11,
        };
        let second = || {
            let mut look = snapshot_with_semaphore(full_semaphore());
            let ticket = LockQueueTicket::from_claim(&sample_claim("a"));
            let ahead = StoredTicket { ticket, create_revision: 5, mod_revision: 5, lease: 7 };
            look.groups.get_mut("g").unwrap().ticket_ahead = Some(ahead);
            look
        };
        assert!(group_after_changes(second(), &[change("a", Some(vec![]))]).is_some());
        assert_eq!(group_after_changes(second(), &[change("a", None)]), None);
        assert!(
            group_after_changes(second(), &[change("b", None)]).is_some(),
            "a former predecessor is ignored"
        );
    }

    #[test]
    fn unparsable_semaphore_error_names_its_key() {
        let change = KeyChange {
            key: sample_key_layout().semaphore_key("g"),
            value: Some(b"{}".to_vec()),
            revision: 11,
        };
        let error = apply_key_changes_to_snapshot(
            snapshot_with_semaphore(full_semaphore()),
            &sample_key_layout(),
            &sample_claim("me"),
            &[change],
        )
        .unwrap_err();
        assert!(error.to_string().starts_with("/p/groups/g/slots: "), "{error}");
    }
}
