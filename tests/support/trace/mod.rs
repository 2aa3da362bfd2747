//! Records every revision of the lock's keys in etcd's order, and checks that history against the
//! lock's invariants.
//!
//! etcd's history does not show who made a change. Tests can therefore write *intents* to etcd
//! before and after they act, so that the trace also shows, for example, who released a slot.

use std::collections::BTreeMap;

use etcd_client::{Event, EventType};
use serde::{Deserialize, Serialize};

pub mod fleet;
mod rules;

#[allow(unused_imports)] // Each test program uses only some of these.
pub use rules::{Admission, CheckedTrace, TraceAssumptions, Violation, check, check_admissions};

/// A put or delete of one etcd key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyWrite {
    pub key: String,
    /// The new value; `None` when the key was deleted.
    pub value: Option<Vec<u8>>,
    /// The revision at which the key was created.
    pub create_revision: i64,
    /// The key's lease id; 0 if it has none.
    pub lease: i64,
}

/// The history of the lock's keys: all changes, grouped by etcd revision.
pub type Trace = BTreeMap<i64, Vec<KeyWrite>>;

/// An action that a node or an administrator is about to take. Stored under
/// `<prefix>/intents/<actor>`; the latest value applies.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Intent {
    /// No action: the previous intent was carried out, or abandoned without effect.
    Rest,
    /// A node is about to acquire lock slots.
    Acquire,
    /// A node is about to leave the queue. It may still be admitted before it has left.
    Leave,
    /// A node is about to release the slots that it acquired at this revision.
    Release(i64),
    /// An administrator is about to take a group's slot away from a node.
    Unlock { group: String, node: String },
    /// An administrator is about to take a group's slot on behalf of a node.
    Lock { group: String, node: String },
    /// An administrator is about to change a group's number of slots.
    SetMax { group: String, max: u32 },
    /// An administrator is about to halt a group.
    Halt { group: String },
    /// An administrator is about to resume a halted group.
    Resume { group: String },
}

/// Returns the etcd key under which `actor` writes its intents.
pub fn intent_key(prefix: &str, actor: &str) -> String {
    format!("{prefix}/intents/{actor}")
}

/// Adds etcd watch events to the trace. Revisions that are already recorded are not duplicated.
pub fn record_events(trace: &mut Trace, events: &[Event]) {
    let mut new: Trace = BTreeMap::new();
    for event in events {
        let Some(kv) = event.kv() else { continue };
        let put = event.event_type() == EventType::Put;
        new.entry(kv.mod_revision()).or_default().push(KeyWrite {
            key: String::from_utf8_lossy(kv.key()).into_owned(),
            value: put.then(|| kv.value().to_vec()),
            create_revision: kv.create_revision(),
            lease: kv.lease(),
        });
    }
    trace.extend(new);
}

/// Formats the trace for a failure message, one change per line.
pub fn format_trace(trace: &Trace) -> String {
    use std::fmt::Write as _;
    let mut text = String::new();
    for (revision, changes) in trace {
        for change in changes {
            let value = change.value.as_deref().map(String::from_utf8_lossy);
            let value = value.unwrap_or("deleted".into());
            let _ =
                writeln!(text, "{revision:>7} {} = {value} (lease {:x})", change.key, change.lease);
        }
    }
    text
}
