//! Fault tests for the etcd store: killed or frozen members, lost data, lost quorum, dead waiters,
//! and delayed requests or lost replies.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use etcd_client::CompactionOptions;
use lockkeeper_core::{
    lock::{
        change::SemaphoreAdminOp,
        semaphore::{GroupSemaphore, LockGroupView},
    },
    reason::Reason,
};
use lockkeeper_lock::{
    LockStore, LockStoreError, NodeRecord,
    etcd::{EtcdConnectionSettings, EtcdStore},
};
use support::{
    etcd::Cluster,
    proxy::{Fault, Proxy},
    wait::{eventually, within},
};
use tokio::task::JoinSet;

use super::{
    bench::{Bench, LockClient, PREFIX, claim, enqueue, etcd_store, spawn_acquire},
    history::replay_history,
};

async fn one_member() -> (Bench, LockClient) {
    let bench = Bench::etcd().await;
    let store = bench.store();
    (bench, store)
}

fn cluster(bench: &mut Bench) -> &mut Cluster {
    match bench {
        Bench::Etcd(cluster) => cluster,
        Bench::TlsEtcd(..)
        | Bench::RestrictedEtcd(..)
        | Bench::Local(..)
        | Bench::Database(..)
        | Bench::Hub(..) => {
            panic!("not etcd")
        }
    }
}

/// Releases a node's slot, retrying until it succeeds, as an agent does.
async fn release(store: &LockClient, node: &str) {
    eventually(&format!("{node} releases"), || async {
        store.release(node, &format!("nonce-{node}"), Duration::ZERO).await.ok()
    })
    .await;
}

fn unreachable_message(update: &Result<LockGroupView, LockStoreError>) -> Option<String> {
    match update {
        Err(LockStoreError::Unreachable { message: what }) => Some(what.clone()),
        _ => None,
    }
}

/// Simulated nodes that each acquire and release a slot several times.
struct Fleet {
    tasks: JoinSet<()>,
    done: Arc<AtomicUsize>,
}

impl Fleet {
    fn start(endpoints: &[String], nodes: usize, rounds: usize, max: usize) -> Self {
        let mut tasks = JoinSet::new();
        let (done, holding) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
        for node in 0..nodes {
            let (store, done, holding) = (etcd_store(endpoints), done.clone(), holding.clone());
            tasks.spawn(async move {
                let node = format!("n{node}");
                for _ in 0..rounds {
                    let claim = claim(&node);
                    within("a slot", store.acquire(&claim, |_| {})).await.unwrap();
                    assert!(holding.fetch_add(1, Ordering::SeqCst) < max);
                    tokio::time::sleep(Duration::from_millis(20)).await;
                    holding.fetch_sub(1, Ordering::SeqCst);
                    release(&store, &node).await;
                    done.fetch_add(1, Ordering::SeqCst);
                }
            });
        }
        Self { tasks, done }
    }

    async fn wait_for_rounds(&self, rounds: usize) {
        eventually(&format!("{rounds} rounds"), || async {
            (self.done.load(Ordering::SeqCst) >= rounds).then_some(())
        })
        .await;
    }
}

#[tokio::test]
async fn slots_are_granted_in_order_while_members_are_killed() {
    let mut cluster = Cluster::start(3).await;
    etcd_store(&cluster.endpoints()).apply_admin_op(&SemaphoreAdminOp::SetMax(2)).await.unwrap();
    let (nodes, rounds) = (10, 12);
    let fleet = Fleet::start(&cluster.endpoints(), nodes, rounds, 2);
    for kill in 0..4 {
        fleet.wait_for_rounds(kill * 20 + 10).await;
        let leader = cluster.leader().await;
        // Alternate between killing the leader and a follower.
        let victim = if kill % 2 == 0 { leader } else { (leader + 1) % 3 };
        cluster.kill(victim);
        fleet.wait_for_rounds(kill * 20 + 20).await;
        cluster.restart(victim);
        cluster.wait_until_ready().await;
    }
    within("all nodes finish their rounds", fleet.tasks.join_all()).await;
    let admissions = replay_history(&mut cluster.client().await).await;
    assert_eq!(admissions.len(), nodes * rounds, "each admission counts once");
}

