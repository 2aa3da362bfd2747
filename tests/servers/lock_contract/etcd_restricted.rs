//! Tests quorum checks on etcd releases that restrict status and membership calls to root. A denied
//! call must not make a member count as unhealthy.

use lockkeeper_core::health::Evidence;
use lockkeeper_fleet::quorum::{EtcdCluster, EtcdLeadershipHandover, RaftLeader};
use lockkeeper_lock::LockStore;
use support::wait::eventually;

use super::bench::etcd_store_with;
use crate::restricted_etcd::{EtcdRelease, RestrictedEtcd};

fn store(etcd: &RestrictedEtcd) -> LockStore {
    etcd_store_with(&etcd.access()).store
}

async fn wait_until_healthy(etcd: &RestrictedEtcd, store: &LockStore) {
    let local_addrs = [etcd.cluster.address(0)];
    let healthy = || async { store.check_voters_healthy(&local_addrs).await.ok() };
    eventually("all members are healthy", healthy).await;
}

async fn cluster_status(store: &LockStore, etcd: &RestrictedEtcd) -> EtcdCluster {
    store.etcd_cluster_status(&[etcd.cluster.address(0)]).await.unwrap().unwrap()
}

#[tokio::test]
async fn a_machine_with_a_member_may_reboot_on_every_release() {
    for release in EtcdRelease::ALL {
        let etcd = RestrictedEtcd::start(3, release).await;
        let store = store(&etcd);
        wait_until_healthy(&etcd, &store).await;
        for index in 0..3 {
            let local_addrs = [etcd.cluster.address(index)];
            assert!(store.has_local_etcd_member(&local_addrs).await.unwrap(), "{release:?}");
            assert_eq!(store.quorum_risk(&local_addrs).await, Evidence::No, "{release:?}");
            store
                .check_voters_healthy(&local_addrs)
                .await
                .unwrap_or_else(|why| panic!("{release:?}: {why}"));
        }
        let leader = etcd.cluster.leader().await;
        let handover = store.transfer_etcd_leadership(&[etcd.cluster.address(leader)]).await;
        if release == EtcdRelease::StatusAllowed {
            let why = handover.unwrap_err().to_string();
            assert!(why.contains("allows only the root user to transfer leadership"), "{why}");
        } else {
            assert_eq!(
                handover.unwrap(),
                EtcdLeadershipHandover::default(),
                "the leader is unknown"
            );
        }
    }
}

#[tokio::test]
async fn a_dead_member_still_blocks_a_reboot() {
    for release in EtcdRelease::ALL {
        let mut etcd = RestrictedEtcd::start(3, release).await;
        let store = store(&etcd);
        wait_until_healthy(&etcd, &store).await;
        etcd.kill(2);
        etcd.cluster.wait_until_ready().await;
        let local_addrs = [etcd.cluster.address(0)];
        let Evidence::Yes { reasons } = store.quorum_risk(&local_addrs).await else {
            panic!("{release:?} reports no quorum risk")
        };
        assert!(reasons.iter().any(|why| why.contains("connection refused")), "{reasons:?}");
        assert!(cluster_status(&store, &etcd).await.has_quorum(), "{release:?}");
    }
}

#[tokio::test]
async fn a_machine_without_a_member_is_unaffected_even_without_a_member_list() {
    let mut etcd = RestrictedEtcd::start(3, EtcdRelease::AllRestricted).await;
    let store = store(&etcd);
    wait_until_healthy(&etcd, &store).await;
    etcd.kill(2);
    etcd.cluster.wait_until_ready().await;
    let local_addrs = ["192.0.2.1".parse().unwrap()];
    assert!(!store.has_local_etcd_member(&local_addrs).await.unwrap());
    assert_eq!(store.quorum_risk(&local_addrs).await, Evidence::No);
}

#[tokio::test]
async fn members_missing_from_the_endpoints_are_not_assumed_healthy() {
    let etcd = RestrictedEtcd::start(3, EtcdRelease::AllRestricted).await;
    let mut access = etcd.access();
    access.endpoints.truncate(1);
    let store = etcd_store_with(&access).store;
    // Member 0 is the configured endpoint. Member 1 is found only by probing this machine's
    // addresses.
    for index in [0, 1] {
        let local_addrs = [etcd.cluster.address(index)];
        assert!(store.has_local_etcd_member(&local_addrs).await.unwrap());
        let risk = store.quorum_risk(&local_addrs).await;
        let Evidence::Unknown { why } = risk else { panic!("{risk:?}") };
        assert!(why.ends_with("add all members to etcd.endpoints"), "{why}");
    }
}

#[tokio::test]
async fn a_learner_that_rejects_logins_is_healthy() {
    let mut etcd = RestrictedEtcd::start(1, EtcdRelease::MemberListAllowed).await;
    let store = store(&etcd);
    etcd.add_learner().await;
    let learner = eventually("the learner is up", || async {
        let status = cluster_status(&store, &etcd).await;
        status.members.into_iter().find(|member| member.learner && member.status.is_ok())
    })
    .await;
    assert_eq!(learner.health_problem(0), None);
}

#[tokio::test]
async fn a_lost_quorum_is_detected_without_a_login() {
    for release in EtcdRelease::ALL {
        let mut etcd = RestrictedEtcd::start(3, release).await;
        let store = store(&etcd);
        wait_until_healthy(&etcd, &store).await;
        etcd.kill(1);
        etcd.kill(2);
        let status = eventually("the survivor sees no leader", || async {
            store
                .etcd_cluster_status(&[etcd.cluster.address(0)])
                .await
                .ok()?
                .filter(EtcdCluster::has_lost_quorum)
        })
        .await;
        let survivor =
            status.members.iter().find_map(|member| member.status.as_ref().ok()).unwrap();
        assert_eq!(survivor.leader, RaftLeader::None);
        assert_eq!(status.members.len(), 3, "{release:?}");
    }
}
