//! Tests the trace checker with hand-written etcd histories, each of which violates one rule of the
//! lock.

use std::collections::BTreeMap;

use jiff::Timestamp;
use lockkeeper_core::lock::semaphore::{GroupHalt, GroupSemaphore, LockQueueTicket};
use support::trace::{
    CheckedTrace, Intent, KeyWrite, Trace, TraceAssumptions, Violation, check, intent_key,
};

use crate::agent::claim;

const PREFIX: &str = "/p";
const LEASE: i64 = 7;

/// Builds a synthetic etcd history, one revision at a time.
#[derive(Default)]
struct TraceBuilder {
    trace: Trace,
    revision: i64,
    created: BTreeMap<String, i64>,
    slots: BTreeMap<String, GroupSemaphore>,
}

impl TraceBuilder {
    /// Writes a key in the next revision. A `lease` of 0 means no lease.
    fn put(&mut self, key: &str, value: impl Into<Vec<u8>>, lease: i64) {
        let key = format!("{PREFIX}/{key}");
        let create = *self.created.entry(key.clone()).or_insert(self.revision + 1);
        let change = KeyWrite { key, value: Some(value.into()), create_revision: create, lease };
        self.trace.entry(self.revision + 1).or_default().push(change);
    }

    fn delete(&mut self, key: &str) {
        let key = format!("{PREFIX}/{key}");
        self.created.remove(&key);
        let change = KeyWrite { key, value: None, create_revision: 0, lease: 0 };
        self.trace.entry(self.revision + 1).or_default().push(change);
    }

    /// Completes the current etcd revision and returns its number.
    fn commit(&mut self) -> i64 {
        self.revision += 1;
        self.revision
    }

    fn declare_intent(&mut self, actor: &str, intent: &Intent) {
        let key = intent_key("", actor);
        self.put(key.trim_start_matches('/'), serde_json::to_vec(intent).unwrap(), 0);
        self.commit();
    }

    /// Writes a group's changed semaphore, together with a history entry.
    fn put_semaphore(&mut self, group: &str, change: impl Fn(&mut GroupSemaphore)) {
        let mut slots = self.slots.remove(group).unwrap_or_default();
        change(&mut slots);
        self.put(&format!("groups/{group}/slots"), serde_json::to_vec(&slots).unwrap(), 0);
        self.put(&format!("groups/{group}/history/{}", self.revision), "{}", LEASE);
        self.slots.insert(group.to_owned(), slots);
    }

    fn put_ticket(&mut self, group: &str, node: &str, lease: i64) {
        let ticket = LockQueueTicket::from_claim(&claim(node, node));
        self.put(
            &format!("groups/{group}/queue/{node}"),
            serde_json::to_vec(&ticket).unwrap(),
            lease,
        );
    }

    /// Adds `node` to the queues of `groups`, in one revision.
    fn enqueue(&mut self, groups: &[&str], node: &str) {
        self.declare_intent(node, &Intent::Acquire);
        for group in groups {
            self.put_ticket(group, node, LEASE);
        }
        self.commit();
    }

    /// Makes all the writes that give `node` a slot in one group.
    fn write_admission(&mut self, group: &str, node: &str) {
        self.put_semaphore(group, |slots| slots.holders.push(claim(node, node)));
        self.put(&format!("groups/{group}/holder/{node}"), node, 0);
        self.delete(&format!("groups/{group}/queue/{node}"));
    }

    fn admit(&mut self, groups: &[&str], node: &str) -> i64 {
        for group in groups {
            self.write_admission(group, node);
        }
        self.commit()
    }

    /// Makes all the writes that release the slot of `node` in one group.
    fn write_release(&mut self, group: &str, node: &str) {
        self.put_semaphore(group, |slots| slots.holders.retain(|h| h.node != node));
        self.delete(&format!("groups/{group}/holder/{node}"));
    }

    fn release(&mut self, groups: &[&str], node: &str, token: i64) {
        self.declare_intent(node, &Intent::Release(token));
        for group in groups {
            self.write_release(group, node);
        }
        self.commit();
    }