#[tokio::test]
async fn acquire_reports_a_lost_quorum_and_continues_when_it_returns() {
    let mut cluster = Cluster::start(3).await;
    let store = etcd_store(&cluster.endpoints());
    store.acquire(&claim("x"), |_| {}).await.unwrap();
    let mut waiter = spawn_acquire(etcd_store(&cluster.endpoints()), claim("a"));
    waiter.wait_for_update("a waits", |update| update.as_ref().ok().map(|_| ())).await;
    let leader = cluster.leader().await;
    cluster.kill(leader);
    cluster.kill((leader + 1) % 3);
    let message = waiter.wait_for_update("the quorum is lost", unreachable_message).await;
    assert!(message.contains("http://127."), "{message}");
    waiter.wait_for_update("the quorum is still lost", unreachable_message).await;
    assert!(matches!(store.view().await, Err(LockStoreError::Unreachable { .. })));
    let failed = store.release("x", "nonce-x", Duration::ZERO).await;
    assert!(matches!(failed, Err(LockStoreError::Unreachable { .. })));
    cluster.restart(leader);
    release(&store, "x").await;
    waiter.wait_for_token().await;
    replay_history(&mut cluster.client().await).await;
}

#[tokio::test]
async fn a_frozen_member_is_skipped() {
    let cluster = Cluster::start(3).await;
    let frozen = (cluster.leader().await + 1) % 3;
    let mut endpoints = cluster.endpoints();
    endpoints.swap(0, frozen);
    let (store, waiting) = (etcd_store(&endpoints), etcd_store(&endpoints));
    store.acquire(&claim("x"), |_| {}).await.unwrap();
    let mut waiter = spawn_acquire(waiting, claim("a"));
    waiter
        .wait_for_update("a waits at the member that will freeze", |n| n.as_ref().ok().map(|_| ()))
        .await;
    cluster.freeze(frozen);
    release(&store, "x").await;
    waiter.wait_for_token().await;
}

#[tokio::test]
async fn a_waiter_survives_the_restart_of_the_only_member() {
    let (mut bench, store) = one_member().await;
    store.acquire(&claim("x"), |_| {}).await.unwrap();
    let mut waiter = enqueue(&bench, "a").await;
    cluster(&mut bench).kill(0);
    waiter.wait_for_update("etcd is gone", unreachable_message).await;
    cluster(&mut bench).restart(0);
    release(&store, "x").await;
    waiter.wait_for_token().await;
}

#[tokio::test]
async fn a_dead_waiters_ticket_expires_and_the_next_waiter_is_admitted() {
    let (bench, store) = one_member().await;
    store.acquire(&claim("x"), |_| {}).await.unwrap();
    let dead = enqueue(&bench, "a").await;
    let next = enqueue(&bench, "b").await;
    dead.task.abort();
    release(&store, "x").await;
    next.wait_for_token().await;
}

#[tokio::test]
async fn a_live_waiter_keeps_its_position_beyond_the_lease_ttl_and_across_a_restart() {
    let (bench, store) = one_member().await;
    store.acquire(&claim("x"), |_| {}).await.unwrap();
    let first = enqueue(&bench, "b").await;
    let mut second = enqueue(&bench, "a").await;
    // The expiry of this dead waiter's ticket shows that a full lease period has passed.
    let dead = enqueue(&bench, "dead").await;
    dead.task.abort();
    eventually("the dead waiter's ticket expires", || async {
        let view = store.view().await.unwrap();
        let waiters: Vec<_> = view.queue.iter().map(|t| t.node.as_str()).collect();
        assert!(waiters.starts_with(&["b", "a"]), "{waiters:?}");
        (waiters.len() == 2).then_some(())
    })
    .await;
    first.task.abort();
    let again = spawn_acquire(bench.store(), claim("b"));
    eventually("b moves its ticket to a new lease", || async {
        let key = format!("{PREFIX}/groups/default/queue/b");
        let Bench::Etcd(cluster) = &bench else { panic!() };
        let found = cluster.client().await.get(key, None).await.unwrap();
        found.kvs().first().filter(|kv| kv.version() == 2).map(|_| ())
    })
    .await;
    release(&store, "x").await;
    again.wait_for_token().await;
    assert!(second.is_waiting());
    release(&store, "b").await;
    second.wait_for_update("a is first in the queue", |n| n.as_ref().ok().map(|_| ())).await;
    second.wait_for_token().await;
}

