//! Tests that agents without a hub treat an etcd that has lost data as a hub treats its store.

use jiff::Timestamp;
use lockkeeper_core::{
    lock::semaphore::GroupSemaphore,
    packages::version::NamedVersion,
    quarantine::{QuarantineChange, QuarantineEntry},
};
use lockkeeper_lock::{LockStore, NodeRecord, etcd::recovery::EtcdMemory};
use support::{claims, etcd::Cluster, wait::within};

use super::{concurrency::etcd_store, halt::halt};

#[tokio::test]
async fn all_groups_are_halted_until_each_agent_has_given_back_what_it_knows() {
    let (first, second) = tokio::join!(Cluster::start(1), Cluster::start(1));
    let (first, second) = (etcd_store(&first.endpoints()), etcd_store(&second.endpoints()));
    let (dir, groups) = (tempfile::tempdir().unwrap(), vec!["g".to_owned()]);
    let poll = async |store: &LockStore, node: &str| -> GroupSemaphore {
        let LockStore::Etcd(etcd) = store else { unreachable!() };
        store.publish_node_record(node, &NodeRecord::default()).await.unwrap();
        let (file, node) = (dir.path().join(node), node.to_owned());
        let memory = EtcdMemory {
            file,
            fleet: "fleet".to_owned(),
            name: node.clone(),
            node,
            groups: groups.clone(),
        };
        Box::pin(memory.compare(etcd)).await.unwrap();
        store.view_groups(&groups).await.unwrap().remove("g").unwrap().slots
    };
    let authors =
        |slots: &GroupSemaphore| slots.halts().map(|halt| halt.by.to_string()).collect::<Vec<_>>();

    assert!(
        authors(&poll(&first, "a").await).is_empty()
            && authors(&poll(&first, "b").await).is_empty()
    );
    within("a slot", first.acquire_slots(&groups, &claims::holder("b"), |_| {})).await.unwrap();
    first.apply_semaphore_change("g", &halt("alice", None)).await.unwrap();
    let entry = QuarantineEntry::new(
        [NamedVersion::new("redis", "2")],
        None,
        ("b", ""),
        Timestamp::UNIX_EPOCH,
    );
    first.change_quarantine(&QuarantineChange::Add(entry)).await.unwrap();
    for node in ["a", "b"] {
        assert_eq!(authors(&poll(&first, node).await), ["alice"]);
    }

    for _ in 0..2 {
        assert!(
            authors(&poll(&second, "a").await).contains(&"the agents".to_owned()),
            "b is missing"
        );
    }
    let slots = poll(&second, "b").await;
    assert_eq!(authors(&slots), ["alice"]);
    assert!(slots.is_held_by("b", "nonce-b"));
    assert_eq!(second.read_quarantine().await.unwrap().unwrap().entries[0].summary(), "redis 2");
    assert_eq!(poll(&second, "a").await, slots);
}
