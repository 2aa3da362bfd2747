//! Tests quorum checks on etcd releases that restrict status and membership calls to root. A denied
//! call must not make a member count as unhealthy.

use lockkeeper_core::{
    lock::quorum::{Aside, Cluster, Leader},
    workloads::health::Evidence,
};
use lockkeeper_lock::SlotStore;
use support::wait::eventually;

use super::bench::store_by;
use crate::guarded::{Guarded, Release};

fn store(guarded: &Guarded) -> SlotStore {
    store_by(&guarded.access()).store
}

async fn all_well(guarded: &Guarded, store: &SlotStore) {
    let own = [guarded.cluster.address(0)];
    let well = || async { store.all_well(&own).await.ok() };
    eventually("all members are healthy", well).await;
}

async fn seen(store: &SlotStore, guarded: &Guarded) -> Cluster {
    store.cluster(&[guarded.cluster.address(0)]).await.unwrap().unwrap()
}

#[tokio::test]
async fn a_machine_with_a_member_takes_its_turn_in_each_release() {
    for release in Release::ALL {
        let guarded = Guarded::start(3, release).await;
        let store = store(&guarded);
        all_well(&guarded, &store).await;
        for index in 0..3 {
            let own = [guarded.cluster.address(index)];
            assert!(store.member_here(&own).await.unwrap(), "{release:?}");
            assert_eq!(store.quorum_risk(&own).await, Evidence::No, "{release:?}");
            store.all_well(&own).await.unwrap_or_else(|why| panic!("{release:?}: {why}"));
        }
        let leader = guarded.cluster.leader().await;
        let aside = store.step_aside(&[guarded.cluster.address(leader)]).await;
        if release == Release::Open {
            let why = aside.unwrap_err().to_string();
            assert!(why.contains("lets only its root ask for that"), "{why}");
        } else {
            assert_eq!(aside.unwrap(), Aside::default(), "the leader is unknown");
        }
    }
}

#[tokio::test]
async fn a_dead_member_still_forbids_it() {
    for release in Release::ALL {
        let mut guarded = Guarded::start(3, release).await;
        let store = store(&guarded);
        all_well(&guarded, &store).await;
        guarded.kill(2);
        guarded.cluster.ready().await;
        let own = [guarded.cluster.address(0)];
        let Evidence::Yes { reasons } = store.quorum_risk(&own).await else {
            panic!("{release:?} reports no quorum risk")
        };
        assert!(reasons.iter().any(|why| why.contains("connection refused")), "{reasons:?}");
        assert!(seen(&store, &guarded).await.has_quorum(), "{release:?}");
    }
}

#[tokio::test]
async fn a_machine_without_a_member_is_not_concerned_though_the_members_are_not_listed() {
    let mut guarded = Guarded::start(3, Release::Silent).await;
    let store = store(&guarded);
    all_well(&guarded, &store).await;
    guarded.kill(2);
    guarded.cluster.ready().await;
    let own = ["192.0.2.1".parse().unwrap()];
    assert!(!store.member_here(&own).await.unwrap());
    assert_eq!(store.quorum_risk(&own).await, Evidence::No);
}

#[tokio::test]
async fn members_that_are_no_endpoints_are_not_taken_for_well() {
    let guarded = Guarded::start(3, Release::Silent).await;
    let mut access = guarded.access();
    access.endpoints.truncate(1);
    let store = store_by(&access).store;
    // Member 0 is the configured endpoint. Member 1 is found only by probing this machine's
    // addresses.
    for index in [0, 1] {
        let own = [guarded.cluster.address(index)];
        assert!(store.member_here(&own).await.unwrap());
        let risk = store.quorum_risk(&own).await;
        let Evidence::Unknown { why } = risk else { panic!("{risk:?}") };
        assert!(why.ends_with("name all of them in etcd.endpoints"), "{why}");
    }
}

#[tokio::test]
async fn a_learner_that_refuses_a_login_is_well() {
    let mut guarded = Guarded::start(1, Release::Lists).await;
    let store = store(&guarded);
    guarded.add_learner().await;
    let learner = eventually("the learner is up", || async {
        let seen = seen(&store, &guarded).await;
        seen.members.into_iter().find(|member| member.learner && member.answer.is_ok())
    })
    .await;
    assert_eq!(learner.ailment(0), None);
}

#[tokio::test]
async fn survivors_of_a_lost_quorum_say_so_without_a_login() {
    for release in Release::ALL {
        let mut guarded = Guarded::start(3, release).await;
        let store = store(&guarded);
        all_well(&guarded, &store).await;
        guarded.kill(1);
        guarded.kill(2);
        let seen = eventually("the survivor sees no leader", || async {
            store
                .cluster(&[guarded.cluster.address(0)])
                .await
                .ok()?
                .filter(Cluster::has_lost_quorum)
        })
        .await;
        let survivor = seen.members.iter().find_map(|member| member.answer.as_ref().ok()).unwrap();
        assert_eq!(survivor.leader, Leader::None);
        assert_eq!(seen.members.len(), 3, "{release:?}");
    }
}
