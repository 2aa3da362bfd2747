//! Tests what a hub keeps of its clients' records, and how it reads them from etcd: in pages, and
//! with a cache.

use std::{collections::BTreeMap, sync::Arc, thread, time::Duration};

use etcd_client::Client;
use jiff::Timestamp;
use lockkeeper_fleet::record::{NodeTimings, NodeUpdateStatus, RelayedRecord};
use lockkeeper_lock::{
    LockStore, NodeRecord,
    etcd::{EtcdConnectionSettings, EtcdStore},
};
use support::{
    etcd::Cluster,
    hub::{NO_DELAY_POLICY, client, serve},
};
use tokio::runtime::Builder;

use super::halt::database;

/// They fill three pages.
const MACHINES: usize = 520;

async fn put(endpoints: &[String], numbers: impl Iterator<Item = usize>, name: &str) {
    let mut client = Client::connect(endpoints, None).await.unwrap();
    for node in numbers.map(|number| format!("{number:03}")) {
        let record = Arc::new(NodeRecord { name: name.to_owned(), ..NodeRecord::default() });
        let key = format!("/p/clients/{node}");
        let relayed =
            RelayedRecord { node, received_at: Timestamp::UNIX_EPOCH, record, contact: None };
        client.put(key, serde_json::to_vec(&relayed).unwrap(), None).await.unwrap();
    }
}

#[tokio::test]
async fn a_reading_is_of_one_moment_and_shared_and_the_next_parses_only_what_has_changed() {
    let cluster = Cluster::start(1).await;
    let endpoints = cluster.endpoints();
    let access = EtcdConnectionSettings::insecure(&endpoints, Duration::from_secs(20));
    let store = LockStore::Etcd(EtcdStore::new(&access, "/p").with_record_cache());
    put(&endpoints, 0..MACHINES, "old").await;
    let change_the_last = || {
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(put(&endpoints, 519..MACHINES, "new"));
    };

    let mut first = BTreeMap::new();
    let visit = store.visit_client_records(|relayed| {
        if first.is_empty() {
            thread::scope(|scope| scope.spawn(change_the_last).join().unwrap());
        }
        first.insert(relayed.node.clone(), Arc::clone(&relayed.record));
    });
    let mut shared = Vec::new();
    let visit_meanwhile =
        store.visit_client_records(|relayed| shared.push(relayed.record.name.clone()));
    tokio::try_join!(biased; visit, visit_meanwhile).unwrap();
    assert_eq!(shared, ["old"; MACHINES]);
    assert_eq!((first.len(), first["519"].name.as_str()), (MACHINES, "old"));

    cluster.client().await.delete("/p/clients/001", None).await.unwrap();
    let second = store.read_fleet().await.unwrap().machines;
    assert_eq!((second.len(), second["519"].record.name.as_str()), (MACHINES - 1, "new"));
    assert!(Arc::ptr_eq(&first["300"], &second["300"].record));
}

/// The alarm before a silent machine is forgotten follows the time in its record.
#[tokio::test]
async fn a_hub_ignores_the_time_after_which_a_client_wants_to_be_forgotten() {
    let (_dir, store) = database();
    let url = serve(store.clone(), NO_DELAY_POLICY).await;
    let timings = NodeTimings { expected: 7200, forget: Some(0), ..NodeTimings::default() };
    let report = NodeUpdateStatus { timings, ..NodeUpdateStatus::default() };
    let record = NodeRecord { report: Some(Box::new(report)), ..NodeRecord::default() };
    client(&url).publish_node_record("a", &record).await.unwrap();

    let fleet = store.read_fleet().await.unwrap();
    let stored = fleet.machines["a"].report().unwrap().timings;
    assert_eq!((stored.expected, stored.forget), (7200, None));
}
