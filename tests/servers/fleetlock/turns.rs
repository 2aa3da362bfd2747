//! Tests that etcd and the hub keep a group in service, and give each version one first use.

use std::{collections::BTreeSet, time::Duration};

use lockkeeper_core::{cycle::blocker::CycleBlockerKind, packages::version::NamedVersion};
use lockkeeper_fleet::{
    outage::{Availability, Outage, OutageKind},
    record::{NodeTimings, NodeUpdateStatus},
};
use lockkeeper_host::clock;
use lockkeeper_lock::{
    LockStore, NodeRecord,
    application::{Application, Objection},
    turn::GROUP_POLL_INTERVAL,
};
use support::{
    claims,
    etcd::Cluster,
    hub::{NO_DELAY_POLICY, client, serve},
    wait::{eventually, within},
};

use super::{
    concurrency::etcd_store,
    halt::database,
    wire::{lock, unlock},
};

async fn report(
    store: &LockStore,
    (node, group): (&str, &str),
    has_failed: bool,
    answered: BTreeSet<String>,
) {
    let outage = has_failed.then(|| {
        Outage::new(OutageKind::Failure, "nginx.service has failed", clock::wall_clock_now())
    });
    let report = NodeUpdateStatus {
        groups: vec![group.to_owned()],
        availability: Some(Availability { keeps_majority: true, outage, answered }),
        timings: NodeTimings { report: Some(60), ..NodeTimings::default() },
        ..NodeUpdateStatus::default()
    };
    let record = NodeRecord {
        name: node.to_owned(),
        service: "in-service".to_owned(),
        report: Some(Box::new(report)),
        ..NodeRecord::default()
    };
    store.publish_node_record(node, &record).await.unwrap();
}

/// Takes a slot, and returns the application for `package`.
async fn take_slot(store: &LockStore, (node, group): (&str, &str), package: &str) -> Application {
    let groups = vec![group.to_owned()];
    within("a slot", store.acquire_slots(&groups, &claims::holder(node), |_| {})).await.unwrap();
    Application {
        node: node.to_owned(),
        groups,
        keeps_majority: true,
        versions: vec![NamedVersion::new(package, "2")],
        token: Some(format!("token-{node}")),
        ..Application::default()
    }
}

async fn ask(store: &LockStore, application: &Application) -> Option<Objection> {
    store.apply_for_turn(application).await.unwrap()
}

async fn a_pair_keeps_one_machine(store: &LockStore) {
    report(store, ("b", "pair"), false, BTreeSet::new()).await;
    let a = take_slot(store, ("a", "pair"), "nginx").await;
    assert!(ask(store, &a).await.unwrap().wait.is_brief, "an old report is not enough");
    let calls = eventually("the roll is called", || async {
        Some(store.read_roll_calls(&a.groups).await.unwrap()).filter(|calls| !calls.is_empty())
    })
    .await;

    report(store, ("b", "pair"), true, calls.clone()).await;
    let refusal = eventually("a refusal", || async {
        ask(store, &a).await.filter(|found| !found.wait.is_brief)
    })
    .await;
    assert!(refusal.wait.why.starts_with("b is out of service"), "{refusal:?}");
    assert_eq!(ask(store, &Application { is_out_of_service: true, ..a.clone() }).await, None);

    report(store, ("b", "pair"), false, calls).await;
    eventually("it goes on", || async { ask(store, &a).await.is_none().then_some(()) }).await;
}

/// The refusal calls the versions `tried`.
async fn a_version_has_one_first_use(store: &LockStore, tried: &str) {
    let first = take_slot(store, ("first", "g1"), "redis").await;
    let second = take_slot(store, ("second", "g2"), "redis").await;
    let third = take_slot(store, ("third", "g3"), "redis").await;
    assert_eq!(ask(store, &first).await, None);
    let refusal = ask(store, &second).await.unwrap();
    assert_eq!(refusal.kind, CycleBlockerKind::FirstUse);
    assert!(refusal.wait.why.contains(&format!("is the first to try {tried};")), "{refusal:?}");
    assert_eq!(ask(store, &take_slot(store, ("other", "g4"), "curl").await).await, None);

    store.release_slots(&first.groups, "first", "nonce-first", Duration::ZERO).await.unwrap();
    assert_eq!(ask(store, &second).await, None, "the first use passes on without a result");
    assert!(ask(store, &third).await.is_some());

    store.confirm_versions("second", &second.versions).await.unwrap();
    let fourth = take_slot(store, ("fourth", "g5"), "redis").await;
    assert_eq!((ask(store, &third).await, ask(store, &fourth).await), (None, None));
}

#[tokio::test]
async fn etcd_and_the_hub_keep_both_rules() {
    let (cluster, (_dir, embedded)) = (Cluster::start(1).await, database());
    let hub = client(&serve(embedded, NO_DELAY_POLICY).await);
    // A client without a token does not learn what others install.
    for (store, tried) in [(etcd_store(&cluster.endpoints()), "redis 2"), (hub, "an update")] {
        Box::pin(a_pair_keeps_one_machine(&store)).await;
        Box::pin(a_version_has_one_first_use(&store, tried)).await;
    }
}

#[tokio::test]
async fn in_a_large_fleet_a_roll_call_arrives_with_the_regular_poll() {
    let (_dir, store) = database();
    let url = serve(store, NO_DELAY_POLICY).await;
    let (a, b) = (client(&url), client(&url));
    // The hub knows the size of its fleet from the number of reports.
    within("a large fleet", async {
        while b.roll_call_delay() < GROUP_POLL_INTERVAL {
            report(&b, ("b", "pair"), false, BTreeSet::new()).await;
        }
    })
    .await;
    let application = take_slot(&a, ("a", "pair"), "nginx").await;
    let groups = &application.groups;
    assert!(ask(&a, &application).await.unwrap().wait.is_brief);
    assert!(b.read_roll_calls(groups).await.unwrap().is_empty(), "it has asked the hub");

    b.view_groups_and_settings(groups).await.unwrap();
    b.view_groups(&["another".to_owned()]).await.unwrap();
    report(&b, ("b", "pair"), false, b.read_roll_calls(groups).await.unwrap()).await;
    eventually("it goes on", || async { ask(&a, &application).await.is_none().then_some(()) })
        .await;
}

#[tokio::test]
async fn a_plain_client_gets_no_slot_while_its_partner_is_out_of_service() {
    let (_dir, store) = database();
    let url = serve(store, NO_DELAY_POLICY).await;
    let agent = client(&url);
    report(&agent, ("b", "pair"), true, BTreeSet::new()).await;
    let refusal = lock(&url, "zincati", "pair").await;
    assert!(
        refusal.status != 200 && refusal.body.contains("b is out of service"),
        "{}",
        refusal.body
    );
    assert_eq!(lock(&url, "zincati", "another").await.status, 200);
    assert_eq!(lock(&url, "b", "pair").await.status, 200, "the refused client is not in its way");
    unlock(&url, "b", "pair").await;

    report(&agent, ("b", "pair"), false, BTreeSet::new()).await;
    eventually("a slot", || async {
        (lock(&url, "zincati", "pair").await.status == 200).then_some(())
    })
    .await;
}
