//! The basic guarantees of the lock: mutual exclusion, fairness and admin operations. Each test
//! runs on a fresh store of every kind.

use std::{
    future::Future as _,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    task::Poll,
    time::Duration,
};

use lockkeeper_core::lock::{
    change::SemaphoreAdminOp,
    semaphore::{LockGroupView, LockSlotHolder, SemaphoreRefusal},
};
use lockkeeper_lock::{LockStoreError, NodeRecord};
use support::wait::within;
use tokio::sync::Barrier;

use super::bench::{Bench, LockClient, Waiter, claim, enqueue, halt};

const NO_SETTLE_TIME: Duration = Duration::ZERO;

async fn acquire(store: &LockClient, claim: &LockSlotHolder) -> Result<i64, LockStoreError> {
    within("acquire returns", store.acquire(claim, |_| {})).await
}

async fn release(store: &LockClient, node: &str) {
    store.release(node, &format!("nonce-{node}"), NO_SETTLE_TIME).await.unwrap();
}

fn holders(view: &LockGroupView) -> Vec<&str> {
    view.slots.holders.iter().map(|h| h.node.as_str()).collect()
}

fn waiters(view: &LockGroupView) -> Vec<&str> {
    view.queue.iter().map(|t| t.node.as_str()).collect()
}

pub async fn holders_never_exceed_max(bench: Bench) {
    bench.store().apply_admin_op(&SemaphoreAdminOp::SetMax(2)).await.unwrap();
    let holding = Arc::new(AtomicUsize::new(0));
    let pair = Arc::new(Barrier::new(2));
    let mut tasks = tokio::task::JoinSet::new();
    for node in 0..8 {
        let (store, holding, pair) = (bench.store(), holding.clone(), pair.clone());
        tasks.spawn(async move {
            let node = format!("n{node}");
            for round in 0..3 {
                acquire(&store, &claim(&node)).await.unwrap();
                assert!(holding.fetch_add(1, Ordering::SeqCst) < 2);
                if round == 0 {
                    // The barrier proves that two nodes can hold slots at the same time.
                    pair.wait().await;
                }
                assert!(store.view().await.unwrap().slots.holders.len() <= 2);
                holding.fetch_sub(1, Ordering::SeqCst);
                release(&store, &node).await;
            }
        });
    }
    within("every node has held a slot three times", tasks.join_all()).await;
    let view = bench.store().view().await.unwrap();
    assert_eq!((view.slots.holders.len(), view.queue.len()), (0, 0));
}

pub async fn first_come_first_served(bench: Bench) {
    let store = bench.store();
    acquire(&store, &claim("x")).await.unwrap();
    // Enqueue in an order that differs from the alphabetical one.
    let mut queued = Vec::new();
    for node in ["c", "a", "d", "b"] {
        queued.push(enqueue(&bench, node).await);
    }
    assert_eq!(waiters(&store.view().await.unwrap()), ["c", "a", "d", "b"]);
    release(&store, "x").await;
    let mut last_token = 0;
    for waiter in queued {
        let node = waiter.node.clone();
        let token = waiter.wait_for_token().await;
        assert!(token > last_token, "fencing tokens increase");
        last_token = token;
        assert_eq!(holders(&store.view().await.unwrap()), [node.as_str()]);
        release(&store, &node).await;
    }
}

pub async fn acquiring_again_returns_the_same_token(bench: Bench) {
    let store = bench.store();
    assert_eq!(store.held_token("a", "nonce-a").await.unwrap(), None);
    store.apply_admin_op(&SemaphoreAdminOp::SetMax(2)).await.unwrap();
    let token = acquire(&store, &claim("a")).await.unwrap();
    acquire(&store, &claim("b")).await.unwrap();
    store.apply_admin_op(&halt()).await.unwrap();
    assert_eq!(acquire(&bench.store(), &claim("a")).await.unwrap(), token);
    assert_eq!(store.held_token("a", "nonce-a").await.unwrap(), Some(token));
    assert_eq!(store.held_token("a", "other").await.unwrap(), None);
    let view = store.view().await.unwrap();
    assert_eq!((holders(&view), waiters(&view)), (vec!["a", "b"], vec![]));
}

pub async fn a_second_machine_with_the_same_node_id_is_refused(bench: Bench) {
    let store = bench.store();
    let clone = LockSlotHolder { nonce: "other".into(), name: "host-clone".into(), ..claim("a") };
    acquire(&store, &claim("a")).await.unwrap();
    let refused = acquire(&bench.store(), &clone).await;
    let Err(LockStoreError::Refused(SemaphoreRefusal::DuplicateNode { name, .. })) = refused else {
        panic!("{refused:?}")
    };
    assert_eq!(name, "host-a");
    let b = enqueue(&bench, "b").await;
    let clone = LockSlotHolder { nonce: "other".into(), ..claim("b") };
    let refused = acquire(&bench.store(), &clone).await;
    assert!(matches!(
        refused,
        Err(LockStoreError::Refused(SemaphoreRefusal::DuplicateNode { .. }))
    ));
    let view = store.view().await.unwrap();
    assert_eq!((holders(&view), waiters(&view)), (vec!["a"], vec!["b"]));
    release(&store, "a").await;
    b.wait_for_token().await;
}

