//! Tests quorum protection for a machine that hosts an etcd member: when it may reboot, how it
//! hands over leadership, and when the cluster counts as healthy again.

use std::net::IpAddr;

use lockkeeper_core::health::Evidence;
use lockkeeper_fleet::quorum::{EtcdCluster as ClusterStatus, EtcdLeadershipHandover};
use lockkeeper_lock::LockStore;
use support::{etcd::Cluster, wait::eventually};

use super::bench::etcd_store;

fn non_member_addrs() -> [IpAddr; 1] {
    ["192.0.2.1".parse().unwrap()]
}

fn store(cluster: &Cluster) -> LockStore {
    etcd_store(&cluster.endpoints()).store
}

async fn cluster_status(store: &LockStore, local_addrs: &[IpAddr]) -> ClusterStatus {
    store.etcd_cluster_status(local_addrs).await.unwrap().unwrap()
}

async fn risk_reasons(store: &LockStore, local_addrs: &[IpAddr]) -> Vec<String> {
    match store.quorum_risk(local_addrs).await {
        Evidence::Yes { reasons } => reasons,
        other => panic!("expected a quorum risk, got {other:?}"),
    }
}

/// Waits until all etcd members are healthy, as seen from the first member's machine.
async fn wait_until_healthy(cluster: &Cluster, store: &LockStore) {
    eventually("all members are healthy", || async {
        store.check_voters_healthy(&[cluster.address(0)]).await.ok()
    })
    .await;
}

#[tokio::test]
async fn a_dead_member_blocks_reboots_until_it_returns() {
    let mut cluster = Cluster::start(3).await;
    let (store, local_addrs) = (store(&cluster), [cluster.address(0)]);
    wait_until_healthy(&cluster, &store).await;
    assert_eq!(store.quorum_risk(&local_addrs).await, Evidence::No);
    cluster.kill(2);
    cluster.wait_until_ready().await;
    let reasons = risk_reasons(&store, &local_addrs).await;
    assert_eq!(reasons.len(), 1, "{reasons:?}");
    assert!(reasons[0].starts_with("etcd member m2 is unhealthy (http://127."), "{reasons:?}");
    assert!(reasons[0].ends_with("connection refused)"), "{reasons:?}");
    assert_eq!(
        store.check_voters_healthy(&local_addrs).await.unwrap_err().to_string(),
        reasons[0],
        "the slot is kept meanwhile"
    );
    let dead_addrs = [cluster.address(2)];
    assert_eq!(
        risk_reasons(&store, &dead_addrs).await,
        reasons,
        "the dead member's machine may not reboot either"
    );
    cluster.restart(2);
    wait_until_healthy(&cluster, &store).await;
    assert_eq!(store.quorum_risk(&local_addrs).await, Evidence::No);
}

#[tokio::test]
async fn a_machine_without_a_member_is_unaffected() {
    let mut cluster = Cluster::start(3).await;
    let store = store(&cluster);
    assert!(store.has_local_etcd_member(&[cluster.address(1)]).await.unwrap());
    cluster.kill(2);
    cluster.wait_until_ready().await;
    assert!(!store.has_local_etcd_member(&non_member_addrs()).await.unwrap());
    assert_eq!(store.quorum_risk(&non_member_addrs()).await, Evidence::No);
    store.check_voters_healthy(&non_member_addrs()).await.unwrap();
    assert_eq!(
        store.transfer_etcd_leadership(&non_member_addrs()).await.unwrap(),
        EtcdLeadershipHandover::default()
    );
}

#[tokio::test]
async fn members_that_advertise_localhost_are_identified_by_their_endpoint() {
    let cluster =
        Cluster::start_with(2, &["--advertise-client-urls", "http://localhost:2379"]).await;
    let store = store(&cluster);
    wait_until_healthy(&cluster, &store).await;
    assert!(!store.has_local_etcd_member(&non_member_addrs()).await.unwrap());
    let leader = cluster.leader().await;
    let handover = store.transfer_etcd_leadership(&[cluster.address(leader)]).await.unwrap();
    assert_eq!(handover.new_leader, Some(format!("m{}", 1 - leader)));
    assert_eq!(cluster.leader().await, 1 - leader);
}

