//! Tests the hub under many concurrent clients, on a real etcd and on the embedded database.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use lockkeeper_core::{
    lock::change::{SemaphoreAdminOp, SemaphoreChange},
    reason::Reason,
};
use lockkeeper_lock::{
    LockStore,
    etcd::{EtcdConnectionSettings, EtcdStore},
};
use support::{
    claims,
    etcd::Cluster,
    hub::{NO_DELAY_POLICY, serve},
    wait::within,
};
use tokio::task::JoinSet;

use super::wire::{PROTOCOL_HEADER, body, connect, request, send_request};

const CLIENTS: usize = 100;
const MAX_HOLDERS: u32 = 3;

pub fn etcd_store(endpoints: &[String]) -> LockStore {
    LockStore::Etcd(EtcdStore::new(
        &EtcdConnectionSettings::insecure(endpoints, Duration::from_secs(5)),
        "/lockkeeper/v1",
    ))
}

/// Runs `CLIENTS` concurrent clients, spread over `urls`. Each polls until it gets a slot, and then
/// releases it.
async fn run_concurrent_clients(store: &LockStore, urls: &[String]) {
    let op = SemaphoreAdminOp::SetMax(MAX_HOLDERS);
    let change = SemaphoreChange { op, by: "an admin".into(), reason: Reason::default() };
    store.apply_semaphore_change("g", &change).await.unwrap();
    let (holding, polls) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
    let mut clients = JoinSet::new();
    for client in 0..CLIENTS {
        let (holding, polls) = (holding.clone(), polls.clone());
        let url = urls[client % urls.len()].clone();
        clients.spawn(async move {
            let mut stream = connect(&url).await;
            let id = format!("c{client}");
            let lock = request("POST", "/v1/pre-reboot", PROTOCOL_HEADER, &body(&id, "g"));
            let unlock = request("POST", "/v1/steady-state", PROTOCOL_HEADER, &body(&id, "g"));
            loop {
                polls.fetch_add(1, Ordering::SeqCst);
                let response = send_request(&mut stream, &lock).await;
                match response.status {
                    200 => break,
                    423 => {
                        let kind = response.kind();
                        let expected = ["failed_lock_semaphore_full", "failed_lock_queued"];
                        assert!(expected.contains(&kind.as_str()), "{kind}");
                    }
                    _ => panic!("{response:?}"),
                }
            }
            assert!(
                holding.fetch_add(1, Ordering::SeqCst) < MAX_HOLDERS as usize,
                "too many holders"
            );
            tokio::task::yield_now().await;
            holding.fetch_sub(1, Ordering::SeqCst);
            assert_eq!(send_request(&mut stream, &unlock).await.status, 200);
        });
    }
    // The timeout is for each client, because all of them together need much CPU time.
    while let Some(client) = within("another client has held a slot", clients.join_next()).await {
        client.unwrap();
    }
    assert!(polls.load(Ordering::SeqCst) > CLIENTS, "at least one client had to wait");
    let view = store.view_groups(&["g".to_owned()]).await.unwrap().remove("g").unwrap();
    assert_eq!((view.slots.holders.len(), view.queue.len()), (0, 0));
    let locked = store.group_history("g").await.unwrap();
    let locked = locked.iter().filter(|entry| entry.action.name() == "locked").count();
    assert_eq!(locked, CLIENTS, "each client was admitted once");
}

#[tokio::test]
async fn a_hundred_clients_of_two_hubs_on_etcd_never_exceed_max() {
    let cluster = Cluster::start(1).await;
    let store = etcd_store(&cluster.endpoints());
    let urls = [
        serve(store.clone(), NO_DELAY_POLICY).await,
        serve(etcd_store(&cluster.endpoints()), NO_DELAY_POLICY).await,
    ];
    run_concurrent_clients(&store, &urls).await;
}