    fn check_rules(&self, rules: TraceAssumptions) -> Result<CheckedTrace, Violation> {
        check(PREFIX, &self.trace, rules)
    }
}

fn halt() -> GroupHalt {
    let (reason, by) = ("x".to_owned(), "y".into());
    GroupHalt {
        reason: reason.into(),
        by,
        since: Timestamp::UNIX_EPOCH,
        release: None,
        expires: None,
        node: None,
    }
}

const STRICT: TraceAssumptions =
    TraceAssumptions { intents_recorded: true, tickets_renewed: true, quarantine: 0 };

#[test]
fn valid_history_passes_the_check() {
    let mut trace = TraceBuilder::default();
    trace.enqueue(&["g"], "a");
    trace.enqueue(&["f", "g"], "b");
    let token = trace.admit(&["g"], "a");
    trace.release(&["g"], "a", token);
    let token = trace.admit(&["f", "g"], "b");
    trace.release(&["f", "g"], "b", token);
    let checked = trace.check_rules(STRICT).unwrap();
    let nodes: Vec<_> = checked.admissions.iter().map(|a| a.node.as_str()).collect();
    assert_eq!(nodes, ["a", "b"]);
    assert_eq!(checked.admissions[1].revision, token);
    assert!(checked.fleet.groups.values().all(|group| group.slots.holders.is_empty()));
}

#[test]
fn overdue_holders_may_exceed_max_only_within_the_quarantine_limit() {
    let mut trace = TraceBuilder::default();
    trace.enqueue(&["g"], "a");
    trace.admit(&["g"], "a");
    trace.put_semaphore("g", |slots| slots.holders[0].overdue = true);
    trace.commit();
    trace.enqueue(&["g"], "b");
    trace.admit(&["g"], "b");
    assert!(trace.check_rules(STRICT).is_err());
    trace.check_rules(TraceAssumptions { quarantine: 1, ..STRICT }).unwrap();
}

