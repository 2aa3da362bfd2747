//! Tests two machines with the same node id, as happens when they are cloned from a template whose
//! machine-id was not cleared.

use std::time::Duration;

use lockkeeper_core::lock::semaphore::{Holder, Refusal};
use lockkeeper_lock::{SlotStore, StoreError};
use support::{
    claims,
    etcd::Cluster,
    hub::{RULES, client, serve},
    wait::within,
};

use super::{
    storm::etcd_store,
    wire::{lock, unlock},
};

const ID: &str = "69d27b356a94476da859461d3a3bc6fd";

fn groups() -> Vec<String> {
    vec!["g".to_owned()]
}

/// Returns the claim of the clone `name`, which has the shared id and its own nonce.
fn claim(name: &str) -> Holder {
    Holder { name: name.to_owned(), nonce: format!("nonce-of-{name}"), ..claims::holder(ID) }
}

async fn acquire(agent: &SlotStore, name: &str) -> Result<i64, StoreError> {
    let (groups, claim) = (groups(), claim(name));
    within("acquire returns", agent.acquire(&groups, &claim, |_| ())).await
}

async fn release(agent: &SlotStore, name: &str) {
    let nonce = claim(name).nonce;
    agent.release(&groups(), ID, &nonce, Duration::ZERO).await.unwrap();
}

/// Asserts that the second clone gets the slot only after the first has released it, whatever
/// requests the second sends meanwhile.
async fn never_together(behind: SlotStore) {
    let url = serve(behind.clone(), RULES).await;
    let (one, other) = (client(&url), client(&url));
    acquire(&one, "web-a").await.unwrap();
    acquire(&one, "web-a").await.expect("a repeated request is not treated as a duplicate");
    let refused = acquire(&other, "web-b").await.unwrap_err();
    let StoreError::Refused(Refusal::DuplicateNode { node, name }) = refused else {
        panic!("{refused}")
    };
    assert_eq!((node.as_str(), name.as_str()), (ID, "web-a"));
    // Clean up as an agent does after a refusal.
    other.leave(&groups(), ID, &claim("web-b").nonce).await.unwrap();
    release(&other, "web-b").await;
    let held = behind.view(&groups()).await.unwrap().remove("g").unwrap().slots;
    assert_eq!(held.holder(ID).map(|h| h.name.as_str()), Some("web-a"), "the first clone still holds the slot");
    assert!(acquire(&other, "web-b").await.is_err());
    release(&one, "web-a").await;
    acquire(&other, "web-b").await.unwrap();
}

#[tokio::test]
async fn clones_never_hold_the_slot_of_their_id_together_over_a_database() {
    let dir = tempfile::tempdir().unwrap();
    let database =
        lockkeeper_hub::database::open(&dir.path().join("s.redb"), RULES.ticket_ttl).unwrap();
    never_together(SlotStore::Local(database)).await;
}

#[tokio::test]
async fn clones_never_hold_the_slot_of_their_id_together_over_etcd() {
    let cluster = Cluster::start(1).await;
    never_together(etcd_store(&cluster.endpoints())).await;
}

#[tokio::test]
async fn a_client_that_does_not_say_which_installation_it_is_is_known_by_its_id_as_ever() {
    let dir = tempfile::tempdir().unwrap();
    let database =
        lockkeeper_hub::database::open(&dir.path().join("s.redb"), RULES.ticket_ttl).unwrap();
    let url = serve(SlotStore::Local(database), RULES).await;
    let agent = client(&url);
    // Simulate an agent that was upgraded while it held the slot.
    assert_eq!(lock(&url, ID, "g").await.status, 200);
    acquire(&agent, "web-a").await.unwrap();
    release(&agent, "web-a").await;
    assert_eq!(lock(&url, "next", "g").await.status, 200, "the slot was released");
    assert_eq!(unlock(&url, "next", "g").await.status, 200);
    // Simulate an agent that was downgraded while it held the slot, or an administrator using curl.
    acquire(&agent, "web-a").await.unwrap();
    assert_eq!(lock(&url, ID, "g").await.status, 200);
    assert_eq!(unlock(&url, ID, "g").await.status, 200);
    assert_eq!(lock(&url, "next", "g").await.status, 200, "the slot was released");
}
