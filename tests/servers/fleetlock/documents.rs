//! Tests the documents that node records refer to, in etcd and in the hub's embedded store, and the
//! searches that read them.

use std::time::Duration;

use etcd_client::GetOptions;
use lockkeeper_fleet::{
    documents::{DocumentId, split_inventory},
    record::NodeUpdateStatus,
};
use lockkeeper_lock::{
    DocumentDir, LockStore, NodeRecord,
    etcd::{EtcdConnectionSettings, EtcdStore},
};
use serde_json::{Value, json};
use support::{etcd::Cluster, hub::client, wait::eventually};

use super::{
    program::{start_hub, write_config},
    view::{VIEW_CONFIG, get},
};

/// Publishes the record and the inventory of a machine that has `sudo` in this version.
async fn publish(store: &LockStore, node: &str, sudo: &str) -> Vec<DocumentId> {
    let dir = tempfile::tempdir().unwrap();
    let own = DocumentDir::new(dir.path().into());
    let others = (0..700).map(|number| (format!("lib{number}:amd64"), "1.0-1".to_owned()));
    let parts = split_inventory(&others.chain([("sudo:amd64".into(), sudo.into())]).collect());
    let mut report = NodeUpdateStatus::default();
    report.documents.inventory = parts.iter().map(|part| own.put(part).unwrap()).collect();
    let ids = report.documents.inventory.clone();
    let record =
        NodeRecord { name: node.into(), report: Some(Box::new(report)), ..NodeRecord::default() };
    store.publish_node_record(node, &record.without_slot()).await.unwrap();
    store.publish_documents(node, &ids, &own).await.unwrap();
    ids
}

#[tokio::test]
async fn etcd_stores_equal_documents_once_and_loses_unused_ones() {
    let cluster = Cluster::start(1).await;
    let access = EtcdConnectionSettings::insecure(&cluster.endpoints(), Duration::from_secs(20));
    let store = LockStore::Etcd(EtcdStore::new(&access, "/p"));
    let keys = async |prefix: &str| {
        let found = cluster.client().await.get(prefix, Some(GetOptions::new().with_prefix())).await;
        found.unwrap().kvs().to_vec()
    };
    cluster.client().await.put("/p/documents-swept", "", None).await.unwrap();
    for (node, sudo) in [("a", "1"), ("b", "1"), ("c", "2"), ("c", "3")] {
        publish(&store, node, sudo).await;
    }
    let documents = keys("/p/documents/").await;
    assert_eq!(documents.len(), 8 + 2);
    assert!(documents.iter().all(|document| document.version() == 1), "each is written once");
    assert_eq!(keys("/p/").await.len(), documents.len() + 3 + 1, "no keys for load balancers");

    cluster.client().await.delete("/p/documents-swept", None).await.unwrap();
    let current = publish(&store, "c", "4").await;
    eventually("versions 2 and 3 are deleted", || async {
        (keys("/p/documents/").await.len() == 8 + 1).then_some(())
    })
    .await;
    assert_eq!(store.read_documents(&current).await.unwrap().len(), 8);

    store.deregister_node("c").await.unwrap();
    assert_eq!(store.read_fleet().await.unwrap().machines.keys().collect::<Vec<_>>(), ["a", "b"]);
}

#[tokio::test]
async fn the_hub_takes_only_documents_of_a_record_and_searches_them_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let config = write_config(dir.path(), VIEW_CONFIG);
    let hub = start_hub(&config);
    let agent = client(&hub.1);
    let ids = publish(&agent, "=a", "<b>1").await;
    publish(&agent, "b", "2").await;
    agent
        .publish_node_record("old", &NodeRecord { name: "old".into(), ..NodeRecord::default() })
        .await
        .unwrap();
    assert!(
        agent
            .put_document("b", "anything")
            .await
            .unwrap_err()
            .to_string()
            .contains("does not refer")
    );
    assert!(agent.read_documents(&ids).await.unwrap_err().to_string().contains("auth.token_file"));
    drop(hub);

    let hub = start_hub(&config);
    let json =
        async |path: &str| serde_json::from_str::<Value>(&get(&hub, path).await.body).unwrap();
    let found = json("/machines.json?package=sudo").await;
    assert_eq!(found["found"], json!({"=a": "sudo:amd64 <b>1", "b": "sudo:amd64 2"}));
    assert_eq!(found["unknown"], json!({"old": "old"}));
    assert_eq!(json("/machine.json?id=b").await["packages"].as_object().unwrap().len(), 701);
    let page = get(&hub, "/?package=sudo").await.body;
    assert!(page.contains("sudo:amd64 &#60;b&#62;1") && page.contains("Unknown for old"), "{page}");
    let csv = get(&hub, "/machines.csv?package=sudo").await.body;
    assert!(
        csv.contains("\r\n'=a,'=a,sudo:amd64 <b>1,") && csv.contains("\r\nold,old,unknown,"),
        "{csv}"
    );
    for path in ["/?cve=sudo", "/?cve=CVE-2026-1234&package=sudo", "/report?since=soon"] {
        assert_eq!(get(&hub, path).await.status, 400, "{path}");
    }
}
