//! Builds a waiter's snapshot of its lock groups ([`Look`]) from etcd responses, and updates it
//! from watch events. This module does no I/O.

use std::collections::BTreeMap;

use etcd_client::{GetResponse, KeyValue, ResponseHeader, TxnOp, TxnOpResponse, TxnResponse};
use lockkeeper_core::lock::{
    semaphore::{GroupSemaphore, Holder},
    turn::{GroupSnapshot, QueueSnapshot},
};

use super::{
    keys::KeyLayout,
    predecessor::{PredecessorQuery, parse_queued_ticket},
    watch::KeyChange,
};
use crate::{error::StoreError, stored::parse_slots};

/// Builds the etcd reads for a snapshot of one node's lock groups, and parses the response.
pub(super) struct SnapshotQuery<'a> {
    keys: &'a KeyLayout,
    node: &'a str,
    groups: Vec<(&'a str, PredecessorQuery)>,
}

impl<'a> SnapshotQuery<'a> {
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
            keys.slots(group),
            keys.settle(group),
            keys.halt(group),
            keys.holder(group, node),
            keys.ticket(group, node),
        ]
    }

    /// Parses the response to [`Self::read_ops`], which must come last in the transaction. Returns
    /// `None` if the waiter's predecessor can only be found by searching the queue.
    pub(super) fn parse_response(
        &self,
        response: &TxnResponse,
    ) -> Result<Option<QueueSnapshot>, StoreError> {
        let responses = response.op_responses();
        let mut reads: Vec<_> = responses.iter().filter_map(as_get).collect();
        let mut groups = BTreeMap::new();
        for (group, predecessor_query) in &self.groups {
            let expected =
                self.group_keys(group).len() + predecessor_query.read_ops(self.keys, group).len();
            if reads.len() < expected {
                return Err(incomplete_response(&self.keys.slots(group)));
            }
            let rest = reads.split_off(expected);
            let Some(snapshot) = self.parse_group(group, predecessor_query, &reads)? else {
                return Ok(None);
            };
            groups.insert((*group).to_owned(), snapshot);
            reads = rest;
        }
        Ok(Some(QueueSnapshot {
            revision: response.header().map_or(0, ResponseHeader::revision),
            groups,
        }))
    }

    fn parse_group(
        &self,
        group: &str,
        predecessor_query: &PredecessorQuery,
        reads: &[&GetResponse],
    ) -> Result<Option<GroupSnapshot>, StoreError> {
        let [slots, settle, halt, holder, own, queue @ ..] = reads else {
            return Err(incomplete_response(&self.keys.slots(group)));
        };
        let own_key = self.keys.ticket(group, self.node);
        let (slots, revision) = parse_semaphore(&self.keys.slots(group), slots)?;
        let Ok(ahead) = predecessor_query.find_predecessor(self.keys, group, &own_key, queue)
        else {
            return Ok(None);
        };
        Ok(Some(GroupSnapshot {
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
pub(super) fn apply_changes(
    mut snapshot: QueueSnapshot,
    keys: &KeyLayout,
    claim: &Holder,
    changes: &[KeyChange],
) -> Result<Option<QueueSnapshot>, StoreError> {
    for change in changes.iter().filter(|c| c.revision > snapshot.revision) {
        let group = keys.group_from_key(&change.key).unwrap_or_default().to_owned();
        let Some(state) = snapshot.groups.get_mut(&group) else { return Ok(None) };
        if change.key == keys.slots(&group) {
            (state.slots, state.revision) = semaphore_from_change(change)?;
        } else if change.key == keys.settle(&group) {
            state.settling = change.value.is_some();
        } else if change.key == keys.halt(&group) {
            state.timed_halt_active = change.value.is_some();
        } else if change.value.is_none()
            && state
                .ticket_ahead
                .as_ref()
                .is_some_and(|ahead| change.key == keys.ticket(&group, &ahead.ticket.node))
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
) -> Result<(GroupSemaphore, i64), StoreError> {
    match response.kvs().first() {
        None => Ok((GroupSemaphore::default(), 0)),
        Some(kv) => Ok((parse_slots(kv.value(), key)?, kv.mod_revision())),
    }
}

fn semaphore_from_change(change: &KeyChange) -> Result<(GroupSemaphore, i64), StoreError> {
    match &change.value {
        None => Ok((GroupSemaphore::default(), 0)),
        Some(value) => Ok((parse_slots(value, &change.key)?, change.revision)),
    }
}

pub(super) fn incomplete_response(location: &str) -> StoreError {
    StoreError::Unusable { message: format!("{location}: etcd sent an incomplete response") }
}

/// Returns the result of a transaction operation if that operation was a read.
pub(super) fn as_get(response: &TxnOpResponse) -> Option<&GetResponse> {
    match response {
        TxnOpResponse::Get(get) => Some(get),
        TxnOpResponse::Put(_) | TxnOpResponse::Delete(_) | TxnOpResponse::Txn(_) => None,
    }
}

#[cfg(test)]
mod tests {

    use lockkeeper_core::lock::{
        semaphore::{Ticket, testing},
        turn::StoredTicket,
    };

    use super::*;

    fn keys() -> KeyLayout {
        KeyLayout::new("/p")
    }

    fn claim(node: &str) -> Holder {
        testing::holder(node)
    }

    fn full() -> GroupSemaphore {
        GroupSemaphore::default().admit(&claim("other"), 0).unwrap()
    }

    fn snapshot_with(slots: GroupSemaphore) -> QueueSnapshot {
        let group = GroupSnapshot { slots, revision: 9, ..GroupSnapshot::default() };
        QueueSnapshot { revision: 10, groups: [("g".to_owned(), group)].into() }
    }

    fn group_after_changes(look: QueueSnapshot, changes: &[KeyChange]) -> Option<GroupSnapshot> {
        let after = apply_changes(look, &keys(), &claim("me"), changes).unwrap();
        after.map(|mut look| look.groups.remove("g").unwrap())
    }

    fn slots_change(slots: &GroupSemaphore, revision: i64) -> KeyChange {
        let value = Some(serde_json::to_vec(slots).unwrap());
        KeyChange { key: keys().slots("g"), value, revision }
    }

    #[test]
    fn semaphore_changes_apply_only_if_newer_than_the_snapshot() {
        let freed = group_after_changes(
            snapshot_with(full()),
            &[slots_change(&GroupSemaphore::default(), 11)],
        )
        .unwrap();
        assert_eq!((freed.slots, freed.revision), (GroupSemaphore::default(), 11));
        let stale = group_after_changes(
            snapshot_with(full()),
            &[slots_change(&GroupSemaphore::default(), 10)],
        )
        .unwrap();
        assert_eq!((stale.slots, stale.revision), (full(), 9));
    }

    #[test]
    fn separately_delivered_changes_of_one_revision_all_apply() {
        let settle = KeyChange { key: keys().settle("g"), value: Some(vec![]), revision: 11 };
        let settling = apply_changes(snapshot_with(full()), &keys(), &claim("me"), &[settle])
            .unwrap()
            .unwrap();
        let both =
            group_after_changes(settling, &[slots_change(&GroupSemaphore::default(), 11)]).unwrap();
        assert_eq!((both.settling, both.slots.available_slots()), (true, 1));
    }

    #[test]
    fn expiry_of_a_timed_halt_updates_the_snapshot() {
        let mut halted = snapshot_with(full());
        halted.groups.get_mut("g").unwrap().timed_halt_active = true;
        let over = KeyChange { key: keys().halt("g"), value: None, revision: 11 };
        assert!(!group_after_changes(halted, &[over]).unwrap().timed_halt_active);
    }

    #[test]
    fn delayed_own_admission_forces_a_new_read() {
        let ours = GroupSemaphore::default().admit(&claim("me"), 0).unwrap();
        assert_eq!(
            group_after_changes(
                snapshot_with(GroupSemaphore::default()),
                &[slots_change(&ours, 12)]
            ),
            None
        );
    }

    #[test]
    fn predecessor_deletion_forces_a_new_read_but_renewal_does_not() {
        let change = |node, value| KeyChange { key: keys().ticket("g", node), value, revision: 11 };
        let second = || {
            let mut look = snapshot_with(full());
            let ticket = Ticket::from_claim(&claim("a"));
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
        let change =
            KeyChange { key: keys().slots("g"), value: Some(b"{}".to_vec()), revision: 11 };
        let error =
            apply_changes(snapshot_with(full()), &keys(), &claim("me"), &[change]).unwrap_err();
        assert!(error.to_string().starts_with("/p/groups/g/slots: "), "{error}");
    }
}
