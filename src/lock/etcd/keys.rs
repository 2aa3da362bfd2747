//! The layout of lockkeeper's keys in etcd.

use lockkeeper_core::lock::turn::Awaited;

/// Builds the etcd key names for one fleet.
#[derive(Clone, Debug)]
pub(super) struct Keys {
    prefix: String,
}

/// An inclusive range of etcd keys that one watch covers.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Range {
    pub(super) from: String,
    pub(super) last: String,
}

impl Range {
    fn one(key: String) -> Self {
        Self { from: key.clone(), last: key }
    }
}

impl Keys {
    pub(super) fn new(prefix: &str) -> Self {
        Self { prefix: prefix.trim_end_matches('/').to_owned() }
    }

    /// Returns the key prefix of all lock groups.
    pub(super) fn groups(&self) -> String {
        format!("{}/groups/", self.prefix)
    }

    /// Returns the name of the lock group that `key` belongs to.
    pub(super) fn group_of<'a>(&self, key: &'a str) -> Option<&'a str> {
        key.strip_prefix(&self.groups())?.split_once('/').map(|(group, _)| group)
    }

    /// Returns the key of a group's semaphore. It has no lease, so that it survives the holder's
    /// reboot.
    pub(super) fn slots(&self, group: &str) -> String {
        self.in_group(group, "slots")
    }

    /// Returns the key that exists during a group's settle time after a slot is released. The key's
    /// lease measures that time.
    pub(super) fn settle(&self, group: &str) -> String {
        self.in_group(group, "settle")
    }

    /// Returns the key that exists during a group's longest timed halt; the key's lease measures
    /// that time. It is also the prefix of the keys of shorter halts.
    pub(super) fn halt(&self, group: &str) -> String {
        self.in_group(group, "halt")
    }

    /// Returns the key prefix of all tickets in a group's queue.
    pub(super) fn queue(&self, group: &str) -> String {
        self.in_group(group, "queue/")
    }

    /// Returns the key of a node's queue ticket. The waiter keeps the key's lease alive.
    pub(super) fn ticket(&self, group: &str, node: &str) -> String {
        self.in_group(group, &format!("queue/{}", segment(node)))
    }

    /// Returns the key that stores the create revision of the most recently admitted ticket.
    pub(super) fn served(&self, group: &str) -> String {
        self.in_group(group, "served")
    }

    /// Returns the key that exists while `node` holds a slot. Its modification revision is the
    /// fencing token; the semaphore's own revision is unsuitable, because it changes when other
    /// holders come and go.
    pub(super) fn holder(&self, group: &str, node: &str) -> String {
        self.in_group(group, &format!("holder/{}", segment(node)))
    }

    /// Returns the key prefix of a group's history entries.
    pub(super) fn history(&self, group: &str) -> String {
        self.in_group(group, "history/")
    }

    /// Returns the key of the history entry for a change that is based on a read at `revision`.
    pub(super) fn entry(&self, group: &str, revision: i64) -> String {
        self.in_group(group, &format!("history/{revision:020}"))
    }

    /// Returns the key prefix of the package lists that a group's canaries have verified.
    pub(super) fn all_verified(&self, group: &str) -> String {
        self.in_group(group, "verified/")
    }

    /// Returns the key of the package list that `node` has verified. It has no lease, so it stays
    /// valid while the node is down.
    pub(super) fn verified(&self, group: &str, node: &str) -> String {
        self.in_group(group, &format!("verified/{}", segment(node)))
    }

    /// Returns the key prefix of all node status records.
    pub(super) fn nodes(&self) -> String {
        format!("{}/nodes/", self.prefix)
    }

    /// Returns the key of a node's status record.
    pub(super) fn node(&self, node: &str) -> String {
        format!("{}/nodes/{node}", self.prefix)
    }

    /// Returns the key that tells load balancers whether `node` is in service.
    pub(super) fn service(&self, node: &str) -> String {
        format!("{}/service/{node}", self.prefix)
    }

    /// Returns the key prefix of the node addresses that load balancers use.
    pub(super) fn addresses(&self) -> String {
        format!("{}/address/", self.prefix)
    }

    /// Returns the key of the address, without a port, at which load balancers reach `node`. It has
    /// no lease, so it stays while the node is down.
    pub(super) fn address(&self, node: &str) -> String {
        format!("{}/address/{node}", self.prefix)
    }

    /// Returns the key that gives load balancers the host name of `node`.
    pub(super) fn name(&self, node: &str) -> String {
        format!("{}/name/{node}", self.prefix)
    }

    /// Returns the key prefix of all heartbeat keys.
    pub(super) fn all_alive(&self) -> String {
        format!("{}/alive/", self.prefix)
    }

    /// Returns the heartbeat key, which exists while the agent on `node` is running.
    pub(super) fn alive(&self, node: &str) -> String {
        format!("{}/alive/{node}", self.prefix)
    }

    /// Returns the key that lists the nodes without a heartbeat, and how long each has been
    /// missing.
    pub(super) fn missed(&self) -> String {
        format!("{}/missed", self.prefix)
    }

    /// Returns the key that exists until the next scan for missing nodes is due. The key's lease
    /// measures the interval.
    pub(super) fn missed_lately(&self) -> String {
        format!("{}/missed-lately", self.prefix)
    }

    /// Returns the key prefix of the status records that hubs store for their clients.
    pub(super) fn clients(&self) -> String {
        format!("{}/clients/", self.prefix)
    }

    /// Returns the key of the status record that a hub stores for its client `node`.
    pub(super) fn client(&self, node: &str) -> String {
        self.clients() + &segment(node)
    }

    /// Returns the key that names the elected notification sender. It is attached to the sender's
    /// lease.
    pub(super) fn sender(&self) -> String {
        format!("{}/sender", self.prefix)
    }

    /// Returns the key that records which notifications have been reported and which are still
    /// undelivered.
    pub(super) fn outbox(&self) -> String {
        format!("{}/outbox", self.prefix)
    }

    /// Returns the key range that a waiter must watch to notice a change of `awaited`.
    pub(super) fn awaited(&self, awaited: &Awaited) -> Range {
        match awaited {
            // The settle and slots keys are adjacent and always awaited together, so one watch
            // covers both.
            Awaited::Slots(group) | Awaited::Settle(group) => {
                Range { from: self.settle(group), last: self.slots(group) }
            }
            Awaited::Halt(group) => Range::one(self.halt(group)),
            Awaited::Ticket(group, node) => Range::one(self.ticket(group, node)),
        }
    }

    fn in_group(&self, group: &str, what: &str) -> String {
        format!("{}/groups/{group}/{what}", self.prefix)
    }
}