#[tokio::test]
async fn a_waiter_whose_lease_is_lost_queues_again_at_the_end() {
    let (bench, store) = one_member().await;
    store.acquire(&claim("x"), |_| {}).await.unwrap();
    let first = enqueue(&bench, "a").await;
    let second = enqueue(&bench, "b").await;
    let Bench::Etcd(cluster) = &bench else { panic!() };
    let mut client = cluster.client().await;
    let ticket = client.get(format!("{PREFIX}/groups/default/queue/a"), None).await.unwrap();
    client.lease_revoke(ticket.kvs()[0].lease()).await.unwrap();
    eventually("a is last in the queue", || async {
        let view = store.view().await.unwrap();
        let waiters: Vec<_> = view.queue.iter().map(|t| t.node.as_str()).collect();
        (waiters == ["b", "a"]).then_some(())
    })
    .await;
    release(&store, "x").await;
    second.wait_for_token().await;
    assert!(first.is_waiting());
    release(&store, "b").await;
    first.wait_for_token().await;
    assert_eq!(replay_history(&mut client).await.len(), 3);
}

#[tokio::test]
async fn compaction_does_not_affect_waiters() {
    let (mut bench, store) = one_member().await;
    store.acquire(&claim("x"), |_| {}).await.unwrap();
    let (first, second) = (enqueue(&bench, "a").await, enqueue(&bench, "b").await);
    let mut client = cluster(&mut bench).client().await;
    let now = client.put("any", "", None).await.unwrap().header().unwrap().revision();
    client.compact(now, Some(CompactionOptions::new().with_physical())).await.unwrap();
    release(&store, "x").await;
    first.wait_for_token().await;
    release(&store, "a").await;
    second.wait_for_token().await;
}

/// Proxy trigger: a byte sequence found only in the transaction that admits node `a`.
const ADMISSION_OF_A: &str = r#""holders":[{"node":"a""#;

#[tokio::test]
async fn an_admission_whose_reply_is_lost_is_recovered() {
    let (bench, store) = one_member().await;
    let Bench::Etcd(cluster) = &bench else { panic!() };
    let proxy = Proxy::with_fault(cluster.address(0), ADMISSION_OF_A, Fault::LoseReplies).await;
    store.acquire(&claim("x"), |_| {}).await.unwrap();
    let waiter = spawn_acquire(etcd_store(&[proxy.url()]), claim("a"));
    release(&store, "x").await;
    let client = cluster.client().await;
    let admitted = eventually("etcd admits a", || {
        let mut client = client.clone();
        async move {
            let found = client.get(format!("{PREFIX}/groups/default/holder/a"), None).await;
            found.unwrap().kvs().first().map(etcd_client::KeyValue::mod_revision)
        }
    })
    .await;
    assert!(proxy.has_fault_fired() && waiter.is_waiting(), "the reply did not get through");
    assert_eq!(waiter.wait_for_token().await, admitted);
    let admissions = replay_history(&mut cluster.client().await).await;
    assert_eq!(admissions.iter().filter(|a| a.node == "a").count(), 1);
}

#[tokio::test]
async fn an_admission_delayed_until_after_its_node_left_has_no_effect() {
    let (bench, store) = one_member().await;
    let Bench::Etcd(cluster) = &bench else { panic!() };
    let proxy = Proxy::with_fault(cluster.address(0), ADMISSION_OF_A, Fault::HoldRequest).await;
    let waiter = spawn_acquire(etcd_store(&[proxy.url()]), claim("a"));
    eventually("a tries to take the slot", || async { proxy.has_fault_fired().then_some(()) })
        .await;
    waiter.task.abort();
    assert_eq!(store.leave_queues("a", "nonce-a").await.unwrap(), None);
    let handled = async || {
        let name = r#"grpc_server_handled_total{grpc_code="OK",grpc_method="Txn""#;
        cluster.metric(0, name).await
    };
    let before = handled().await;
    proxy.release_request();
    eventually("etcd processes the delayed transaction", || async {
        (handled().await > before).then_some(())
    })
    .await;
    assert_eq!(store.view().await.unwrap().slots, GroupSemaphore::default());
    assert_eq!(store.held_token("a", "nonce-a").await.unwrap(), None);
}

/// Proxy trigger: the first request with this byte sequence is the transaction that enqueues the
/// ticket of node `a`.
const TICKET_OF_A: &str = r#""nonce":"nonce-a""#;

