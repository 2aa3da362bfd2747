//! Contract tests for FleetLock clients of the hub, where their guarantees extend or differ from
//! those of the other stores.

use std::{future::Future as _, pin::pin, task::Poll, time::Duration};

use lockkeeper_core::{
    lock::{
        change::SemaphoreAdminOp,
        semaphore::{LockGroupView, LockSlotHolder, SemaphoreRefusal},
    },
    reason::Reason,
};
use lockkeeper_lock::{LockStore, LockStoreError, NodeRecord, fleetlock::wire::FLEET_LOCK_NONCE};
use support::{
    hub::{self, NO_DELAY_POLICY},
    wait::within,
};

use super::bench::{Bench, LockClient, claim, enqueue};

/// Returns the bench of the store behind the hub.
fn backend(bench: &Bench) -> &Bench {
    match bench {
        Bench::Hub(inner, _) => inner,
        _ => panic!("no hub"),
    }
}

async fn acquire(store: &LockClient, claim: &LockSlotHolder) -> Result<i64, LockStoreError> {
    within("acquire returns", store.acquire(claim, |_| {})).await
}

async fn release(store: &LockClient, node: &str) {
    store.release(node, &format!("nonce-{node}"), Duration::ZERO).await.unwrap();
}

fn nodes<'a>(ids: impl IntoIterator<Item = &'a String>) -> Vec<&'a str> {
    ids.into_iter().map(String::as_str).collect()
}

fn holders(view: &LockGroupView) -> Vec<&str> {
    nodes(view.slots.holders.iter().map(|h| &h.node))
}

fn waiters(view: &LockGroupView) -> Vec<&str> {
    nodes(view.queue.iter().map(|t| &t.node))
}

pub async fn an_id_used_by_a_direct_agent_is_refused(bench: Bench) {
    let agents = backend(&bench).store();
    acquire(&agents, &claim("a")).await.unwrap();
    let refused = acquire(&bench.store(), &claim("a")).await;
    let Err(LockStoreError::Refused(SemaphoreRefusal::DuplicateNode { name, .. })) = refused else {
        panic!("{refused:?}")
    };
    assert!(name.contains("host-a"), "{name}");
    release(&bench.store(), "a").await;
    assert_eq!(
        holders(&agents.view().await.unwrap()),
        ["a"],
        "a FleetLock client cannot release an agent's slot"
    );
    let waiting = enqueue(backend(&bench), "b").await;
    let refused = acquire(&bench.store(), &claim("b")).await;
    assert!(matches!(
        refused,
        Err(LockStoreError::Refused(SemaphoreRefusal::DuplicateNode { .. }))
    ));
    release(&bench.store(), "b").await;
    release(&agents, "a").await;
    waiting.wait_for_token().await;
}

pub async fn releasing_an_unheld_slot_writes_nothing(bench: Bench) {
    let store = bench.store();
    acquire(&store, &claim("a")).await.unwrap();
    let marker = bench.write_marker().await;
    release(&store, "b").await;
    assert_eq!(bench.write_marker().await, marker);
    release(&store, "a").await;
    assert_ne!(bench.write_marker().await, marker);
    let marker = bench.write_marker().await;
    release(&store, "a").await;
    assert_eq!(bench.write_marker().await, marker, "the second release finds nothing to do");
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
    release(&store, "x").await;
    second.wait_for_token().await;
    assert_eq!(store.leave_queues("b", "nonce-b").await.unwrap(), None);
    assert_eq!(holders(&store.view().await.unwrap()), [""; 0], "leaving releases the slot");
}

pub async fn a_cancelled_acquire_keeps_no_slot_after_leaving(bench: Bench) {
    let (store, other) = (bench.store(), bench.store());
    for polls in 1.. {
        let admitted = {
            let acquired = claim("a");
            let mut acquire = pin!(store.acquire(&acquired, |_| {}));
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
        };
        assert_eq!(store.leave_queues("a", "nonce-a").await.unwrap(), None);
        assert_eq!(store.held_token("a", "nonce-a").await.unwrap(), None);
        acquire(&other, &claim("b")).await.unwrap();
        assert_eq!(holders(&other.view().await.unwrap()), ["b"]);
        release(&other, "b").await;
        if admitted {
            return;
        }
    }
}

