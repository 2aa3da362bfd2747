//! Reconstructs the state of the lock's etcd keys at one revision of a trace.

use std::collections::{BTreeMap, BTreeSet};

use lockkeeper_core::lock::semaphore::{GroupSemaphore, LockSlotHolder};

use super::{Intent, KeyWrite};

/// The state of one lock group at some revision.
#[derive(Clone, Debug, Default)]
pub struct Group {
    pub slots: GroupSemaphore,
    pub tickets: BTreeMap<String, QueuedTicket>,
    /// The per-holder etcd keys, by node id.
    pub holders: BTreeMap<String, HolderKey>,
    pub settling: bool,
    /// Whether the key of a timed halt still exists, meaning that the halt has not expired.
    pub halt_unexpired: bool,
}

/// A ticket's position in the queue (its create revision) and its lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueuedTicket {
    pub create_revision: i64,
    pub lease: i64,
}

/// The etcd key, separate from the semaphore, whose revision records when a holder was admitted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HolderKey {
    pub nonce: String,
    /// The revision at which the key was last modified.
    pub revision: i64,
    pub lease: i64,
}

/// The state of all lock groups at some revision, with every actor's current intent.
#[derive(Clone, Debug, Default)]
pub struct LockSnapshot {
    pub groups: BTreeMap<String, Group>,
    pub intents: BTreeMap<String, Intent>,
}

/// A summary of the keys that one etcd revision wrote.
#[derive(Clone, Debug, Default)]
pub struct RevisionWrites {
    /// Groups whose semaphore key was written.
    pub slots: BTreeSet<String>,
    /// Groups whose semaphore key was written with a lease.
    pub leased: BTreeSet<String>,
    /// Groups whose settle period started, with the lease of the settle key.
    pub settle: BTreeMap<String, i64>,
    /// Groups that got a new history entry.
    pub history: BTreeSet<String>,
    /// History keys that already existed and were overwritten.
    pub overwritten: Vec<String>,
}

impl Group {
    /// Returns the group's semaphore, with an expired timed halt removed.
    pub fn effective(&self) -> GroupSemaphore {
        self.slots.without_expired_halts(self.halt_unexpired)
    }

    /// Returns the node at the front of the queue.
    pub fn head(&self) -> Option<&str> {
        let first = self.tickets.iter().min_by_key(|(_, ticket)| ticket.create_revision);
        first.map(|(node, _)| node.as_str())
    }

    /// Returns the holders that were not present in `before`. A different nonce counts as a new
    /// holder.
    pub fn new_holders_since<'a>(
        &'a self,
        before: &'a Self,
    ) -> impl Iterator<Item = &'a LockSlotHolder> {
        self.slots.holders.iter().filter(|h| !before.slots.is_held_by(&h.node, &h.nonce))
    }
}

impl LockSnapshot {
    /// Applies the changes of one revision.
    ///
    /// # Errors
    /// If a value cannot be parsed.
    pub fn apply(
        &mut self,
        prefix: &str,
        revision: i64,
        changes: &[KeyWrite],
    ) -> Result<RevisionWrites, String> {
        let mut written = RevisionWrites::default();
        for change in changes {
            let Some(path) = change.key.strip_prefix(prefix).and_then(|k| k.strip_prefix('/'))
            else {
                continue;
            };
            if let Some(actor) = path.strip_prefix("intents/") {
                let intent = change.value.as_deref().map(parse).transpose()?;
                self.intents.insert(actor.to_owned(), intent.unwrap_or(Intent::Rest));
            } else if let Some((name, key)) =
                path.strip_prefix("groups/").and_then(|p| p.split_once('/'))
            {
                let group = self.groups.entry(name.to_owned()).or_default();
                group.apply(name, key, revision, change, &mut written)?;
            }
        }
        Ok(written)
    }
}

impl Group {
    fn apply(
        &mut self,
        name: &str,
        key: &str,
        revision: i64,
        change: &KeyWrite,
        written: &mut RevisionWrites,
    ) -> Result<(), String> {
        let (value, lease) = (change.value.as_deref(), change.lease);
        if key == "slots" {
            self.slots = value.map(parse).transpose()?.unwrap_or_default();
            written.slots.insert(name.to_owned());
            if lease != 0 {
                written.leased.insert(name.to_owned());
            }
        } else if key == "settle" {
            self.settling = value.is_some();
            if self.settling {
                written.settle.insert(name.to_owned(), lease);
            }
        } else if key == "halt" {
            self.halt_unexpired = value.is_some();
        } else if key.starts_with("history/") && value.is_some() {
            written.history.insert(name.to_owned());
            if change.create_revision != revision {
                written.overwritten.push(change.key.clone());
            }
        } else if let Some(node) = key.strip_prefix("queue/") {
            let ticket = QueuedTicket { create_revision: change.create_revision, lease };
            insert_or_remove(&mut self.tickets, node, value.map(|_| ticket));
        } else if let Some(node) = key.strip_prefix("holder/") {
            let nonce = |value: &[u8]| String::from_utf8_lossy(value).into_owned();
            let key = value.map(|v| HolderKey { nonce: nonce(v), revision, lease });
            insert_or_remove(&mut self.holders, node, key);
        }
        Ok(())
    }
}

fn insert_or_remove<T>(map: &mut BTreeMap<String, T>, key: &str, value: Option<T>) {
    match value {
        Some(value) => map.insert(key.to_owned(), value),
        None => map.remove(key),
    };
}

fn parse<T: serde::de::DeserializeOwned>(value: &[u8]) -> Result<T, String> {
    serde_json::from_slice(value)
        .map_err(|e| format!("unreadable ({e}): {}", String::from_utf8_lossy(value)))
}
