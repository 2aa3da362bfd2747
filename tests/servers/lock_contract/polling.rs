//! Contract tests for clients that poll for a slot instead of blocking in `acquire`.

use std::time::Duration;

use lockkeeper_core::lock::semaphore::{LockGroupView, LockSlotHolder, SemaphoreRefusal};
use lockkeeper_lock::{LockStoreError, poll::PollOutcome};
use support::{
    proxy::{Fault, Proxy},
    wait::{eventually, within},
};

use super::bench::{Bench, LockClient, claim, enqueue, etcd_store, spawn_acquire};

const MINUTE: Duration = Duration::from_secs(60);

async fn poll(lock: &LockClient, node: &str, ttl: Duration) -> PollOutcome {
    lock.store.poll_for_slot("default", &claim(node), ttl).await.unwrap()
}

/// Polls for `node`, which must not be admitted, and returns the number of waiters ahead of it.
async fn poll_queue_position(lock: &LockClient, node: &str) -> u64 {
    match poll(lock, node, MINUTE).await {
        PollOutcome::Waiting { ahead, .. } => ahead,
        PollOutcome::Granted(_) => panic!("{node} was admitted"),
    }
}

async fn end_claim(lock: &LockClient, node: &str) -> bool {
    let nonce = format!("nonce-{node}");
    lock.store.end_polled_claim("default", node, &nonce, Duration::ZERO).await.unwrap()
}

fn holders(view: &LockGroupView) -> Vec<&str> {
    view.slots.holders.iter().map(|h| h.node.as_str()).collect()
}

pub async fn polling_again_while_queued_writes_nothing(bench: Bench) {
    let lock = bench.store();
    let PollOutcome::Granted(token) = poll(&lock, "a", MINUTE).await else {
        panic!("a slot is free")
    };
    assert_eq!(
        (poll_queue_position(&lock, "b").await, poll_queue_position(&lock, "c").await),
        (0, 1)
    );
    let marker = bench.write_marker().await;
    for _ in 0..3 {
        assert_eq!(
            poll(&lock, "a", MINUTE).await,
            PollOutcome::Granted(token),
            "the holder polls again"
        );
        assert_eq!(poll_queue_position(&lock, "c").await, 1);
        let PollOutcome::Waiting { ahead, view } = poll(&lock, "b", MINUTE).await else { panic!() };
        let own: Vec<_> = view.queue.iter().map(|ticket| ticket.node.as_str()).collect();
        assert_eq!((ahead, holders(&view), own), (0, vec!["a"], vec!["b"]));
    }
    assert!(!end_claim(&lock, "nobody").await);
    assert_eq!(bench.write_marker().await, marker);
    assert!(end_claim(&lock, "a").await && !end_claim(&lock, "a").await);
    assert_eq!(poll_queue_position(&lock, "c").await, 1, "b was first");
    assert!(!end_claim(&lock, "b").await, "b had a ticket but no slot");
    assert!(matches!(poll(&lock, "c", MINUTE).await, PollOutcome::Granted(_)));
}

pub async fn a_client_that_stops_polling_leaves_the_queue(bench: Bench) {
    let lock = bench.store();
    poll(&lock, "a", MINUTE).await;
    poll(&lock, "gone", Duration::from_secs(1)).await;
    poll(&lock, "b", MINUTE).await;
    let last = spawn_acquire(bench.store(), claim("c"));
    assert!(end_claim(&lock, "a").await);
    eventually("the ticket of the absent client expires", || async {
        matches!(poll(&lock, "b", MINUTE).await, PollOutcome::Granted(_)).then_some(())
    })
    .await;
    assert!(last.is_waiting());
    end_claim(&lock, "b").await;
    last.wait_for_token().await;
}