#[tokio::test]
async fn a_ticket_delayed_until_after_its_waiter_was_served_has_no_effect() {
    let (bench, store) = one_member().await;
    let Bench::Etcd(cluster) = &bench else { panic!() };
    let proxy = Proxy::with_fault(cluster.address(0), TICKET_OF_A, Fault::HoldRequest).await;
    let mut endpoints = vec![proxy.url()];
    endpoints.extend(cluster.endpoints());
    // Use a TTL long enough that the lease would not have expired when the delayed ticket arrives.
    let long_ttl_store = EtcdStore::new(
        &EtcdConnectionSettings::insecure(&endpoints, Duration::from_secs(1)),
        PREFIX,
    );
    let long_ttl_store = long_ttl_store.with_ticket_ttl(Duration::from_secs(600));
    spawn_acquire(LockClient::new(LockStore::Etcd(long_ttl_store)), claim("a"))
        .wait_for_token()
        .await;
    assert!(proxy.has_fault_fired(), "the proxy holds the first ticket");
    release(&store, "a").await;
    let before = handled_txn_count(cluster).await;
    proxy.release_request();
    eventually("etcd processes the delayed transaction", || async {
        (handled_txn_count(cluster).await > before).then_some(())
    })
    .await;
    assert_eq!(
        store.view().await.unwrap().queue,
        [],
        "the delayed ticket must not be left in the queue"
    );
}

