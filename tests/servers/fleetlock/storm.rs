//! Tests the hub under many concurrent clients, on a real etcd and on the embedded database.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use lockkeeper_core::lock::change::{AdminOp, Change};
use lockkeeper_lock::{
    SlotStore,
    etcd::{Access, EtcdStore},
};
use support::{
    claims,
    etcd::Cluster,
    hub::{RULES, serve},
    wait::within,
};
use tokio::task::JoinSet;

use super::wire::{HEADER, ask, body, connect, request};

const CLIENTS: usize = 100;
const MAX: u32 = 3;

pub fn etcd_store(endpoints: &[String]) -> SlotStore {
    SlotStore::Etcd(EtcdStore::new(
        &Access::open(endpoints, Duration::from_secs(5)),
        "/lockkeeper/v1",
    ))
}

/// Runs `CLIENTS` concurrent clients, spread over `urls`. Each polls until it gets a slot, and then
/// releases it.
async fn storm(store: &SlotStore, urls: &[String]) {
    let op = AdminOp::SetMax(MAX);
    let change = Change { op, by: "an admin".to_owned(), reason: String::new() };
    store.admin("g", &change).await.unwrap();
    let (holding, polls) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
    let mut clients = JoinSet::new();
    for client in 0..CLIENTS {
        let (holding, polls) = (holding.clone(), polls.clone());
        let url = urls[client % urls.len()].clone();
        clients.spawn(async move {
            let mut stream = connect(&url).await;
            let id = format!("c{client}");
            let lock = request("POST", "/v1/pre-reboot", HEADER, &body(&id, "g"));
            let unlock = request("POST", "/v1/steady-state", HEADER, &body(&id, "g"));
            loop {
                polls.fetch_add(1, Ordering::SeqCst);
                let answer = ask(&mut stream, &lock).await;
                match answer.status {
                    200 => break,
                    423 => {
                        let kind = answer.kind();
                        let expected = ["failed_lock_semaphore_full", "failed_lock_queued"];
                        assert!(expected.contains(&kind.as_str()), "{kind}");
                    }
                    _ => panic!("{answer:?}"),
                }
            }
            assert!(holding.fetch_add(1, Ordering::SeqCst) < MAX as usize, "too many holders");
            tokio::task::yield_now().await;
            holding.fetch_sub(1, Ordering::SeqCst);
            assert_eq!(ask(&mut stream, &unlock).await.status, 200);
        });
    }
    within("every client has held a slot", clients.join_all()).await;
    assert!(polls.load(Ordering::SeqCst) > CLIENTS, "at least one client had to wait");
    let view = store.view(&["g".to_owned()]).await.unwrap().remove("g").unwrap();
    assert_eq!((view.slots.holders.len(), view.queue.len()), (0, 0));
    let locked = store.history("g").await.unwrap();
    let locked = locked.iter().filter(|entry| entry.what.word() == "locked").count();
    assert_eq!(locked, CLIENTS, "each client was admitted once");
}

#[tokio::test]
async fn a_hundred_clients_of_two_hubs_over_etcd_get_proper_answers_and_never_too_many_slots() {
    let cluster = Cluster::start(1).await;
    let store = etcd_store(&cluster.endpoints());
    let urls =
        [serve(store.clone(), RULES).await, serve(etcd_store(&cluster.endpoints()), RULES).await];
    storm(&store, &urls).await;
}

#[tokio::test]
async fn a_hundred_clients_of_a_hub_over_a_database_get_proper_answers() {
    let dir = tempfile::tempdir().unwrap();
    let database =
        lockkeeper_hub::database::open(&dir.path().join("s.redb"), RULES.ticket_ttl).unwrap();
    let store = SlotStore::Local(database);
    let url = serve(store.clone(), RULES).await;
    storm(&store, &[url]).await;
}

#[tokio::test]
async fn a_free_slot_costs_etcd_one_write_and_so_does_giving_it_back() {
    let cluster = Cluster::start(1).await;
    let url = serve(etcd_store(&cluster.endpoints()), RULES).await;
    let revision = async || {
        let answer = cluster.client().await.get("any", None).await.unwrap();
        answer.header().unwrap().revision()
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
async fn a_hundred_no_op_unlocks_at_once_are_all_fine_and_write_nothing() {
    let cluster = Cluster::start(1).await;
    let url = serve(etcd_store(&cluster.endpoints()), RULES).await;
    let revision = async || {
        let answer = cluster.client().await.get("any", None).await.unwrap();
        answer.header().unwrap().revision()
    };
    let before = revision().await;
    let mut clients = JoinSet::new();
    for client in 0..CLIENTS {
        let url = url.clone();
        clients.spawn(async move { super::wire::unlock(&url, &format!("c{client}"), "g").await });
    }
    for answer in within("all unlocks return", clients.join_all()).await {
        assert_eq!(answer.status, 200);
    }
    assert_eq!(revision().await, before);
}

#[tokio::test]
async fn a_restarted_hub_knows_slots_and_queue_again() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("s.redb");
    let store = SlotStore::Local(lockkeeper_hub::database::open(&path, RULES.ticket_ttl).unwrap());
    for (id, status) in [("a", 200), ("b", 423), ("c", 423)] {
        assert_eq!(poll(&store, id).await, status);
    }
    drop(store);
    let store = SlotStore::Local(lockkeeper_hub::database::open(&path, RULES.ticket_ttl).unwrap());
    let view = store.view(&["g".to_owned()]).await.unwrap().remove("g").unwrap();
    let waiting: Vec<_> = view.queue.iter().map(|ticket| ticket.node.as_str()).collect();
    assert_eq!(waiting, ["b", "c"]);
    assert!(store.depart("g", "a", "fleet-lock", Duration::ZERO).await.unwrap());
    let url = serve(store, RULES).await;
    assert_eq!(super::wire::lock(&url, "c", "g").await.status, 423, "b was first");
    assert_eq!(super::wire::lock(&url, "b", "g").await.status, 200);
}

/// Polls the store directly, and returns the equivalent HTTP status. A server's connections would
/// keep the database open.
async fn poll(store: &SlotStore, id: &str) -> u16 {
    use lockkeeper_core::lock::semaphore::Holder;
    use lockkeeper_lock::poll::Polled;
    let claim = Holder {
        name: id.to_owned(),
        nonce: "fleet-lock".to_owned(),
        reason: "fleet-lock".to_owned(),
        ..claims::holder(id)
    };
    match store.poll("g", &claim, RULES.ticket_ttl).await.unwrap() {
        Polled::Granted(_) => 200,
        Polled::Waiting { .. } => 423,
    }
}
