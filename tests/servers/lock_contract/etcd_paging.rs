//! Tests reads that exceed etcd's limits: more data than fits in one response, and more groups than
//! fit in one transaction.

use etcd_client::{Txn, TxnOp};
use jiff::Timestamp;
use lockkeeper_host::clock;

use super::bench::{Bench, PREFIX, halt};

/// etcd's limit on operations per transaction.
const MAX_OPS_PER_TXN: usize = 128;

async fn put_all(bench: &Bench, keys: impl Iterator<Item = (String, String)>) {
    let Bench::Etcd(cluster) = bench else { panic!() };
    let mut client = cluster.client().await;
    let puts: Vec<TxnOp> = keys.map(|(key, value)| TxnOp::put(key, value, None)).collect();
    for batch in puts.chunks(MAX_OPS_PER_TXN) {
        client.txn(Txn::new().and_then(batch)).await.unwrap();
    }
}

#[tokio::test]
async fn a_long_history_and_a_large_fleet_are_read_completely() {
    let bench = Bench::etcd().await;
    let store = bench.store();
    // About 5 MB of history and 5 MB of node records.
    let text = "x".repeat(1000);
    let entry = |at| format!(r#"{{"at":"{at}","what":"locked","by":"{text}"}}"#);
    let (now, old) = (entry(clock::wall_clock_now()), entry(Timestamp::UNIX_EPOCH));
    let record = format!(r#"{{"name":"n","phase":"steady","text":"{text}","service":"down"}}"#);
    let entries =
        (0..5000).map(|i| (format!("{PREFIX}/groups/default/history/{i:020}"), now.clone()));
    let records = (0..5000).map(|i| (format!("{PREFIX}/nodes/{i:05}"), record.clone()));
    // An entry past its retention period that still exists, because a leader change restarted its
    // lease.
    let expired = [(format!("{PREFIX}/groups/default/history/0"), old)];
    put_all(&bench, entries.chain(records).chain(expired)).await;
    assert_eq!(store.store.group_history("default").await.unwrap().len(), 5000);
    let nodes = store.nodes().await.unwrap();
    assert_eq!((nodes.len(), nodes.contains_key("04999")), (5000, true));
}

#[tokio::test]
async fn more_groups_than_fit_in_one_transaction_are_read() {
    let bench = Bench::etcd().await;
    let store = bench.store();
    store.apply_admin_op(&halt()).await.unwrap();
    let slots = r#"{"schema":1,"max":3,"holders":[]}"#;
    put_all(&bench, (0..70).map(|i| (format!("{PREFIX}/groups/g{i}/slots"), slots.to_owned())))
        .await;
    let groups = store.store.group_names().await.unwrap();
    assert_eq!(groups.len(), 71);
    let views = store.store.view_groups(&groups).await.unwrap();
    assert_eq!(views.len(), 71);
    assert_eq!(views["g69"].slots.max, 3);
    assert!(views["default"].slots.halt.is_some());
}
