//! Finds a waiter's predecessor in the queue: the one ticket that the waiter has to watch.
//!
//! etcd indexes keys by name, so sorting a queue by create revision reads the entire queue. A
//! waiter normally does that only once, when it joins.

use etcd_client::{GetOptions, GetResponse, KeyValue, SortOrder, SortTarget, TxnOp};
use lockkeeper_core::lock::{
    semaphore::Ticket,
    turn::{GroupLook, Place},
};

use super::keys::{self, Keys};

/// The waiter's predecessor cannot be determined without searching the queue.
pub(super) struct Unclear;

/// How to find the ticket that is ahead of ours in the queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Line {
    /// Read the oldest ticket in the queue; unless it is ours, it is ahead of us.
    First,
    /// Read the two newest tickets, and take the newest one that is not ours. Used when our ticket
    /// has just been created or does not exist.
    Youngest,
    /// Read the newest ticket that is older than ours, whose create revision is given.
    Before(i64),
    /// Check that the known predecessor, identified by node and create revision, is still queued.
    /// This needs no search of the queue.
    Behind { node: String, create: i64 },
    /// Read nothing: our ticket is at the head of the queue, and stays there.
    Head,
}

impl Line {
    /// Returns the etcd reads that find the predecessor.
    pub(super) fn reads(&self, keys: &Keys, group: &str) -> Vec<TxnOp> {
        let sorted = |order, limit| {
            GetOptions::new().with_prefix().with_sort(SortTarget::Create, order).with_limit(limit)
        };
        let queue = |how| vec![TxnOp::get(keys.queue(group), Some(how))];
        match self {
            Self::First => queue(sorted(SortOrder::Ascend, 1)),
            Self::Youngest => queue(sorted(SortOrder::Descend, 2)),
            Self::Before(create) => {
                queue(sorted(SortOrder::Descend, 1).with_max_create_revision(create - 1))
            }
            Self::Behind { node, .. } => {
                [keys.ticket(group, node), keys.served(group)].map(|k| TxnOp::get(k, None)).into()
            }
            Self::Head => Vec::new(),
        }
    }

    /// Extracts the predecessor of the ticket at `own_key` from the responses to
    /// [`Self::read_ops`].
    pub(super) fn ahead(
        &self,
        keys: &Keys,
        group: &str,
        own: &str,
        reads: &[&GetResponse],
    ) -> Result<Option<Place>, Unclear> {
        let found = reads.first().map(|get| get.kvs()).unwrap_or_default();
        let other = found.iter().find(|kv| kv.key() != own.as_bytes());
        let place = other.map(|kv| place(keys, group, kv));
        match self {
            Self::First | Self::Youngest | Self::Before(_) | Self::Head => Ok(place),
            Self::Behind { create, .. } => {
                let stands = place.filter(|place| place.create == *create);
                // Only the head of the queue is admitted, so if our predecessor was admitted, we
                // are now the head.
                let served = reads.get(1).and_then(|get| get.kvs().first());
                let admitted = served.is_some_and(|kv| kv.value() == create.to_string().as_bytes());
                if stands.is_some() || admitted { Ok(stands) } else { Err(Unclear) }
            }
        }
    }

    /// Returns the query for the next read, given a group snapshot in which the predecessor is
    /// known.
    pub(super) fn after(group: &GroupLook) -> Self {
        match &group.ahead {
            None => Self::Head,
            Some(place) => Self::Behind { node: place.ticket.node.clone(), create: place.create },
        }
    }
}

/// Parses a stored queue ticket. An unparsable ticket keeps its position, under the node id in its
/// key.
pub(super) fn ticket(keys: &Keys, group: &str, kv: &KeyValue) -> Ticket {
    let key = String::from_utf8_lossy(kv.key());
    let node = keys::node_of(key.strip_prefix(&keys.queue(group)).unwrap_or(&key));
    let mut ticket = serde_json::from_slice(kv.value()).unwrap_or_else(|_| Ticket {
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
pub(super) fn place(keys: &Keys, group: &str, kv: &KeyValue) -> Place {
    Place {
        ticket: ticket(keys, group, kv),
        create: kv.create_revision(),
        changed: kv.mod_revision(),
        lease: kv.lease(),
    }
}