#[tokio::test]
async fn a_hundred_clients_of_a_hub_on_the_embedded_store_never_exceed_max() {
    let dir = tempfile::tempdir().unwrap();
    let database = lockkeeper_hub::database::open_embedded_lock_store(
        &dir.path().join("s.redb"),
        NO_DELAY_POLICY.ticket_ttl,
    )
    .unwrap();
    let store = LockStore::Local(database);
    let url = serve(store.clone(), NO_DELAY_POLICY).await;
    run_concurrent_clients(&store, &[url]).await;
}

#[tokio::test]
async fn locking_and_unlocking_a_free_slot_cost_one_etcd_write_each() {
    let cluster = Cluster::start(1).await;
    let url = serve(etcd_store(&cluster.endpoints()), NO_DELAY_POLICY).await;
    let revision = async || {
        let response = cluster.client().await.get("any", None).await.unwrap();
        response.header().unwrap().revision()
    };
    let before = revision().await;
    assert_eq!(super::wire::lock(&url, "a", "g").await.status, 200);
    assert_eq!(revision().await, before + 1);
    assert_eq!(super::wire::lock(&url, "b", "g").await.status, 423);
    assert_eq!(revision().await, before + 2, "one write for b's ticket");
    for id in ["a", "b", "a", "b"] {
        super::wire::lock(&url, id, "g").await;
    }
    assert_eq!(revision().await, before + 2, "polling again writes nothing");
    assert_eq!(super::wire::unlock(&url, "a", "g").await.status, 200);
    assert_eq!(revision().await, before + 3);
}

#[tokio::test]
async fn a_hundred_concurrent_no_op_unlocks_succeed_and_write_nothing() {
    let cluster = Cluster::start(1).await;
    let url = serve(etcd_store(&cluster.endpoints()), NO_DELAY_POLICY).await;
    let revision = async || {
        let response = cluster.client().await.get("any", None).await.unwrap();
        response.header().unwrap().revision()
    };
    let before = revision().await;
    let mut clients = JoinSet::new();
    for client in 0..CLIENTS {
        let url = url.clone();
        clients.spawn(async move { super::wire::unlock(&url, &format!("c{client}"), "g").await });
    }
    for response in within("all unlocks return", clients.join_all()).await {
        assert_eq!(response.status, 200);
    }
    assert_eq!(revision().await, before);
}

#[tokio::test]
async fn slots_and_queue_survive_a_hub_restart() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("s.redb");
    let store = LockStore::Local(
        lockkeeper_hub::database::open_embedded_lock_store(&path, NO_DELAY_POLICY.ticket_ttl)
            .unwrap(),
    );
    for (id, status) in [("a", 200), ("b", 423), ("c", 423)] {
        assert_eq!(poll(&store, id).await, status);
    }
    drop(store);
    let store = LockStore::Local(
        lockkeeper_hub::database::open_embedded_lock_store(&path, NO_DELAY_POLICY.ticket_ttl)
            .unwrap(),
    );
    let view = store.view_groups(&["g".to_owned()]).await.unwrap().remove("g").unwrap();
    let waiting: Vec<_> = view.queue.iter().map(|ticket| ticket.node.as_str()).collect();
    assert_eq!(waiting, ["b", "c"]);
    assert!(store.end_polled_claim("g", "a", "fleet-lock", Duration::ZERO).await.unwrap());
    let url = serve(store, NO_DELAY_POLICY).await;
    assert_eq!(super::wire::lock(&url, "c", "g").await.status, 423, "b was first");
    assert_eq!(super::wire::lock(&url, "b", "g").await.status, 200);
}

/// Polls the store directly, and returns the equivalent HTTP status. A server's connections would
/// keep the database open.
async fn poll(store: &LockStore, id: &str) -> u16 {
    use lockkeeper_core::lock::semaphore::LockSlotHolder;
    use lockkeeper_lock::poll::PollOutcome;
    let claim = LockSlotHolder {
        name: id.to_owned(),
        nonce: "fleet-lock".to_owned(),
        reason: "fleet-lock".to_owned(),
        ..claims::holder(id)
    };
    match store.poll_for_slot("g", &claim, NO_DELAY_POLICY.ticket_ttl).await.unwrap() {
        PollOutcome::Granted(_) => 200,
        PollOutcome::Waiting { .. } => 423,
    }
}
