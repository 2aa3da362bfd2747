//! Contract tests for the quarantine, which every store keeps for all groups.

use lockkeeper_core::{
    packages::version::NamedVersion,
    quarantine::{Lift, QuarantineChange, QuarantineEntry, status::QuarantineStatus},
};
use lockkeeper_fleet::record::NodeUpdateStatus;
use lockkeeper_host::clock;
use lockkeeper_lock::{LockStoreError, NodeRecord};
use tokio::task::JoinSet;

use super::bench::Bench;

fn add(name: &str) -> QuarantineChange {
    let (versions, author) = ([NamedVersion::new(name, "2")], ("alice", "it breaks the shop"));
    QuarantineChange::Add(QuarantineEntry::new(versions, None, author, clock::wall_clock_now()))
}

pub async fn concurrent_entries_are_all_kept_up_to_the_limit(bench: Bench) {
    let mut writers = JoinSet::new();
    for writer in 0..2 {
        let store = bench.store().store;
        writers.spawn(Box::pin(async move {
            for number in 0..25 {
                store.change_quarantine(&add(&format!("p{writer}-{number}"))).await.unwrap();
            }
        }));
    }
    writers.join_all().await;
    let store = bench.store().store;
    let refused = store.change_quarantine(&add("one-more")).await.unwrap_err();
    assert!(matches!(refused, LockStoreError::Denied { .. }), "{refused}");
    assert!(refused.to_string().contains("the quarantine is full"), "{refused}");
    assert_eq!(store.read_quarantine().await.unwrap().unwrap().entries.len(), 50);

    let lift = Lift::new("p0-0", ("alice", ""), clock::wall_clock_now());
    store.change_quarantine(&QuarantineChange::Lift(lift)).await.unwrap();
    store.change_quarantine(&add("one-more")).await.unwrap();
}

pub async fn an_entry_ends_when_every_machine_has_passed_it(bench: Bench) {
    let client = bench.store();
    let added = client.store.change_quarantine(&add("nginx")).await.unwrap().unwrap();
    let passed =
        QuarantineStatus { passed: [added.entries[0].id.clone()].into(), ..Default::default() };
    for (name, quarantine, is_ignored, entries) in [
        ("web-2", None, true, 1),
        ("web-1", Some(passed.clone()), true, 1),
        ("web-2", Some(QuarantineStatus::default()), false, 1),
        ("web-2", Some(passed), false, 0),
    ] {
        let report = Some(Box::new(NodeUpdateStatus { quarantine, ..NodeUpdateStatus::default() }));
        let record = NodeRecord { name: name.to_owned(), report, ..NodeRecord::default() };
        client.publish(name, &record).await.unwrap();
        let ignoring = client.store.machines_ignoring_quarantine().await.unwrap();
        assert_eq!(!ignoring.is_empty(), is_ignored, "{record:?}");
        let left = client.store.end_passed_quarantine_entries().await.unwrap().unwrap();
        assert_eq!(left.entries.len(), entries, "{record:?}");
    }
}