pub async fn no_node_is_admitted_during_the_settle_time(bench: Bench) {
    let settle = Duration::from_secs(1);
    let store = backend(&bench).store().store;
    let url = hub::serve(store, hub::with_settle(NO_DELAY_POLICY, settle)).await;
    let clients = LockClient { store: hub::client(&url), ..bench.store() };
    acquire(&clients, &claim("a")).await.unwrap();
    let next = enqueue(&bench, "b").await;
    release(&clients, "a").await;
    super::promises::assert_admitted_after_settling(&clients, next).await;
}

pub async fn agents_and_fleetlock_clients_wait_in_one_queue(bench: Bench) {
    let (clients, agents) = (bench.store(), backend(&bench).store());
    acquire(&agents, &claim("x")).await.unwrap();
    let mut queued = Vec::new();
    for (index, node) in ["f1", "a1", "f2", "a2", "a3", "f3"].into_iter().enumerate() {
        let kind = if node.starts_with('f') { &bench } else { backend(&bench) };
        queued.push(enqueue(kind, node).await);
        assert_eq!(agents.view().await.unwrap().queue.len(), index + 1);
    }
    release(&agents, "x").await;
    let mut last = 0;
    for waiter in queued {
        let node = waiter.node.clone();
        let token = waiter.wait_for_token().await;
        assert!(token > last, "fencing tokens increase");
        last = token;
        let view = agents.view().await.unwrap();
        assert_eq!(holders(&view), [node.as_str()]);
        let is_fleetlock_client = node.starts_with('f');
        assert_eq!(view.slots.holders[0].nonce == FLEET_LOCK_NONCE, is_fleetlock_client);
        release(if is_fleetlock_client { &clients } else { &agents }, &node).await;
    }
}

pub async fn operations_that_fleetlock_lacks_return_errors(bench: Bench) {
    let Bench::Hub(_, url) = &bench else { panic!("no hub") };
    let client = hub::client(url);
    let groups = ["default".to_owned(), "more".to_owned()];
    let unusable = |error: LockStoreError| match error {
        LockStoreError::Unusable { message: what } => what,
        error => panic!("{error:?}"),
    };
    let held = client.held_token(&groups[..1], "a", "nonce-a").await.unwrap_err();
    assert_eq!(unusable(held), format!("{url}: FleetLock cannot tell who holds a slot"));
    let both = client.acquire_slots(&groups, &claim("a"), |_| {}).await.unwrap_err();
    assert!(unusable(both).contains("several groups at once"));
    assert!(client.release_slots(&groups, "a", "nonce-a", Duration::ZERO).await.is_err());
    let lock = LockClient::new(client.clone());
    let refused = lock.apply_admin_op(&SemaphoreAdminOp::SetMax(2)).await.unwrap_err();
    assert!(matches!(refused, LockStoreError::Denied { .. }), "{refused:?}");
    // The hub extends FleetLock with halt, resume and group queries.
    for (change, halts) in [(super::bench::halt(), true), (SemaphoreAdminOp::Resume, false)] {
        lock.apply_admin_op(&change).await.unwrap();
        let views = client.view_groups(&groups[..1]).await.unwrap();
        assert_eq!(views["default"].slots.halt.is_some(), halts);
    }
    let record = NodeRecord {
        name: "web-1".into(),
        phase: "steady".into(),
        text: Reason::default(),
        service: "in-service".into(),
        instance: None,
        report: None,
        address: None,
    };
    client.publish_node_record("a", &record).await.unwrap();
    assert!(matches!(&client, LockStore::FleetLock(_)));
    unusable(client.node_records().await.unwrap_err());
}
