//! Finds a waiter's predecessor in the queue: the one ticket that the waiter has to watch.
//!
//! etcd indexes keys by name, so sorting a queue by create revision reads the entire queue. A
//! waiter normally does that only once, when it joins.

use etcd_client::{GetOptions, GetResponse, KeyValue, SortOrder, SortTarget, TxnOp};
use lockkeeper_core::lock::{
    semaphore::LockQueueTicket,
    turn::{StoredTicket, WaiterGroupSnapshot},
};

use super::keys::{self, KeyLayout};

/// The waiter's predecessor cannot be determined without searching the queue.
pub(super) struct PredecessorSearchNeeded;

/// How to find the ticket that is ahead of ours in the queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum PredecessorQuery {
    /// Read the oldest ticket in the queue; unless it is ours, it is ahead of us.
    Oldest,
    /// Read the two newest tickets, and take the newest one that is not ours. Used when our ticket
    /// has just been created or does not exist.
    Newest,
    /// Read the newest ticket that is older than ours, whose create revision is given.
    OlderThan(i64),
    /// Check that the known predecessor, identified by node and create revision, is still queued.
    /// This needs no search of the queue.
    Known { node: String, create: i64 },
    /// Read nothing: our ticket is at the head of the queue, and stays there.
    AtHead,
}

impl PredecessorQuery {
    /// Returns the etcd reads that find the predecessor.
    pub(super) fn read_ops(&self, keys: &KeyLayout, group: &str) -> Vec<TxnOp> {
        let sorted = |order, limit| {
            GetOptions::new().with_prefix().with_sort(SortTarget::Create, order).with_limit(limit)
        };
        let queue = |options| vec![TxnOp::get(keys.queue_prefix(group), Some(options))];
        match self {
            Self::Oldest => queue(sorted(SortOrder::Ascend, 1)),
            Self::Newest => queue(sorted(SortOrder::Descend, 2)),
            Self::OlderThan(create) => {
                queue(sorted(SortOrder::Descend, 1).with_max_create_revision(create - 1))
            }
            Self::Known { node, .. } => {
                [keys.queue_ticket_key(group, node), keys.last_admitted_ticket_key(group)]
                    .map(|k| TxnOp::get(k, None))
                    .into()
            }
            Self::AtHead => Vec::new(),
        }
    }

    /// Extracts the predecessor of the ticket at `own_key` from the responses to
    /// [`Self::read_ops`].
    pub(super) fn find_predecessor(
        &self,
        keys: &KeyLayout,
        group: &str,
        own_key: &str,
        reads: &[GetResponse],
    ) -> Result<Option<StoredTicket>, PredecessorSearchNeeded> {
        let found = reads.first().map_or_default(GetResponse::kvs);
        let other = found.iter().find(|kv| kv.key() != own_key.as_bytes());
        let place = other.map(|kv| parse_queued_ticket(keys, group, kv));
        match self {
            Self::Oldest | Self::Newest | Self::OlderThan(_) | Self::AtHead => Ok(place),
            Self::Known { create, .. } => {
                let still_queued = place.filter(|place| place.create_revision == *create);
                // Only the head of the queue is admitted, so if our predecessor was admitted, we
                // are now the head.
                let served = reads.get(1).and_then(|get| get.kvs().first());
                let admitted = served.is_some_and(|kv| kv.value() == create.to_string().as_bytes());
                if still_queued.is_some() || admitted {
                    Ok(still_queued)
                } else {
                    Err(PredecessorSearchNeeded)
                }
            }
        }
    }

    /// Returns the query for the next read, given a group snapshot in which the predecessor is
    /// known.
    pub(super) fn from_snapshot(group: &WaiterGroupSnapshot) -> Self {
        match &group.ticket_ahead {
            None => Self::AtHead,
            Some(place) => {
                Self::Known { node: place.ticket.node.clone(), create: place.create_revision }
            }
        }
    }
}

/// Parses a stored queue ticket. An unparsable ticket keeps its position, under the node id in its
/// key.
pub(super) fn parse_ticket(keys: &KeyLayout, group: &str, kv: &KeyValue) -> LockQueueTicket {
    let key = String::from_utf8_lossy(kv.key());
    let node = keys::decode_node_id(key.strip_prefix(&keys.queue_prefix(group)).unwrap_or(&key));
    let mut ticket = serde_json::from_slice(kv.value()).unwrap_or_else(|_| LockQueueTicket {
        node: node.clone(),
        name: node.clone(),
        nonce: String::new(),
        reason: "(cannot parse this ticket)".to_owned(),
        release: None,
    });
    ticket.node = node;
    ticket
}

/// Parses a stored queue ticket together with its revisions and lease.
pub(super) fn parse_queued_ticket(keys: &KeyLayout, group: &str, kv: &KeyValue) -> StoredTicket {
    StoredTicket {
        ticket: parse_ticket(keys, group, kv),
        create_revision: kv.create_revision(),
        mod_revision: kv.mod_revision(),
        lease: kv.lease(),
    }
}
