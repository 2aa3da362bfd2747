//! The layout of lockkeeper's keys in etcd.

use lockkeeper_core::lock::turn::LockWatchTarget;
use lockkeeper_fleet::documents::DocumentId;

/// Builds the etcd key names for one fleet.
#[derive(Clone, Debug)]
pub(super) struct KeyLayout {
    prefix: String,
}

/// An inclusive range of etcd keys that one watch covers.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct KeyRange {
    pub(super) from: String,
    pub(super) last: String,
}

impl KeyRange {
    fn single(key: String) -> Self {
        Self { from: key.clone(), last: key }
    }
}

impl KeyLayout {
    pub(super) fn new(prefix: &str) -> Self {
        Self { prefix: prefix.trim_end_matches('/').to_owned() }
    }

    /// Returns the key prefix of all lock groups.
    pub(super) fn groups_prefix(&self) -> String {
        format!("{}/groups/", self.prefix)
    }

    /// Returns the name of the lock group that `key` belongs to.
    pub(super) fn group_from_key<'a>(&self, key: &'a str) -> Option<&'a str> {
        key.strip_prefix(&self.groups_prefix())?.split_once('/').map(|(group, _)| group)
    }

    /// Returns the key of a group's semaphore. It has no lease, so that it survives the holder's
    /// reboot.
    pub(super) fn semaphore_key(&self, group: &str) -> String {
        self.key_in_group(group, "slots")
    }

    /// Returns the key that exists during a group's settle time after a slot is released. The key's
    /// lease measures that time.
    pub(super) fn settle_time_key(&self, group: &str) -> String {
        self.key_in_group(group, "settle")
    }

    /// Returns the key that exists during a group's longest timed halt; the key's lease measures
    /// that time. It is also the prefix of the keys of shorter halts.
    pub(super) fn timed_halt_key(&self, group: &str) -> String {
        self.key_in_group(group, "halt")
    }

    /// Returns the key prefix of all tickets in a group's queue.
    pub(super) fn queue_prefix(&self, group: &str) -> String {
        self.key_in_group(group, "queue/")
    }

    /// Returns the key of a node's queue ticket. The waiter keeps the key's lease alive.
    pub(super) fn queue_ticket_key(&self, group: &str, node: &str) -> String {
        self.key_in_group(group, &format!("queue/{}", encode_node_id(node)))
    }

    /// Returns the key that stores the create revision of the most recently admitted ticket.
    pub(super) fn last_admitted_ticket_key(&self, group: &str) -> String {
        self.key_in_group(group, "served")
    }

    /// Returns the key that exists while `node` holds a slot. Its modification revision is the
    /// fencing token; the semaphore's own revision is unsuitable, because it changes when other
    /// holders come and go.
    pub(super) fn slot_holder_key(&self, group: &str, node: &str) -> String {
        self.key_in_group(group, &format!("holder/{}", encode_node_id(node)))
    }

    /// Returns the key prefix of a group's history entries.
    pub(super) fn history_prefix(&self, group: &str) -> String {
        self.key_in_group(group, "history/")
    }

    /// Returns the key of the history entry for a change that is based on a read at `revision`.
    pub(super) fn history_entry_key(&self, group: &str, revision: i64) -> String {
        self.key_in_group(group, &format!("history/{revision:020}"))
    }

    /// Returns the key prefix of the package lists that a group's canaries have verified.
    pub(super) fn canary_records_prefix(&self, group: &str) -> String {
        self.key_in_group(group, "verified/")
    }

    /// Returns the key of the package list that `node` has verified. It has no lease, so it stays
    /// valid while the node is down.
    pub(super) fn canary_record_key(&self, group: &str, node: &str) -> String {
        self.key_in_group(group, &format!("verified/{}", encode_node_id(node)))
    }

    /// Returns the key of a value that all groups share, such as the quarantine.
    pub(super) fn value_key(&self, name: &str) -> String {
        format!("{}/{name}", self.prefix)
    }

    /// Returns the key prefix of all node status records.
    pub(super) fn nodes_prefix(&self) -> String {
        format!("{}/nodes/", self.prefix)
    }

    /// Returns the key of a node's status record.
    pub(super) fn node_record_key(&self, node: &str) -> String {
        format!("{}/nodes/{node}", self.prefix)
    }

    /// Returns the key that tells load balancers whether `node` is in service.
    pub(super) fn in_service_key(&self, node: &str) -> String {
        format!("{}/service/{node}", self.prefix)
    }

    /// Returns the key prefix of the node addresses that load balancers use.
    pub(super) fn addresses_prefix(&self) -> String {
        format!("{}/address/", self.prefix)
    }

    /// Returns the key of the address, without a port, at which load balancers reach `node`. It has
    /// no lease, so it stays while the node is down.
    pub(super) fn node_address_key(&self, node: &str) -> String {
        format!("{}/address/{node}", self.prefix)
    }

    /// Returns the key that gives load balancers the host name of `node`.
    pub(super) fn host_name_key(&self, node: &str) -> String {
        format!("{}/name/{node}", self.prefix)
    }

    /// Returns the key prefix of all heartbeat keys.
    pub(super) fn heartbeats_prefix(&self) -> String {
        format!("{}/alive/", self.prefix)
    }

    /// Returns the heartbeat key, which exists while the agent on `node` is running.
    pub(super) fn heartbeat_key(&self, node: &str) -> String {
        format!("{}/alive/{node}", self.prefix)
    }

    /// Returns the key that lists the nodes without a heartbeat, and how long each has been
    /// missing.
    pub(super) fn missing_nodes_key(&self) -> String {
        format!("{}/missed", self.prefix)
    }

    /// Returns the key that exists until the next scan for missing nodes is due. The key's lease
    /// measures the interval.
    pub(super) fn recent_missing_node_scan_key(&self) -> String {
        format!("{}/missed-lately", self.prefix)
    }

    /// Returns the key prefix of the status records that hubs store for their clients.
    pub(super) fn hub_client_records_prefix(&self) -> String {
        format!("{}/clients/", self.prefix)
    }

    /// Returns the key of the status record that a hub stores for its client `node`.
    pub(super) fn hub_client_record_key(&self, node: &str) -> String {
        self.hub_client_records_prefix() + &encode_node_id(node)
    }

    pub(super) fn documents_prefix(&self) -> String {
        format!("{}/documents/", self.prefix)
    }

    pub(super) fn document_key(&self, id: DocumentId) -> String {
        format!("{}{id}", self.documents_prefix())
    }

    /// Returns the key that exists until the next search for unused documents is due.
    pub(super) fn recent_document_sweep_key(&self) -> String {
        format!("{}/documents-swept", self.prefix)
    }

    /// Returns the key that names the elected notification sender. It is attached to the sender's
    /// lease.
    pub(super) fn notification_sender_key(&self) -> String {
        format!("{}/sender", self.prefix)
    }

    /// Returns the key that records which notifications have been reported and which are still
    /// undelivered.
    pub(super) fn notification_outbox_key(&self) -> String {
        format!("{}/outbox", self.prefix)
    }

    /// Returns the key range that a waiter must watch to notice a change of `awaited`.
    pub(super) fn watch_range(&self, awaited: &LockWatchTarget) -> KeyRange {
        match awaited {
            // The settle and slots keys are adjacent and always awaited together, so one watch
            // covers both.
            LockWatchTarget::Slots(group) | LockWatchTarget::Settle(group) => {
                KeyRange { from: self.settle_time_key(group), last: self.semaphore_key(group) }
            }
            LockWatchTarget::Halt(group) => KeyRange::single(self.timed_halt_key(group)),
            LockWatchTarget::Ticket(group, node) => {
                KeyRange::single(self.queue_ticket_key(group, node))
            }
        }
    }

    fn key_in_group(&self, group: &str, suffix: &str) -> String {
        format!("{}/groups/{group}/{suffix}", self.prefix)
    }
}