/// An expected violation message, and the steps that cause it after `a` and then `b` have joined
/// the queue.
type ViolationCase = (&'static str, fn(&mut TraceBuilder));

const VIOLATION_CASES: [ViolationCase; 26] = [
    ("2 hold slots of g, max is 1", |s| {
        s.admit(&["g"], "a");
        s.admit(&["g"], "b");
    }),
    ("b was admitted to g out of turn", |s| {
        s.admit(&["g"], "b");
    }),
    ("c queued for {} and was admitted to {\"g\"}", |s| {
        s.admit(&["g"], "c");
    }),
    ("which is halted", |s| {
        s.declare_intent("admin", &Intent::Halt { group: "g".into() });
        s.put_semaphore("g", |slots| slots.halt = Some(halt()));
        s.commit();
        s.admit(&["g"], "a");
    }),
    ("admitted while g settles", |s| {
        let token = s.admit(&["g"], "a");
        s.declare_intent("a", &Intent::Release(token));
        s.write_release("g", "a");
        s.put("groups/g/settle", "", LEASE);
        s.commit();
        s.admit(&["g"], "b");
    }),
    ("its ticket is still there", |s| {
        s.write_admission("g", "a");
        s.put_ticket("g", "a", LEASE);
        s.commit();
    }),
    ("a lost its slot of g", |s| {
        s.admit(&["g"], "a");
        s.write_release("g", "a");
        s.commit();
    }),
    ("slots hang on a lease", |s| {
        s.put_semaphore("g", |slots| slots.max = 2);
        s.trace.get_mut(&(s.revision + 1)).unwrap()[0].lease = LEASE;
        s.commit();
    }),
    ("ticket in g has no lease", |s| {
        s.put_ticket("g", "c", 0);
        s.commit();
    }),
    ("g settles without a lease", |s| {
        let token = s.admit(&["g"], "a");
        s.declare_intent("a", &Intent::Release(token));
        s.write_release("g", "a");
        s.put("groups/g/settle", "", 0);
        s.commit();
    }),
    ("g settles though nobody gave a slot back", |s| {
        s.put("groups/g/settle", "", LEASE);
        s.commit();
    }),
    ("a write changed nothing", |s| {
        s.admit(&["g"], "a");
        s.put_semaphore("g", |_| {});
        s.commit();
    }),
    ("with keys of []", |s| {
        s.put_semaphore("g", |slots| slots.holders.push(claim("a", "a")));
        s.delete("groups/g/queue/a");
        s.commit();
    }),
    ("a's token in g changed", |s| {
        s.admit(&["g"], "a");
        s.put("groups/g/holder/a", "a", 0);
        s.commit();
    }),
    ("a's key in g is", |s| {
        s.admit(&["g"], "a");
        s.put("groups/g/holder/a", "another", 0);
        s.commit();
    }),
    ("holds g twice", |s| {
        s.put_semaphore("g", |slots| {
            slots.max = 2;
            slots.holders = vec![claim("a", "a"), claim("a", "a")];
        });
        s.commit();
    }),
    ("nobody set max of g to 3", |s| {
        s.put_semaphore("g", |slots| slots.max = 3);
        s.commit();
    }),
    ("nobody meant the halt", |s| {
        s.put_semaphore("g", |slots| slots.halt = Some(halt()));
        s.commit();
    }),
    ("when it no longer wanted", |s| {
        s.declare_intent("a", &Intent::Rest);
        s.admit(&["g"], "a");
    }),
    ("a was told token", |s| {
        let token = s.admit(&["g"], "a");
        s.declare_intent("a", &Intent::Release(token - 1));
    }),
    ("a has left and its ticket is still there", |s| {
        s.declare_intent("a", &Intent::Leave);
        s.declare_intent("a", &Intent::Rest);
    }),
    ("nobody locked for c", |s| {
        s.put_semaphore("g", |slots| slots.holders.push(claim("c", "")));
        s.put("groups/g/holder/c", "", 0);
        s.commit();
    }),
    ("a lost its ticket", |s| {
        s.delete("groups/g/queue/a");
        s.commit();
    }),
    ("history must get an entry exactly when", |s| {
        s.write_admission("g", "a");
        s.trace.get_mut(&(s.revision + 1)).unwrap().retain(|c| !c.key.contains("history"));
        s.commit();
    }),
    ("history was overwritten", |s| {
        let token = s.admit(&["g"], "a");
        s.declare_intent("a", &Intent::Release(token));
        s.write_release("g", "a");
        s.trace.get_mut(&(s.revision + 1)).unwrap()[1].create_revision = 1;
        s.commit();
    }),
    ("unreadable", |s| {
        s.put("groups/g/slots", "locksmith", 0);
        s.commit();
    }),
];

#[test]
fn every_violation_is_detected_with_its_message() {
    for (expected, violate) in VIOLATION_CASES {
        let mut trace = TraceBuilder::default();
        trace.enqueue(&["g"], "a");
        trace.enqueue(&["g"], "b");
        violate(&mut trace);
        let found = trace.check_rules(STRICT).expect_err(expected);
        assert!(found.description.contains(expected), "{expected}: {found:?}");
    }
}

#[test]
fn partial_admission_or_release_across_groups_is_detected() {
    let assert_violation = |trace: &TraceBuilder, expected: &str| {
        let found = trace.check_rules(STRICT).expect_err(expected);
        assert!(found.description.contains(expected), "{expected}: {found:?}");
    };
    let mut part = TraceBuilder::default();
    part.enqueue(&["f", "g"], "a");
    part.admit(&["f"], "a");
    assert_violation(&part, "queued for {\"f\", \"g\"} and was admitted to {\"f\"}");

    let mut apart = TraceBuilder::default();
    apart.enqueue(&["f"], "a");
    apart.enqueue(&["g"], "a");
    apart.admit(&["f", "g"], "a");
    assert_violation(&apart, "several places in line");

    let mut kept = TraceBuilder::default();
    kept.enqueue(&["f", "g"], "a");
    let token = kept.admit(&["f", "g"], "a");
    kept.release(&["f"], "a", token);
    assert_violation(&kept, "released only some of its slots and still has 1 of 2");
}