pub async fn pollers_and_waiters_share_one_queue(bench: Bench) {
    let lock = bench.store();
    poll(&lock, "x", MINUTE).await;
    assert_eq!(poll_queue_position(&lock, "p1").await, 0);
    let waiter = enqueue(&bench, "w").await;
    assert_eq!(poll_queue_position(&lock, "p2").await, 2);
    end_claim(&lock, "x").await;
    assert!(waiter.is_waiting(), "p1 is ahead of w");
    assert_eq!(poll_queue_position(&lock, "p2").await, 2);
    assert!(matches!(poll(&lock, "p1", MINUTE).await, PollOutcome::Granted(_)));
    end_claim(&lock, "p1").await;
    waiter.wait_for_token().await;
    let foreign = LockSlotHolder { nonce: "other".into(), ..claim("w") };
    let refused = lock.store.poll_for_slot("default", &foreign, MINUTE).await;
    assert!(matches!(
        refused,
        Err(LockStoreError::Refused(SemaphoreRefusal::DuplicateNode { .. }))
    ));
    lock.release("w", "nonce-w", Duration::ZERO).await.unwrap();
    assert!(matches!(poll(&lock, "p2", MINUTE).await, PollOutcome::Granted(_)));
}

pub async fn any_text_can_be_the_id_of_a_poller(bench: Bench) {
    let lock = bench.store();
    for id in ["a/b", "../x", "%2e", "\u{fc} \u{1f512}\n\"\\", "\0"] {
        assert!(matches!(poll(&lock, id, MINUTE).await, PollOutcome::Granted(_)), "{id:?}");
        assert_eq!(poll_queue_position(&lock, &format!("{id}2")).await, 0);
        let view = lock.view().await.unwrap();
        assert_eq!((holders(&view), view.queue[0].node.clone()), (vec![id], format!("{id}2")));
        assert!(lock.held_token(id, &format!("nonce-{id}")).await.unwrap().is_some());
        assert!(!end_claim(&lock, &format!("{id}2")).await && end_claim(&lock, id).await);
    }
    within("z is admitted after all pollers have left", lock.acquire(&claim("z"), |_| {}))
        .await
        .unwrap();
}

/// Proxy trigger: a byte sequence found only in the transaction that admits node `a`.
const ADMISSION_OF_A: &str = r#""holders":[{"node":"a""#;

#[tokio::test]
async fn an_admission_delayed_until_after_its_poller_left_has_no_effect() {
    let bench = Bench::etcd().await;
    let Bench::Etcd(cluster) = &bench else { panic!() };
    let proxy = Proxy::with_fault(cluster.address(0), ADMISSION_OF_A, Fault::HoldRequest).await;
    let lock = etcd_store(&[proxy.url()]);
    let polling = tokio::spawn({
        let lock = lock.clone();
        async move { poll(&lock, "a", MINUTE).await }
    });
    eventually("the proxy holds the admission", || async { proxy.has_fault_fired().then_some(()) })
        .await;
    polling.abort();
    assert!(polling.await.unwrap_err().is_cancelled());
    let departed = eventually("a ends its claim over another connection", || async {
        lock.store.end_polled_claim("default", "a", "nonce-a", Duration::ZERO).await.ok()
    });
    assert!(!departed.await);
    let handled = async || {
        cluster.metric(0, r#"grpc_server_handled_total{grpc_code="OK",grpc_method="Txn""#).await
    };
    let before = handled().await;
    proxy.release_request();
    eventually("etcd processes the delayed transaction", || async {
        (handled().await > before).then_some(())
    })
    .await;
    assert_eq!(holders(&bench.store().view().await.unwrap()), [""; 0]);
}

#[tokio::test]
async fn an_admission_whose_reply_is_lost_is_recovered_by_the_same_poll() {
    let bench = Bench::etcd().await;
    let Bench::Etcd(cluster) = &bench else { panic!() };
    let proxy = Proxy::with_fault(cluster.address(0), ADMISSION_OF_A, Fault::LoseReplies).await;
    let lock = etcd_store(&[proxy.url()]);
    let PollOutcome::Granted(token) = within("the poll returns", poll(&lock, "a", MINUTE)).await
    else {
        panic!()
    };
    assert!(proxy.has_fault_fired());
    assert_eq!(bench.store().held_token("a", "nonce-a").await.unwrap(), Some(token));
    assert_eq!(
        bench.store().store.group_history("default").await.unwrap().len(),
        1,
        "admitted once"
    );
    assert!(end_claim(&lock, "a").await);
}
