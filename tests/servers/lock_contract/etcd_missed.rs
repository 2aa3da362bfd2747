//! Tests the cleanup after nodes that disappear, with or without a slot, and after nodes that
//! deregister.

use std::time::Duration;

use lockkeeper_core::{fleet::missed::Silence, lock::history::What};
use lockkeeper_lock::{
    NodeRecord, SlotStore,
    etcd::{Access, EtcdStore},
};
use support::{
    etcd::Cluster,
    wait::{eventually, within},
};

use super::bench::{Lock, PREFIX, claim};

/// Roughly the shortest lease that etcd grants.
const SHORT: Duration = Duration::from_secs(2);

/// Returns a separate client with a short heartbeat TTL. Dropping it simulates a machine that
/// disappears.
fn machine(cluster: &Cluster) -> Lock {
    let access = Access::open(&cluster.endpoints(), Duration::from_secs(5));
    Lock::of(SlotStore::Etcd(EtcdStore::new(&access, PREFIX).with_alive_lease(SHORT)))
}

async fn tells(store: &Lock, node: &str) {
    let record = NodeRecord {
        name: format!("host-{node}"),
        phase: "steady".to_owned(),
        text: String::new(),
        service: "in-service".to_owned(),
        instance: Some(format!("i-{node}")),
        report: None,
        address: None,
    };
    store.publish(node, &record).await.unwrap();
}

async fn value(cluster: &Cluster, key: &str) -> Option<String> {
    let found = cluster.client().await.get(format!("{PREFIX}/{key}"), None).await.unwrap();
    found.kvs().first().map(|kv| kv.value_str().unwrap().to_owned())
}

/// Waits until `node` has been missing for at least a second, and returns its missing-node entry.
async fn silent(store: &Lock, node: &str) -> Silence {
    eventually("the node is reported missing", || async {
        let missed = store.store.missed(SHORT).await.unwrap()?;
        missed.machines().get(node).copied().filter(|silence| silence.secs > 0)
    })
    .await
}

#[tokio::test]
async fn who_vanished_is_forgotten_and_who_is_back_is_not() {
    let cluster = Cluster::start(1).await;
    let (a, b) = (machine(&cluster), machine(&cluster));
    tells(&a, "a").await;
    tells(&b, "b").await;
    eventually("both nodes have a heartbeat", || async {
        (b.store.alive().await.unwrap().len() == 2).then_some(())
    })
    .await;
    drop(a);
    let silence = silent(&b, "a").await;
    let missed = eventually("a scan for missing nodes runs", || async { b.store.missed(SHORT).await.unwrap() }).await;
    assert_eq!(missed.machines().keys().collect::<Vec<_>>(), ["a"]);
    assert_eq!(b.store.missed(SHORT).await.unwrap(), None, "no second scan right after the first");

    let back = machine(&cluster);
    tells(&back, "a").await;
    assert!(!b.store.forget("a", &silence).await.unwrap());
    assert_eq!(value(&cluster, "service/a").await.as_deref(), Some("in-service"), "the node has returned");
    drop(back);

    let silence = silent(&b, "a").await;
    assert!(!b.store.forget("a", &silence).await.unwrap());
    assert_eq!(value(&cluster, "service/a").await.as_deref(), Some("down"), "the node is marked down before it is removed");
    assert!(b.store.forget("a", &silence).await.unwrap());
    for key in ["nodes/a", "service/a", "name/a", "address/a"] {
        assert_eq!(value(&cluster, key).await, None, "{key}");
    }
    assert_eq!(b.nodes().await.unwrap().into_keys().collect::<Vec<_>>(), ["b"]);
}

#[tokio::test]
async fn a_slot_is_taken_only_from_a_machine_that_is_still_silent() {
    let cluster = Cluster::start(1).await;
    let (a, b) = (machine(&cluster), machine(&cluster));
    tells(&a, "a").await;
    within("a slot", a.acquire(&claim("a"), |_| {})).await.unwrap();
    drop(a);
    let old = silent(&b, "a").await;
    let back = machine(&cluster);
    tells(&back, "a").await;
    let why = ("host-b", "terminated");
    assert!(!b.store.free(&b.groups, "a", &old, why).await.unwrap());
    assert!(b.view().await.unwrap().slots.holder("a").is_some(), "the node has returned");
    drop(back);

    let silence = silent(&b, "a").await;
    assert!(b.store.free(&b.groups, "a", &silence, why).await.unwrap());
    within("b acquires the freed slot", b.acquire(&claim("b"), |_| {})).await.unwrap();
    let history = b.store.history("default").await.unwrap();
    let freed = history.iter().find(|entry| entry.what == What::UnlockedByForce).unwrap();
    assert_eq!((&*freed.node, &*freed.by, &*freed.reason), ("a", "host-b", "terminated"));
}

#[tokio::test]
async fn who_says_goodbye_is_forgotten_at_once() {
    let cluster = Cluster::start(1).await;
    let a = machine(&cluster);
    tells(&a, "a").await;
    drop(a);
    let leaves = machine(&cluster);
    within("the node deregisters", leaves.store.say_goodbye("a")).await.unwrap();
    assert!(leaves.nodes().await.unwrap().is_empty());
    within("deregistering again returns", leaves.store.say_goodbye("a")).await.unwrap();
}

#[tokio::test]
async fn a_machine_that_was_installed_anew_takes_its_old_self_out_of_service() {
    let cluster = Cluster::start(1).await;
    let record = |name: &str, service: &str| NodeRecord {
        name: name.to_owned(),
        phase: "steady".to_owned(),
        text: String::new(),
        service: service.to_owned(),
        instance: None,
        report: None,
        address: Some("192.0.2.7".to_owned()),
    };
    let (old, other, new) = (machine(&cluster), machine(&cluster), machine(&cluster));
    old.publish("old", &record("web-1", "in-service")).await.unwrap();
    other.publish("other", &record("web-2", "in-service")).await.unwrap();
    eventually("both nodes have a heartbeat", || async {
        (new.store.alive().await.unwrap().len() == 2).then_some(())
    })
    .await;
    new.publish("new", &record("web-1", "draining")).await.unwrap();
    assert_eq!(value(&cluster, "service/old").await.as_deref(), Some("in-service"), "the old id still has a heartbeat");
    drop((old, other));
    eventually("the old heartbeats expire", || async { (new.store.alive().await.unwrap().len() == 1).then_some(()) })
        .await;
    new.publish("new", &record("web-1", "in-service")).await.unwrap();
    assert_eq!(value(&cluster, "service/old").await.as_deref(), Some("in-service"));
    new.publish("new", &record("web-1", "draining")).await.unwrap();
    assert_eq!(value(&cluster, "service/old").await.as_deref(), Some("down"));
    assert_eq!(value(&cluster, "service/other").await.as_deref(), Some("in-service"), "web-2 is unaffected");
}
