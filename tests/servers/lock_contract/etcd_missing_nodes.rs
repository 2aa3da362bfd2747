//! Tests the cleanup after nodes that disappear, with or without a slot, and after nodes that
//! deregister.

use std::time::Duration;

use lockkeeper_core::{lock::history::LockHistoryAction, reason::Reason};
use lockkeeper_fleet::missing::MachineSilence;
use lockkeeper_lock::{
    LockStore, NodeRecord,
    etcd::{EtcdConnectionSettings, EtcdStore},
};
use support::{
    etcd::Cluster,
    wait::{eventually, within},
};

use super::bench::{LockClient, PREFIX, claim};

/// Roughly the shortest lease that etcd grants.
const SHORT_TTL: Duration = Duration::from_secs(2);

/// Returns a separate client with a short heartbeat TTL. Dropping it simulates a machine that
/// disappears.
fn machine(cluster: &Cluster) -> LockClient {
    let access = EtcdConnectionSettings::insecure(&cluster.endpoints(), Duration::from_secs(5));
    LockClient::new(LockStore::Etcd(EtcdStore::new(&access, PREFIX).with_heartbeat_ttl(SHORT_TTL)))
}

async fn publish_record(store: &LockClient, node: &str) {
    let record = NodeRecord {
        name: format!("host-{node}"),
        phase: "steady".to_owned(),
        text: Reason::default(),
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
async fn wait_until_missing(store: &LockClient, node: &str) -> MachineSilence {
    eventually("the node is reported missing", || async {
        let missed = store.store.scan_missing_nodes(SHORT_TTL).await.unwrap()?;
        missed.machines().get(node).copied().filter(|silence| silence.secs > 0)
    })
    .await
}

#[tokio::test]
async fn a_missing_node_is_forgotten_unless_it_returns() {
    let cluster = Cluster::start(1).await;
    let (a, b) = (machine(&cluster), machine(&cluster));
    publish_record(&a, "a").await;
    publish_record(&b, "b").await;
    eventually("both nodes have a heartbeat", || async {
        (b.store.alive_nodes().await.unwrap().len() == 2).then_some(())
    })
    .await;
    drop(a);
    let silence = wait_until_missing(&b, "a").await;
    let missed = eventually("a scan for missing nodes runs", || async {
        b.store.scan_missing_nodes(SHORT_TTL).await.unwrap()
    })
    .await;
    assert_eq!(missed.machines().keys().collect::<Vec<_>>(), ["a"]);
    assert_eq!(
        b.store.scan_missing_nodes(SHORT_TTL).await.unwrap(),
        None,
        "no second scan right after the first"
    );

    let back = machine(&cluster);
    publish_record(&back, "a").await;
    assert!(!b.store.forget_missing_node("a", &silence).await.unwrap());
    assert_eq!(
        value(&cluster, "service/a").await.as_deref(),
        Some("in-service"),
        "the node has returned"
    );
    drop(back);

    let silence = wait_until_missing(&b, "a").await;
    assert!(!b.store.forget_missing_node("a", &silence).await.unwrap());
    assert_eq!(
        value(&cluster, "service/a").await.as_deref(),
        Some("down"),
        "the node is marked down before it is removed"
    );
    assert!(b.store.forget_missing_node("a", &silence).await.unwrap());
    for key in ["nodes/a", "service/a", "name/a", "address/a"] {
        assert_eq!(value(&cluster, key).await, None, "{key}");
    }
    assert_eq!(b.nodes().await.unwrap().into_keys().collect::<Vec<_>>(), ["b"]);
}

#[tokio::test]
async fn a_slot_is_freed_only_if_its_holder_is_still_missing() {
    let cluster = Cluster::start(1).await;
    let (a, b) = (machine(&cluster), machine(&cluster));
    publish_record(&a, "a").await;
    within("a slot", a.acquire(&claim("a"), |_| {})).await.unwrap();
    drop(a);
    let old = wait_until_missing(&b, "a").await;
    let back = machine(&cluster);
    publish_record(&back, "a").await;
    let why = ("host-b", "terminated");
    assert!(!b.store.free_missing_node_slots(&b.groups, "a", &old, why).await.unwrap());
    assert!(b.view().await.unwrap().slots.holder("a").is_some(), "the node has returned");
    drop(back);

    let silence = wait_until_missing(&b, "a").await;
    assert!(b.store.free_missing_node_slots(&b.groups, "a", &silence, why).await.unwrap());
    within("b acquires the freed slot", b.acquire(&claim("b"), |_| {})).await.unwrap();
    let history = b.store.group_history("default").await.unwrap();
    let freed =
        history.iter().find(|entry| entry.action == LockHistoryAction::UnlockedByForce).unwrap();
    assert_eq!((&*freed.node, &*freed.by, &*freed.reason), ("a", "host-b", "terminated"));
}

#[tokio::test]
async fn a_deregistered_node_is_forgotten_immediately() {
    let cluster = Cluster::start(1).await;
    let a = machine(&cluster);
    publish_record(&a, "a").await;
    drop(a);
    let leaving = machine(&cluster);
    within("the node deregisters", leaving.store.deregister_node("a")).await.unwrap();
    assert!(leaving.nodes().await.unwrap().is_empty());
    within("deregistering again returns", leaving.store.deregister_node("a")).await.unwrap();
}

#[tokio::test]
async fn a_forgotten_node_that_still_runs_returns_with_its_heartbeat() {
    let cluster = Cluster::start(1).await;
    let (a, admin) = (machine(&cluster), machine(&cluster));
    let has_heartbeat = || async { value(&cluster, "alive/a").await };
    publish_record(&a, "a").await;
    eventually("the node has a heartbeat", has_heartbeat).await;

    // The node reports once while it is being forgotten, which must still end.
    let report = async {
        eventually("its heartbeat is deleted", || async {
            has_heartbeat().await.is_none().then_some(())
        })
        .await;
        publish_record(&a, "a").await;
    };
    tokio::join!(within("it is forgotten", admin.store.forget_machine("a")), report).0.unwrap();

    publish_record(&a, "a").await;
    eventually("the node has a heartbeat again", has_heartbeat).await;
}

#[tokio::test]
async fn a_reinstalled_machine_takes_its_old_id_out_of_service() {
    let cluster = Cluster::start(1).await;
    let record = |name: &str, service: &str| NodeRecord {
        name: name.to_owned(),
        phase: "steady".to_owned(),
        text: Reason::default(),
        service: service.to_owned(),
        instance: None,
        report: None,
        address: Some("192.0.2.7".to_owned()),
    };
    let (old, other, new) = (machine(&cluster), machine(&cluster), machine(&cluster));
    old.publish("old", &record("web-1", "in-service")).await.unwrap();
    other.publish("other", &record("web-2", "in-service")).await.unwrap();
    eventually("both nodes have a heartbeat", || async {
        (new.store.alive_nodes().await.unwrap().len() == 2).then_some(())
    })
    .await;
    new.publish("new", &record("web-1", "draining")).await.unwrap();
    assert_eq!(
        value(&cluster, "service/old").await.as_deref(),
        Some("in-service"),
        "the old id still has a heartbeat"
    );
    drop((old, other));
    eventually("the old heartbeats expire", || async {
        (new.store.alive_nodes().await.unwrap().len() == 1).then_some(())
    })
    .await;
    new.publish("new", &record("web-1", "in-service")).await.unwrap();
    assert_eq!(value(&cluster, "service/old").await.as_deref(), Some("in-service"));
    new.publish("new", &record("web-1", "draining")).await.unwrap();
    assert_eq!(value(&cluster, "service/old").await.as_deref(), Some("down"));
    assert_eq!(
        value(&cluster, "service/other").await.as_deref(),
        Some("in-service"),
        "web-2 is unaffected"
    );
}