/// Percent-encodes a node id for use as a key segment. Agents' ids are hexadecimal and stay
/// unchanged, but a FleetLock client's id may be any text.
fn encode_node_id(node: &str) -> String {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
    let part = |byte: u8| {
        if plain(byte) { char::from(byte).to_string() } else { format!("%{byte:02X}") }
    };
    node.bytes().map(part).collect()
}

/// Decodes a percent-encoded key segment into a node id.
pub(super) fn decode_node_id(segment: &str) -> String {
    let mut parts = segment.split('%');
    let mut bytes = parts.next().unwrap_or_default().as_bytes().to_vec();
    for part in parts {
        match part
            .split_at_checked(2)
            .and_then(|(hex, rest)| Some((u8::from_str_radix(hex, 16).ok()?, rest)))
        {
            Some((byte, rest)) => {
                bytes.push(byte);
                bytes.extend_from_slice(rest.as_bytes());
            }
            None => bytes.extend_from_slice(format!("%{part}").as_bytes()),
        }
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_match_the_documented_layout() {
        let keys = KeyLayout::new("/lockkeeper/v1/");
        assert_eq!(keys.semaphore_key("default"), "/lockkeeper/v1/groups/default/slots");
        assert_eq!(keys.queue_ticket_key("db", "ab"), "/lockkeeper/v1/groups/db/queue/ab");
        assert_eq!(keys.node_record_key("ab"), "/lockkeeper/v1/nodes/ab");
        assert!(keys.queue_ticket_key("db", "ab").starts_with(&keys.queue_prefix("db")));
        assert_eq!(keys.group_from_key(&keys.queue_ticket_key("db", "ab")), Some("db"));
        assert_eq!(keys.group_from_key(&keys.node_record_key("ab")), None);
    }

    #[test]
    fn no_other_key_sorts_between_settle_and_slots() {
        let keys = KeyLayout::new("/p");
        let KeyRange { from, last } = keys.watch_range(&LockWatchTarget::Slots("g".into()));
        assert_eq!((from.as_str(), last.as_str()), ("/p/groups/g/settle", "/p/groups/g/slots"));
        let others = [
            keys.last_admitted_ticket_key("g"),
            keys.timed_halt_key("g"),
            keys.queue_ticket_key("g", "n"),
            keys.slot_holder_key("g", "n"),
            keys.history_entry_key("g", 1),
            keys.canary_record_key("g", "n"),
            keys.semaphore_key("h"),
        ];
        assert!(others.iter().all(|key| *key < from || *key > last));
    }

    #[test]
    fn any_node_id_round_trips_as_one_key_segment() {
        let keys = KeyLayout::new("/p");
        assert_eq!(keys.queue_ticket_key("g", "a/b %ü"), "/p/groups/g/queue/a%2Fb%20%25%C3%BC");
        for id in
            ["69d27b356a94476da859461d3a3bc6fd", "a/b", "../x", "%", "%2F", "ü\n", "a b", "%%zz"]
        {
            let key = keys.slot_holder_key("g", id);
            let part = key.strip_prefix("/p/groups/g/holder/").unwrap();
            assert!(!part.contains('/') && decode_node_id(part) == id, "{id:?} {part}");
        }
        assert_eq!(
            decode_node_id("100%"),
            "100%",
            "a key that another program wrote is left as is"
        );
    }

    #[test]
    fn history_keys_sort_by_revision() {
        let keys = KeyLayout::new("/p");
        assert!(keys.history_entry_key("g", 9) < keys.history_entry_key("g", 10));
    }
}