pub async fn releasing_an_unheld_slot_writes_nothing(bench: Bench) {
    let store = bench.store();
    release(&store, "nobody").await;
    acquire(&store, &claim("a")).await.unwrap();
    let marker = bench.write_marker().await;
    let settle = Duration::from_secs(60);
    store.release("b", "nonce-b", settle).await.unwrap();
    store.release("a", "other", settle).await.unwrap();
    assert_eq!(bench.write_marker().await, marker);
    let view = store.view().await.unwrap();
    assert_eq!((holders(&view), view.settling), (vec!["a"], false));
    release(&store, "a").await;
    assert_ne!(bench.write_marker().await, marker);
    let marker = bench.write_marker().await;
    release(&store, "a").await;
    assert_eq!(bench.write_marker().await, marker, "the second release finds nothing to do");
}

pub async fn a_halted_group_admits_no_node_until_resumed(bench: Bench) {
    let store = bench.store();
    acquire(&store, &claim("x")).await.unwrap();
    let mut first = enqueue(&bench, "b").await;
    let second = enqueue(&bench, "a").await;
    store.apply_admin_op(&halt()).await.unwrap();
    release(&store, "x").await;
    let free_but_halted = |update: &Result<LockGroupView, _>| match update {
        Ok(view) if view.slots.holders.is_empty() => view.slots.halt.clone(),
        _ => None,
    };
    let halt = first.wait_for_update("b sees the halt", free_but_halted).await;
    assert_eq!(halt.reason, "web.service does not start");
    assert!(first.is_waiting() && second.is_waiting());
    assert_eq!(holders(&store.view().await.unwrap()), [""; 0]);
    assert_eq!(store.apply_admin_op(&SemaphoreAdminOp::Resume).await.unwrap().slots.halt, None);
    first.wait_for_token().await;
    assert!(second.is_waiting());
    release(&store, "b").await;
    second.wait_for_token().await;
}

pub async fn raising_max_admits_the_next_waiter_immediately(bench: Bench) {
    let store = bench.store();
    acquire(&store, &claim("x")).await.unwrap();
    let next = enqueue(&bench, "a").await;
    let refused = store.apply_admin_op(&SemaphoreAdminOp::SetMax(0)).await;
    assert!(matches!(refused, Err(LockStoreError::Refused(SemaphoreRefusal::InvalidMax))));
    assert_eq!(store.apply_admin_op(&SemaphoreAdminOp::SetMax(2)).await.unwrap().slots.max, 2);
    next.wait_for_token().await;
    assert_eq!(holders(&store.view().await.unwrap()), ["a", "x"]);
}

pub async fn lowering_max_keeps_the_holders_and_admits_no_new_node(bench: Bench) {
    let store = bench.store();
    store.apply_admin_op(&SemaphoreAdminOp::SetMax(2)).await.unwrap();
    acquire(&store, &claim("x")).await.unwrap();
    acquire(&store, &claim("y")).await.unwrap();
    let lowered = store.apply_admin_op(&SemaphoreAdminOp::SetMax(1)).await.unwrap();
    assert_eq!(holders(&lowered), ["x", "y"]);
    let mut next = enqueue(&bench, "a").await;
    release(&store, "x").await;
    next.wait_for_update("a sees that x has released its slot", |update| {
        update.as_ref().ok().filter(|view| holders(view) == ["y"]).map(|_| ())
    })
    .await;
    assert_eq!(holders(&store.view().await.unwrap()), ["y"]);
    release(&store, "y").await;
    next.wait_for_token().await;
}

pub async fn releasing_after_a_forced_unlock_succeeds(bench: Bench) {
    let store = bench.store();
    acquire(&store, &claim("a")).await.unwrap();
    let next = enqueue(&bench, "b").await;
    bench.store().apply_admin_op(&SemaphoreAdminOp::Unlock("a".into())).await.unwrap();
    next.wait_for_token().await;
    assert_eq!(store.held_token("a", "nonce-a").await.unwrap(), None);
    let marker = bench.write_marker().await;
    release(&store, "a").await;
    assert_eq!(bench.write_marker().await, marker);
    assert_eq!(holders(&store.view().await.unwrap()), ["b"]);
}

pub async fn a_node_waits_for_a_manual_lock_on_its_id(bench: Bench) {
    let store = bench.store();
    store.apply_admin_op(&SemaphoreAdminOp::SetMax(2)).await.unwrap();
    let by_hand = LockSlotHolder { nonce: String::new(), reason: "new disk".into(), ..claim("a") };
    store.apply_admin_op(&SemaphoreAdminOp::Lock(by_hand.clone())).await.unwrap();
    let waiter = enqueue(&bench, "a").await;
    release(&store, "a").await;
    assert!(waiter.is_waiting(), "the agent cannot release what an admin locked");
    store.apply_admin_op(&SemaphoreAdminOp::Unlock("a".into())).await.unwrap();
    waiter.wait_for_token().await;
    let refused = store.apply_admin_op(&SemaphoreAdminOp::Lock(by_hand)).await;
    assert!(matches!(refused, Err(LockStoreError::Refused(SemaphoreRefusal::AlreadyHeld { .. }))));
    acquire(&store, &claim("b")).await.unwrap();
    let third = LockSlotHolder { nonce: String::new(), ..claim("c") };
    let refused = store.apply_admin_op(&SemaphoreAdminOp::Lock(third)).await;
    assert!(matches!(refused, Err(LockStoreError::Refused(SemaphoreRefusal::Full { max: 2 }))));
}

