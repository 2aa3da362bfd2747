//! Tests how canary nodes publish their verified package versions for the groups that follow them.

use std::{collections::BTreeMap, time::Duration};

use lockkeeper_lock::{
    LockStore, LockStoreError,
    etcd::{EtcdConnectionSettings, EtcdStore},
    local::LocalStore,
};
use lockkeeper_selection::canary::CanaryVerifiedVersions;
use support::etcd::Cluster;

use super::bench::PREFIX;

fn verified(name: &str, version: &str) -> CanaryVerifiedVersions {
    let packages = BTreeMap::from([("bash:amd64".to_owned(), version.to_owned())]);
    CanaryVerifiedVersions { packages, ..CanaryVerifiedVersions::new(name) }
}

fn store(etcd: &Cluster) -> LockStore {
    let access = EtcdConnectionSettings::insecure(&etcd.endpoints(), Duration::from_secs(5));
    LockStore::Etcd(EtcdStore::new(&access, PREFIX))
}

#[tokio::test]
async fn verified_packages_are_read_per_group_and_the_latest_report_wins() {
    let etcd = Cluster::start(1).await;
    let store = store(&etcd);
    assert_eq!(store.canary_records("canary").await.unwrap(), []);
    for (group, node, version) in
        [("canary", "a", "1"), ("canary", "b", "1"), ("canary-2", "c", "9"), ("canary", "a", "2")]
    {
        store.publish_canary_record(group, node, &verified(node, version)).await.unwrap();
    }
    let found = store.canary_records("canary").await.unwrap();
    assert_eq!(found, [verified("a", "2"), verified("b", "1")]);
}

#[tokio::test]
async fn an_unreadable_canary_report_is_an_error() {
    let etcd = Cluster::start(1).await;
    let store = store(&etcd);
    store.publish_canary_record("canary", "a", &verified("a", "1")).await.unwrap();
    for (value, expected) in
        [("{}", "not a valid lockkeeper value"), (r#"{"schema":2}"#, "a newer")]
    {
        let key = format!("{PREFIX}/groups/canary/verified/b");
        etcd.client().await.put(key, value, None).await.unwrap();
        let error = store.canary_records("canary").await.unwrap_err();
        assert!(matches!(error, LockStoreError::Unusable { .. }), "{error:?}");
        assert!(error.to_string().contains(expected), "{error}");
    }
}

#[tokio::test]
async fn the_local_store_does_not_support_canaries() {
    let dir = tempfile::tempdir().unwrap();
    let store = LockStore::Local(LocalStore::new(dir.path().join("slots.json")));
    let error = store.canary_records("canary").await.unwrap_err();
    assert!(error.to_string().contains("etcd-lock"), "{error}");
}