#[tokio::test]
async fn a_frozen_member_is_unhealthy() {
    let cluster = Cluster::start(3).await;
    let (store, local_addrs) = (store(&cluster), [cluster.address(0)]);
    wait_until_healthy(&cluster, &store).await;
    let frozen = if cluster.leader().await == 1 { 2 } else { 1 };
    cluster.freeze(frozen);
    let reasons = risk_reasons(&store, &local_addrs).await;
    assert!(reasons[0].starts_with(&format!("etcd member m{frozen} is unhealthy")), "{reasons:?}");
}

#[tokio::test]
async fn without_a_quorum_the_survivor_still_lists_the_other_members() {
    let mut cluster = Cluster::start(3).await;
    let (store, local_addrs) = (store(&cluster), [cluster.address(0)]);
    cluster.kill(1);
    cluster.kill(2);
    let found = eventually("the survivor sees no leader", || async {
        store
            .etcd_cluster_status(&local_addrs)
            .await
            .ok()
            .flatten()
            .filter(|status| !status.has_quorum())
    })
    .await;
    assert_eq!(found.members.len(), 3);
    assert_eq!(found.voters().filter(|member| member.is_local()).count(), 1);
    let message = found.check_health().unwrap_err().to_string();
    assert!(
        message.contains("m1 is unhealthy") && message.contains("m2 is unhealthy"),
        "{message}"
    );
    assert!(matches!(found.quorum_risk_if_rebooted(), Evidence::Yes { .. }));
    cluster.restart(1);
    cluster.restart(2);
    wait_until_healthy(&cluster, &store).await;
}

#[tokio::test]
async fn an_unreachable_cluster_fails_every_quorum_check() {
    let mut cluster = Cluster::start(1).await;
    let (store, local_addrs) = (store(&cluster), [cluster.address(0)]);
    cluster.kill(0);
    assert!(matches!(store.quorum_risk(&local_addrs).await, Evidence::Unknown { .. }));
    assert!(
        store
            .has_local_etcd_member(&local_addrs)
            .await
            .unwrap_err()
            .to_string()
            .contains("connection refused")
    );
    assert!(store.check_voters_healthy(&local_addrs).await.is_err());
    assert!(store.transfer_etcd_leadership(&local_addrs).await.is_err());
}

#[tokio::test]
async fn clusters_of_one_or_two_members_allow_a_reboot_with_a_warning() {
    for size in [1, 2] {
        let cluster = Cluster::start(size).await;
        let (store, local_addrs) = (store(&cluster), [cluster.address(0)]);
        wait_until_healthy(&cluster, &store).await;
        assert_eq!(store.quorum_risk(&local_addrs).await, Evidence::No);
        let warning = store.transfer_etcd_leadership(&local_addrs).await.unwrap().warning.unwrap();
        assert!(
            warning.starts_with(&format!(
                "etcd has {}, 1 of",
                lockkeeper_core::text::counted(size, "voting member")
            )),
            "{warning}"
        );
    }
}

#[tokio::test]
async fn a_two_member_cluster_is_unhealthy_until_its_dead_member_returns() {
    let mut cluster = Cluster::start(2).await;
    let (store, local_addrs) = (store(&cluster), [cluster.address(0)]);
    wait_until_healthy(&cluster, &store).await;
    cluster.kill(1);
    let message = store.check_voters_healthy(&local_addrs).await.unwrap_err().to_string();
    assert!(message.contains("m1 is unhealthy"), "{message}");
    assert!(matches!(store.quorum_risk(&local_addrs).await, Evidence::Yes { .. }));
    cluster.restart(1);
    wait_until_healthy(&cluster, &store).await;
}