pub async fn a_redundant_admin_change_writes_nothing(bench: Bench) {
    let store = bench.store();
    store.apply_admin_op(&SemaphoreAdminOp::SetMax(3)).await.unwrap();
    store.apply_admin_op(&halt()).await.unwrap();
    let marker = bench.write_marker().await;
    for op in [SemaphoreAdminOp::SetMax(3), halt(), SemaphoreAdminOp::Unlock("nobody".into())] {
        store.apply_admin_op(&op).await.unwrap();
    }
    assert_eq!(bench.write_marker().await, marker);
}

pub async fn a_waiter_that_leaves_does_not_block_the_queue(bench: Bench) {
    let store = bench.store();
    acquire(&store, &claim("x")).await.unwrap();
    let first = enqueue(&bench, "a").await;
    let second = enqueue(&bench, "b").await;
    first.task.abort();
    assert!(first.task.await.unwrap_err().is_cancelled());
    assert_eq!(store.leave_queues("a", "nonce-a").await.unwrap(), None);
    assert_eq!(waiters(&store.view().await.unwrap()), ["b"]);
    assert_eq!(store.leave_queues("b", "other").await.unwrap(), None);
    assert_eq!(
        waiters(&store.view().await.unwrap()),
        ["b"],
        "leaving with a wrong nonce has no effect"
    );
    release(&store, "x").await;
    second.wait_for_token().await;
    assert!(
        store.leave_queues("b", "nonce-b").await.unwrap().is_some(),
        "leaving reports the held slot"
    );
}

pub async fn a_cancelled_acquire_keeps_no_slot_after_leaving(bench: Bench) {
    let (store, other) = (bench.store(), bench.store());
    for polls in 1.. {
        let admitted = cancel_acquire_after(&store, &claim("a"), polls).await;
        let held = store.leave_queues("a", "nonce-a").await.unwrap();
        assert_eq!(store.held_token("a", "nonce-a").await.unwrap(), held);
        assert!(held.is_some() || !admitted);
        release(&store, "a").await;
        // A leaked slot or ticket would block the next node.
        acquire(&other, &claim("b")).await.unwrap();
        assert_eq!(holders(&other.view().await.unwrap()), ["b"]);
        release(&other, "b").await;
        if admitted {
            return;
        }
    }
}

/// Polls an `acquire` future up to `polls` times, then drops it. Returns whether it had succeeded
/// by then.
async fn cancel_acquire_after(store: &LockClient, claim: &LockSlotHolder, polls: usize) -> bool {
    let mut acquire = pin!(store.acquire(claim, |_| {}));
    let mut remaining = polls;
    let limited = std::future::poll_fn(|cx| {
        remaining -= 1;
        match acquire.as_mut().poll(cx) {
            Poll::Ready(token) => Poll::Ready(token.is_ok()),
            Poll::Pending if remaining == 0 => Poll::Ready(false),
            Poll::Pending => Poll::Pending,
        }
    });
    within("the acquire is polled", limited).await
}

pub async fn no_node_is_admitted_during_the_settle_time(bench: Bench) {
    let store = bench.store();
    acquire(&store, &claim("a")).await.unwrap();
    let next = enqueue(&bench, "b").await;
    store.release("a", "nonce-a", Duration::from_secs(1)).await.unwrap();
    assert_admitted_after_settling(&store, next).await;
}

/// Asserts that `next` is admitted only after the settle time. The slot must have just been
/// released with a settle time.
pub async fn assert_admitted_after_settling(store: &LockClient, mut next: Waiter) {
    assert!(store.view().await.unwrap().settling);
    next.wait_for_update("b sees that the group settles", |update| {
        update.as_ref().ok().filter(|view| view.settling && holders(view).is_empty()).map(|_| ())
    })
    .await;
    assert!(next.is_waiting());
    next.wait_for_token().await;
    assert!(!store.view().await.unwrap().settling);
}

pub async fn published_records_are_visible_to_other_nodes(bench: Bench) {
    let record = |text: &str| NodeRecord {
        name: "web-1".into(),
        phase: "steady".into(),
        text: text.into(),
        service: "in-service".into(),
        instance: None,
        report: None,
        address: None,
    };
    let store = bench.store();
    assert!(store.nodes().await.unwrap().is_empty());
    store.publish("a", &record("one")).await.unwrap();
    store.publish("a", &record("two")).await.unwrap();
    store.publish("b", &record("three")).await.unwrap();
    let nodes = bench.store().nodes().await.unwrap();
    assert_eq!(nodes.keys().collect::<Vec<_>>(), ["a", "b"]);
    assert_eq!(nodes["a"], record("two"));
}
