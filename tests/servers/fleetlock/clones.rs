//! Tests two machines with the same node id, as happens when they are cloned from a template whose
//! machine-id was not cleared.

use std::time::Duration;

use lockkeeper_core::lock::semaphore::{LockSlotHolder, SemaphoreRefusal};
use lockkeeper_lock::{LockStore, LockStoreError};
use support::{
    claims,
    etcd::Cluster,
    hub::{NO_DELAY_POLICY, client, serve},
    wait::within,
};

use super::{
    concurrency::etcd_store,
    wire::{lock, unlock},
};

const SHARED_ID: &str = "69d27b356a94476da859461d3a3bc6fd";

fn groups() -> Vec<String> {
    vec!["g".to_owned()]
}

/// Returns the claim of the clone `name`, which has the shared id and its own nonce.
fn claim(name: &str) -> LockSlotHolder {
    LockSlotHolder {
        name: name.to_owned(),
        nonce: format!("nonce-of-{name}"),
        ..claims::holder(SHARED_ID)
    }
}

async fn acquire(agent: &LockStore, name: &str) -> Result<i64, LockStoreError> {
    let (groups, claim) = (groups(), claim(name));
    within("acquire returns", agent.acquire_slots(&groups, &claim, |_| ())).await
}

async fn release(agent: &LockStore, name: &str) {
    let nonce = claim(name).nonce;
    agent.release_slots(&groups(), SHARED_ID, &nonce, Duration::ZERO).await.unwrap();
}

/// Asserts that the second clone gets the slot only after the first has released it, whatever
/// requests the second sends meanwhile.
async fn assert_clones_exclude_each_other(backend: LockStore) {
    let url = serve(backend.clone(), NO_DELAY_POLICY).await;
    let (first, second) = (client(&url), client(&url));
    acquire(&first, "web-a").await.unwrap();
    acquire(&first, "web-a").await.expect("a repeated request is not treated as a duplicate");
    let refused = acquire(&second, "web-b").await.unwrap_err();
    let LockStoreError::Refused(SemaphoreRefusal::DuplicateNode { node, name }) = refused else {
        panic!("{refused}")
    };
    assert_eq!((node.as_str(), name.as_str()), (SHARED_ID, "web-a"));
    // Clean up as an agent does after a refusal.
    second.leave_queues(&groups(), SHARED_ID, &claim("web-b").nonce).await.unwrap();
    release(&second, "web-b").await;
    let held = backend.view_groups(&groups()).await.unwrap().remove("g").unwrap().slots;
    assert_eq!(
        held.holder(SHARED_ID).map(|h| h.name.as_str()),
        Some("web-a"),
        "the first clone still holds the slot"
    );
    assert!(acquire(&second, "web-b").await.is_err());
    release(&first, "web-a").await;
    acquire(&second, "web-b").await.unwrap();
}

#[tokio::test]
async fn clones_never_share_a_slot_on_the_embedded_store() {
    let dir = tempfile::tempdir().unwrap();
    let database = lockkeeper_hub::database::open_embedded_lock_store(
        &dir.path().join("s.redb"),
        NO_DELAY_POLICY.ticket_ttl,
    )
    .unwrap();
    assert_clones_exclude_each_other(LockStore::Local(database)).await;
}

#[tokio::test]
async fn clones_never_share_a_slot_on_etcd() {
    let cluster = Cluster::start(1).await;
    assert_clones_exclude_each_other(etcd_store(&cluster.endpoints())).await;
}

#[tokio::test]
async fn a_client_without_a_nonce_is_identified_by_its_id_alone() {
    let dir = tempfile::tempdir().unwrap();
    let database = lockkeeper_hub::database::open_embedded_lock_store(
        &dir.path().join("s.redb"),
        NO_DELAY_POLICY.ticket_ttl,
    )
    .unwrap();
    let url = serve(LockStore::Local(database), NO_DELAY_POLICY).await;
    let agent = client(&url);
    // Simulate an agent that was upgraded while it held the slot.
    assert_eq!(lock(&url, SHARED_ID, "g").await.status, 200);
    acquire(&agent, "web-a").await.unwrap();
    release(&agent, "web-a").await;
    assert_eq!(lock(&url, "next", "g").await.status, 200, "the slot was released");
    assert_eq!(unlock(&url, "next", "g").await.status, 200);
    // Simulate an agent that was downgraded while it held the slot, or an administrator using curl.
    acquire(&agent, "web-a").await.unwrap();
    assert_eq!(lock(&url, SHARED_ID, "g").await.status, 200);
    assert_eq!(unlock(&url, SHARED_ID, "g").await.status, 200);
    assert_eq!(lock(&url, "next", "g").await.status, 200, "the slot was released");
}
