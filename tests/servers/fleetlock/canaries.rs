//! Tests canaries through the hub, on etcd and on the embedded store.

use std::{fs, sync::Arc};

use jiff::Timestamp;
use lockkeeper_fleet::record::RelayedRecord;
use lockkeeper_hub::database::open_embedded_lock_store;
use lockkeeper_lock::{LockStore, NodeRecord};
use lockkeeper_selection::canary::CanaryVerifiedVersions;
use support::{
    etcd::Cluster,
    hub::{NO_DELAY_POLICY, client, serve},
};

use super::{
    concurrency::etcd_store,
    halt::{NOT_FOUND_RESPONSE, database},
    other_servers::ReplayServer,
    wire::{PROTOCOL_HEADER, send_once},
};

/// Returns a record of the usual size, about 100 kB.
fn verified(name: &str, version: &str) -> CanaryVerifiedVersions {
    let packages = (0..3000).map(|n| (format!("libpackage-number-{n}:amd64"), version.to_owned()));
    CanaryVerifiedVersions { packages: packages.collect(), ..CanaryVerifiedVersions::new(name) }
}

/// Returns a client of a hub on `store`. Afterwards, only `b` has a record in the group `canary`.
async fn publish_read_and_forget(store: &LockStore) -> LockStore {
    let agent = client(&serve(store.clone(), NO_DELAY_POLICY).await);
    assert_eq!(agent.canary_records("canary").await.unwrap(), []);
    for (group, node, version) in
        [("canary", "a", "1"), ("canary", "b", "1"), ("..", "a", "9"), ("canary", "a", "2")]
    {
        agent.publish_canary_record(group, node, &verified(node, version)).await.unwrap();
    }
    assert_eq!(
        agent.canary_records("canary").await.unwrap(),
        [verified("a", "2"), verified("b", "1")]
    );

    let (node, record) = ("a".to_owned(), Arc::new(NodeRecord::default()));
    let long_ago =
        RelayedRecord { node, received_at: Timestamp::UNIX_EPOCH, record, contact: None };
    store.store_client_record(long_ago).await.unwrap();
    agent.publish_node_record("no-canary", &NodeRecord::default()).await.unwrap();
    assert!(!agent.has_live_canary("canary").await.unwrap());
    agent.publish_node_record("a", &NodeRecord::default()).await.unwrap();
    assert!(agent.has_live_canary("canary").await.unwrap());
    assert!(!agent.has_live_canary("another").await.unwrap());

    agent.deregister_node("a").await.unwrap();
    assert_eq!(store.list_canaries().await.unwrap(), [("canary".to_owned(), "b".to_owned())]);
    agent
}

#[tokio::test]
async fn the_embedded_store_keeps_canary_records_across_a_restart() {
    let (dir, store) = database();
    let agent = publish_read_and_forget(&store).await;
    // The running hub keeps its database locked, so open the same records with another database.
    let again = open_embedded_lock_store(&dir.path().join("s.other"), NO_DELAY_POLICY.ticket_ttl);
    let records = LockStore::Local(again.unwrap()).canary_records("canary").await.unwrap();
    assert_eq!(records, [verified("b", "1")]);

    fs::write(dir.path().join("s.canaries/canary@b.json"), "{").unwrap();
    let error = agent.canary_records("canary").await.unwrap_err();
    assert!(error.to_string().contains("not a valid lockkeeper value"), "{error}");
}

#[tokio::test]
async fn clients_of_the_hub_and_agents_with_etcd_share_their_canaries() {
    let cluster = Cluster::start(1).await;
    let agent = publish_read_and_forget(&etcd_store(&cluster.endpoints())).await;
    let direct = etcd_store(&cluster.endpoints());
    agent.publish_node_record("b", &NodeRecord::default()).await.unwrap();
    assert!(direct.has_live_canary("canary").await.unwrap());

    let revision = async || {
        let response = cluster.client().await.get("any", None).await.unwrap();
        response.header().unwrap().revision()
    };
    let before = revision().await;
    agent.publish_canary_record("canary", "b", &verified("b", "1")).await.unwrap();
    assert_eq!(revision().await, before, "an unchanged record is not written");

    let record = NodeRecord { service: "in-service".to_owned(), ..NodeRecord::default() };
    direct.publish_node_record("c", &record).await.unwrap();
    direct.publish_canary_record("direct", "c", &CanaryVerifiedVersions::new("c")).await.unwrap();
    agent.deregister_node("c").await.unwrap();
    assert_eq!(agent.canary_records("direct").await.unwrap().len(), 1, "c is not the hub's client");
}

#[tokio::test]
async fn the_hub_limits_what_clients_can_store() {
    let (_dir, store) = database();
    let url = serve(store, NO_DELAY_POLICY).await;
    let (agent, empty) = (client(&url), CanaryVerifiedVersions::new("a"));
    let newer = CanaryVerifiedVersions { schema: 99, ..empty.clone() };
    for (group, node, record) in [("g/h", "a", &empty), ("g", "../a", &empty), ("g", "a", &newer)] {
        let error = agent.publish_canary_record(group, node, record).await.unwrap_err();
        assert!(error.to_string().contains("400 invalid_body"), "{error}");
    }
    let huge = format!(
        "POST /v1/canary HTTP/1.1\r\nHost: lock\r\n{PROTOCOL_HEADER}Content-Length: 500001\r\n\r\n"
    );
    assert_eq!(send_once(&url, &huge).await.status, 413);

    for node in (0..64).map(|number| format!("n{number}")) {
        agent.publish_canary_record("g", &node, &empty).await.unwrap();
        if node != "n0" {
            agent.publish_node_record(&node, &NodeRecord::default()).await.unwrap();
        }
    }
    agent.publish_node_record("a", &NodeRecord::default()).await.unwrap();
    agent.publish_canary_record("g", "a", &empty).await.expect("the silent n0 makes room");
    let error = agent.publish_canary_record("g", "b", &empty).await.unwrap_err();
    assert!(error.to_string().contains("64 canaries in a group"), "{error}");
}

#[tokio::test]
async fn a_server_without_canaries_is_an_error_instead_of_an_empty_list() {
    let server = ReplayServer::start([NOT_FOUND_RESPONSE.to_owned()]).await;
    let error = client(&server.url).canary_records("canary").await.unwrap_err();
    assert!(error.to_string().contains("does not support canaries: upgrade the hub"), "{error}");
}