#[tokio::test]
async fn the_leader_transfers_leadership_to_another_member() {
    for size in [2, 3] {
        let cluster = Cluster::start(size).await;
        let store = store(&cluster);
        wait_until_healthy(&cluster, &store).await;
        let leader = cluster.leader().await;
        let local_addrs = [cluster.address(leader)];
        let successor =
            store.transfer_etcd_leadership(&local_addrs).await.unwrap().new_leader.unwrap();
        let now = cluster.leader().await;
        assert_ne!(now, leader);
        assert_eq!(successor, format!("m{now}"));
        // A follower has nothing to hand over.
        assert_eq!(store.transfer_etcd_leadership(&local_addrs).await.unwrap().new_leader, None);
        assert_eq!(cluster.leader().await, now);
    }
}

#[tokio::test]
async fn the_leader_does_not_hand_over_to_a_dead_member() {
    let mut cluster = Cluster::start(3).await;
    let store = store(&cluster);
    wait_until_healthy(&cluster, &store).await;
    let leader = cluster.leader().await;
    let (dead, alive) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.kill(dead);
    let handover = store.transfer_etcd_leadership(&[cluster.address(leader)]).await.unwrap();
    assert_eq!(handover.new_leader, Some(format!("m{alive}")));
    assert_eq!(cluster.leader().await, alive);
}

#[tokio::test]
async fn a_learner_neither_counts_for_the_quorum_nor_becomes_leader() {
    let mut cluster = Cluster::start(1).await;
    let store = store(&cluster);
    let learner = cluster.add_learner(true).await;
    let local_addrs = [cluster.address(0)];
    let status = eventually("the learner responds", || async {
        let status = cluster_status(&store, &local_addrs).await;
        status.members.iter().any(|m| m.learner && m.status.is_ok()).then_some(status)
    })
    .await;
    assert_eq!((status.members.len(), status.voters().count(), status.quorum_size()), (2, 1, 1));
    assert_eq!(store.transfer_etcd_leadership(&local_addrs).await.unwrap().new_leader, None);
    let learner_addrs = [cluster.address(learner)];
    assert!(store.has_local_etcd_member(&learner_addrs).await.unwrap());
    assert_eq!(store.quorum_risk(&learner_addrs).await, Evidence::No);
    cluster.kill(learner);
    store.check_voters_healthy(&local_addrs).await.unwrap();
}

#[tokio::test]
async fn a_member_that_never_started_is_distinguished_from_a_dead_one() {
    let mut cluster = Cluster::start(3).await;
    let store = store(&cluster);
    wait_until_healthy(&cluster, &store).await;
    cluster.add_learner(false).await;
    let status = cluster_status(&store, &[cluster.address(0)]).await;
    let new = status.members.iter().find(|member| member.learner).unwrap();
    let why = new.health_problem(status.max_raft_index()).unwrap().to_string();
    assert!(new.name.is_empty() && why.starts_with("it has not started yet"), "{why}");
}

#[tokio::test]
async fn an_alarm_appears_in_the_cluster_status_and_blocks_a_reboot() {
    let cluster = Cluster::start_with(3, &["--quota-backend-bytes", "200000"]).await;
    let (store, local_addrs) = (store(&cluster), [cluster.address(0)]);
    exhaust_quota(&cluster).await;
    let message = eventually("the cluster status shows the alarm", || async {
        let status = cluster_status(&store, &local_addrs).await;
        (!status.alarms.is_empty()).then(|| status.check_health().unwrap_err().to_string())
    })
    .await;
    assert!(
        message.starts_with("etcd member m") && message.ends_with("alarm NOSPACE"),
        "{message}"
    );
    assert_eq!(risk_reasons(&store, &local_addrs).await.join("; "), message);
}

/// Writes until etcd's quota is used up.
async fn exhaust_quota(cluster: &Cluster) {
    let client = cluster.client().await;
    eventually("the quota is used up", || {
        let mut client = client.clone();
        async move { client.put("big", vec![b'x'; 60_000], None).await.err() }
    })
    .await;
}