/// Returns the number of transactions that etcd has processed.
async fn handled_txn_count(cluster: &Cluster) -> f64 {
    let metric_name =
        |code| format!(r#"grpc_server_handled_total{{grpc_code="{code}",grpc_method="Txn""#);
    cluster.metric(0, &metric_name("OK")).await + cluster.metric(0, &metric_name("NotFound")).await
}

#[tokio::test]
async fn a_delayed_record_does_not_replace_a_newer_one() {
    let (bench, _) = one_member().await;
    let Bench::Etcd(cluster) = &bench else { panic!() };
    let proxy = Proxy::with_fault(cluster.address(0), "draining", Fault::HoldRequest).await;
    let lock = etcd_store(&[vec![proxy.url()], cluster.endpoints()].concat());
    let record = |phase: &str, service: &str| NodeRecord {
        name: "web-1".into(),
        phase: phase.into(),
        text: Reason::default(),
        service: service.into(),
        instance: None,
        report: None,
        address: None,
    };
    let delayed = lock.publish("a", &record("draining", "draining")).await;
    assert!(matches!(delayed, Err(LockStoreError::Unreachable { .. })));
    let newest = record("steady", "in-service");
    lock.publish("a", &newest).await.unwrap();
    let before = handled_txn_count(cluster).await;
    proxy.release_request();
    eventually("etcd processes the delayed transaction", || async {
        (handled_txn_count(cluster).await > before).then_some(())
    })
    .await;
    assert_eq!(lock.nodes().await.unwrap()["a"], newest);
    let service = cluster.client().await.get(format!("{PREFIX}/service/a"), None).await.unwrap();
    assert_eq!(service.kvs()[0].value_str().unwrap(), "in-service");
}

#[tokio::test]
async fn a_nodes_address_and_name_are_published_for_load_balancers() {
    let (bench, _) = one_member().await;
    let Bench::Etcd(cluster) = &bench else { panic!() };
    let lock = etcd_store(&cluster.endpoints());
    let published = async |kind: &str| {
        let found = cluster.client().await.get(format!("{PREFIX}/{kind}/a"), None).await.unwrap();
        found.kvs().first().map(|kv| kv.value_str().unwrap().to_owned())
    };
    let mut record = NodeRecord {
        name: "web-1".into(),
        phase: "steady".into(),
        text: Reason::default(),
        service: "in-service".into(),
        instance: None,
        report: None,
        address: None,
    };
    lock.publish("a", &record).await.unwrap();
    let found = published("address").await;
    assert!(
        found.is_none_or(|address| !address.starts_with("127.")),
        "a loopback address is useless to other machines"
    );
    assert_eq!(published("name").await.as_deref(), Some("web-1"));
    record.address = Some("2001:db8::7".into());
    lock.publish("a", &record).await.unwrap();
    assert_eq!(published("address").await.as_deref(), Some("[2001:db8::7]"));
}

#[tokio::test]
async fn a_waiter_restarts_its_watch_after_a_disconnect() {
    let (bench, store) = one_member().await;
    let Bench::Etcd(cluster) = &bench else { panic!() };
    let proxy = Proxy::with_fault(cluster.address(0), "(no fault)", Fault::LoseReplies).await;
    store.acquire(&claim("x"), |_| {}).await.unwrap();
    let waiter = spawn_acquire(etcd_store(&[proxy.url()]), claim("a"));
    for streams in 1..=3 {
        eventually("the waiter watches on a new stream", || async {
            let name = r#"grpc_server_started_total{grpc_method="Watch""#;
            let started = cluster.metric(0, name).await;
            let watched = cluster.metric(0, "etcd_debugging_mvcc_watcher_total").await;
            assert!(started <= f64::from(streams), "{started} streams after {streams} cuts");
            (started >= f64::from(streams) && watched >= 1.0).then_some(())
        })
        .await;
        if streams < 3 {
            proxy.cut_connections();
        }
    }
    release(&store, "x").await;
    waiter.wait_for_token().await;
}

#[tokio::test]
async fn the_cost_of_a_hand_off_does_not_depend_on_queue_length() {
    for nodes in [10, 50] {
        let (requests, events) = cost_per_hand_off(nodes).await;
        assert!(requests <= 4.5, "{requests} requests per hand-off with {nodes} nodes");
        // A waiter that starts watching just as its predecessor leaves gets that event twice. Allow
        // this for a fixed number of waiters, regardless of queue length.
        let allowance = 5.0 / f64::from(nodes);
        assert!(events <= 3.0 + allowance, "{events} events per hand-off with {nodes} nodes");
    }
}

/// Passes one slot through a queue of `nodes` waiters. Returns the etcd requests and watch events
/// per node.
async fn cost_per_hand_off(nodes: u16) -> (f64, f64) {
    let bench = Bench::etcd().await;
    let Bench::Etcd(cluster) = &bench else { panic!() };
    // Use a long TTL, because lease renewals would make the counts depend on timing.
    let store = || {
        let access = EtcdConnectionSettings::insecure(&cluster.endpoints(), Duration::from_secs(5));
        let store = EtcdStore::new(&access, PREFIX);
        LockClient::new(LockStore::Etcd(store.with_ticket_ttl(Duration::from_secs(600))))
    };
    let first = store();
    first.acquire(&claim("x"), |_| {}).await.unwrap();
    let mut tasks = JoinSet::new();
    for node in 0..nodes {
        let store = store();
        tasks.spawn(async move {
            let node = format!("n{node}");
            store.acquire(&claim(&node), |_| {}).await.unwrap();
            release(&store, &node).await;
        });
    }
    eventually("every waiter has a watch", || async {
        let watched = cluster.metric(0, "etcd_debugging_mvcc_watcher_total").await;
        (watched >= f64::from(nodes)).then_some(())
    })
    .await;
    let counts = async || {
        let requests = cluster.metric(0, "grpc_server_started_total").await;
        (requests, cluster.metric(0, "etcd_debugging_mvcc_events_total").await)
    };
    let before = counts().await;
    release(&first, "x").await;
    within("every waiter has held the slot", tasks.join_all()).await;
    let after = counts().await;
    let per_node = |before: f64, after: f64| (after - before) / f64::from(nodes);
    (per_node(before.0, after.0), per_node(before.1, after.1))
}

#[tokio::test]
async fn a_holder_removed_by_editing_the_etcd_value_can_acquire_again() {
    let (mut bench, store) = one_member().await;
    store.acquire(&claim("a"), |_| {}).await.unwrap();
    let mut client = cluster(&mut bench).client().await;
    let empty = serde_json::to_vec(&GroupSemaphore::default()).unwrap();
    client.put(format!("{PREFIX}/groups/default/slots"), empty, None).await.unwrap();
    let token = within("a slot", store.acquire(&claim("a"), |_| {})).await.unwrap();
    assert_eq!(store.held_token("a", "nonce-a").await.unwrap(), Some(token));
}

#[tokio::test]
async fn a_node_notices_when_etcd_has_lost_its_record() {
    let cluster = Cluster::start(1).await;
    let access = EtcdConnectionSettings::insecure(&cluster.endpoints(), Duration::from_secs(2));
    let store = EtcdStore::new(&access, PREFIX).with_heartbeat_ttl(Duration::from_secs(2));
    let store = LockStore::Etcd(store);
    let record = NodeRecord {
        name: "host-a".to_owned(),
        phase: "steady".to_owned(),
        text: Reason::default(),
        service: "in-service".to_owned(),
        instance: None,
        report: None,
        address: None,
    };
    store.publish_node_record("a", &record).await.unwrap();
    let client = cluster.client().await;
    let lease = eventually("the node is alive", || {
        let mut client = client.clone();
        async move {
            let found = client.get(format!("{PREFIX}/alive/a"), None).await.unwrap();
            found.kvs().first().map(etcd_client::KeyValue::lease)
        }
    })
    .await;
    // Simulate a rebuilt etcd, which has neither the lease nor the record.
    let all = etcd_client::DeleteOptions::new().with_prefix();
    client.clone().delete(PREFIX, Some(all)).await.unwrap();
    client.clone().lease_revoke(lease).await.unwrap();
    within("the node notices the lost record", store.wait_until_node_record_stale()).await;
}