/// Percent-encodes a node id for use as a key segment. Agents' ids are hexadecimal and stay
/// unchanged, but a FleetLock client's id may be any text.
fn segment(node: &str) -> String {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
    let part = |byte: u8| {
        if plain(byte) { char::from(byte).to_string() } else { format!("%{byte:02X}") }
    };
    node.bytes().map(part).collect()
}

/// Decodes a percent-encoded key segment into a node id.
pub(super) fn node_of(segment: &str) -> String {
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
    fn keys_are_where_the_design_puts_them() {
        let keys = Keys::new("/lockkeeper/v1/");
        assert_eq!(keys.slots("default"), "/lockkeeper/v1/groups/default/slots");
        assert_eq!(keys.ticket("db", "ab"), "/lockkeeper/v1/groups/db/queue/ab");
        assert_eq!(keys.node("ab"), "/lockkeeper/v1/nodes/ab");
        assert!(keys.ticket("db", "ab").starts_with(&keys.queue("db")));
        assert_eq!(keys.group_of(&keys.ticket("db", "ab")), Some("db"));
        assert_eq!(keys.group_of(&keys.node("ab")), None);
    }

    #[test]
    fn no_other_key_is_between_settle_time_and_slots() {
        let keys = Keys::new("/p");
        let Range { from, last } = keys.awaited(&Awaited::Slots("g".into()));
        assert_eq!((from.as_str(), last.as_str()), ("/p/groups/g/settle", "/p/groups/g/slots"));
        let others = [
            keys.served("g"),
            keys.halt("g"),
            keys.ticket("g", "n"),
            keys.holder("g", "n"),
            keys.entry("g", 1),
            keys.verified("g", "n"),
            keys.slots("h"),
        ];
        assert!(others.iter().all(|key| *key < from || *key > last));
    }

    #[test]
    fn any_text_can_be_a_node_id_and_is_one_part_of_a_key() {
        let keys = Keys::new("/p");
        assert_eq!(keys.ticket("g", "a/b %ü"), "/p/groups/g/queue/a%2Fb%20%25%C3%BC");
        for id in
            ["69d27b356a94476da859461d3a3bc6fd", "a/b", "../x", "%", "%2F", "ü\n", "a b", "%%zz"]
        {
            let key = keys.holder("g", id);
            let part = key.strip_prefix("/p/groups/g/holder/").unwrap();
            assert!(!part.contains('/') && node_of(part) == id, "{id:?} {part}");
        }
        assert_eq!(node_of("100%"), "100%", "a key that another program wrote is left as is");
    }

    #[test]
    fn entries_of_a_history_sort_by_revision() {
        let keys = Keys::new("/p");
        assert!(keys.entry("g", 9) < keys.entry("g", 10));
    }
}
