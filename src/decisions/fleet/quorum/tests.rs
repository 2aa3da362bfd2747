//! Tests the rules that protect etcd's quorum.

use super::*;

fn sample_etcd_member(id: u64, place: EtcdMemberLocation) -> EtcdMember {
    let status = EtcdMemberStatus {
        version: "3.5.16".to_owned(),
        leader: RaftLeader::Member(1),
        raft_index: Some(100),
        db_size: 20_480,
        db_in_use: 16_384,
        db_quota: None,
        errors: Vec::new(),
    };
    EtcdMember {
        id,
        name: format!("m{id}"),
        client_urls: vec![format!("http://192.0.2.{id}:2379")],
        peer_urls: vec![format!("http://192.0.2.{id}:2380")],
        learner: false,
        location: place,
        status: Ok(status),
    }
}

/// Builds a cluster of `size` voters, of which the first `here` run on this machine. The first
/// voter is the leader.
fn sample_etcd_cluster(size: u64, here: u64) -> EtcdCluster {
    let place =
        |id| if id <= here { EtcdMemberLocation::Local } else { EtcdMemberLocation::Remote };
    let members = (1..=size).map(|id| sample_etcd_member(id, place(id))).collect();
    EtcdCluster { members, ..EtcdCluster::default() }
}

fn with_member(mut cluster: EtcdCluster, id: u64, change: impl Fn(&mut EtcdMember)) -> EtcdCluster {
    change(cluster.members.iter_mut().find(|member| member.id == id).unwrap());
    cluster
}

fn with_unresponsive(cluster: EtcdCluster, id: u64) -> EtcdCluster {
    with_member(cluster, id, |member| {
        member.status = Err(EtcdMemberStatusError::no_response("connection refused"));
    })
}

fn with_learner(cluster: EtcdCluster, id: u64) -> EtcdCluster {
    with_member(cluster, id, |member| member.learner = true)
}

fn with_changed_member_status(
    cluster: EtcdCluster,
    id: u64,
    change: impl Fn(&mut EtcdMemberStatus),
) -> EtcdCluster {
    with_member(cluster, id, |member| change(member.status.as_mut().unwrap()))
}

fn quorum_risk_reasons(cluster: &EtcdCluster) -> Vec<String> {
    match cluster.quorum_risk_if_rebooted() {
        Evidence::Yes { reasons } => reasons,
        other => panic!("no reasons: {other:?}"),
    }
}

#[test]
fn machine_with_a_member_may_reboot_while_all_voters_are_healthy() {
    for size in 1..=7 {
        assert_eq!(
            sample_etcd_cluster(size, 1).quorum_risk_if_rebooted(),
            Evidence::No,
            "{size} members"
        );
    }
}

#[test]
fn one_unhealthy_remote_voter_blocks_the_reboot() {
    for size in 2..=7 {
        let messages = quorum_risk_reasons(&with_unresponsive(sample_etcd_cluster(size, 1), 2));
        assert_eq!(
            messages,
            ["etcd member m2 is unhealthy (connection refused)"],
            "{size} members"
        );
    }
}

#[test]
fn unhealthy_local_member_blocks_the_reboot() {
    let messages = quorum_risk_reasons(&with_unresponsive(sample_etcd_cluster(3, 1), 1));
    assert_eq!(messages, ["etcd member m1 is unhealthy (connection refused)"]);
}

#[test]
fn machine_without_a_member_ignores_etcd_health() {
    let unhealthy = with_unresponsive(with_unresponsive(sample_etcd_cluster(3, 0), 1), 2);
    assert_eq!(unhealthy.quorum_risk_if_rebooted(), Evidence::No);
    assert_eq!(unhealthy.check_health(), Ok(()));
    assert_eq!(unhealthy.quorum_pause_warning(), None);
    assert!(!unhealthy.has_known_local_member());
}

#[test]
fn learner_beside_three_voters_neither_counts_for_quorum_nor_blocks_reboots() {
    let unhealthy_learner = with_learner(with_unresponsive(sample_etcd_cluster(4, 1), 4), 4);
    assert_eq!(unhealthy_learner.quorum_risk_if_rebooted(), Evidence::No);
    assert_eq!(unhealthy_learner.check_health(), Ok(()));
    assert_eq!(unhealthy_learner.quorum_size(), 2);
    let only_a_learner_here = with_learner(with_unresponsive(sample_etcd_cluster(4, 1), 3), 1);
    assert_eq!(only_a_learner_here.quorum_risk_if_rebooted(), Evidence::No);
    assert!(only_a_learner_here.check_health().is_err(), "but it waits for all voters");
}

#[test]
fn no_member_goes_down_while_another_is_being_replaced() {
    for (size, is_held) in [(2, true), (3, true), (4, false), (5, true)] {
        let mut removed = sample_etcd_cluster(size, 1);
        let endpoint = |member: &EtcdMember| QueriedEtcdEndpoint {
            url: member.client_urls[0].clone(),
            member_id: if member.id < size { Ok(member.id) } else { Err("refused".to_owned()) },
        };
        removed.endpoints = removed.members.iter().map(endpoint).collect();
        removed.members.pop();
        let learning = with_learner(sample_etcd_cluster(size, 1), size);
        for cluster in [removed, with_unresponsive(learning.clone(), size), learning] {
            if is_held {
                assert!(quorum_risk_reasons(&cluster)[0].starts_with("etcd is under repair"));
            } else {
                assert_eq!(cluster.quorum_risk_if_rebooted(), Evidence::No);
            }
            assert_eq!(cluster.check_health(), Ok(()), "a machine that is back releases its slot");
        }
    }
}

#[test]
fn member_with_unknown_location_is_not_assumed_remote() {
    let lost = with_member(sample_etcd_cluster(3, 0), 3, |m| {
        m.location = EtcdMemberLocation::Unknown("unknown host".to_owned());
    });
    assert_eq!(
        lost.quorum_risk_if_rebooted(),
        Evidence::Unknown {
            why: "cannot determine where etcd member m3 runs: unknown host".to_owned()
        }
    );
    assert!(lost.has_local_member().is_err());
    let here = with_member(lost, 1, |m| m.location = EtcdMemberLocation::Local);
    assert_eq!(here.has_local_member(), Ok(true));
}

#[test]
fn local_majority_of_voters_blocks_the_reboot_unless_all_are_local() {
    let messages = quorum_risk_reasons(&sample_etcd_cluster(3, 2));
    assert!(messages[0].starts_with("2 of etcd's 3 voting members run on this machine: 1 would"));
    assert_eq!(sample_etcd_cluster(5, 2).quorum_risk_if_rebooted(), Evidence::No);
    assert_eq!(sample_etcd_cluster(3, 3).quorum_risk_if_rebooted(), Evidence::No);
    assert!(
        sample_etcd_cluster(3, 3)
            .quorum_pause_warning()
            .unwrap()
            .to_string()
            .contains("no quorum while this machine is down")
    );
}

#[test]
fn every_member_problem_has_a_message() {
    let problems = |cluster: &EtcdCluster| quorum_risk_reasons(cluster).join("; ");
    let leaderless =
        with_changed_member_status(sample_etcd_cluster(3, 1), 2, |s| s.leader = RaftLeader::None);
    assert!(problems(&leaderless).contains("m2 is unhealthy (it sees no leader)"));
    let behind =
        with_changed_member_status(sample_etcd_cluster(3, 1), 1, |s| s.raft_index = Some(5101));
    assert!(problems(&behind).contains("m2 is unhealthy (it is 5001 entries behind)"));
    let near =
        with_changed_member_status(sample_etcd_cluster(3, 1), 1, |s| s.raft_index = Some(5100));
    assert_eq!(near.quorum_risk_if_rebooted(), Evidence::No);
    let sick = with_changed_member_status(sample_etcd_cluster(3, 1), 3, |s| {
        s.errors = vec!["disk".to_owned()];
    });
    assert!(problems(&sick).contains("m3 is unhealthy (disk)"));
    let new =
        with_member(with_unresponsive(sample_etcd_cluster(3, 1), 3), 3, |m| m.name = String::new());
    assert!(problems(&new).contains("3 (unnamed) is unhealthy (it has not started yet"));
    let alarmed = EtcdCluster {
        alarms: vec![EtcdAlarm { member: 2, kind: "NOSPACE".to_owned() }],
        ..sample_etcd_cluster(3, 1)
    };
    assert_eq!(quorum_risk_reasons(&alarmed), ["etcd member m2 has raised the alarm NOSPACE"]);
    assert!(alarmed.check_health().is_err());
}

#[test]
fn health_check_passes_only_when_every_voter_is_healthy() {
    assert_eq!(sample_etcd_cluster(3, 1).check_health(), Ok(()));
    for id in 1..=3 {
        let message = with_unresponsive(sample_etcd_cluster(3, 1), id)
            .check_health()
            .unwrap_err()
            .to_string();
        assert_eq!(message, format!("etcd member m{id} is unhealthy (connection refused)"));
    }
}

#[test]
fn quorum_pause_is_reported_for_one_or_two_voters_but_not_three() {
    assert!(
        sample_etcd_cluster(1, 1)
            .quorum_pause_warning()
            .unwrap()
            .to_string()
            .starts_with("etcd has 1 voting member, 1 of")
    );
    assert!(sample_etcd_cluster(2, 1).quorum_pause_warning().is_some());
    assert_eq!(sample_etcd_cluster(3, 1).quorum_pause_warning(), None);
    assert_eq!(
        with_learner(sample_etcd_cluster(3, 1), 1).quorum_pause_warning(),
        None,
        "the quorum does not need a learner"
    );
}

#[test]
fn leadership_goes_to_the_healthy_remote_voter_with_the_highest_raft_index() {
    let to = |cluster: &EtcdCluster| {
        cluster.plan_leadership_transfer().map(|(from, to)| (from.id, to.id))
    };
    assert_eq!(
        to(&with_changed_member_status(sample_etcd_cluster(3, 1), 2, |s| s.raft_index = Some(101))),
        Some((1, 2))
    );
    assert_eq!(
        to(&with_changed_member_status(sample_etcd_cluster(3, 1), 3, |s| s.raft_index = Some(101))),
        Some((1, 3))
    );
    assert_eq!(to(&with_unresponsive(sample_etcd_cluster(3, 1), 3)), Some((1, 2)));
    assert_eq!(to(&with_unresponsive(with_unresponsive(sample_etcd_cluster(3, 1), 3), 2)), None);
    assert_eq!(to(&with_learner(with_learner(sample_etcd_cluster(3, 1), 3), 2)), None);
    assert_eq!(to(&sample_etcd_cluster(1, 1)), None);
    assert_eq!(to(&sample_etcd_cluster(3, 0)), None, "the leader is elsewhere");
    let follower_here =
        with_member(sample_etcd_cluster(3, 0), 2, |m| m.location = EtcdMemberLocation::Local);
    assert_eq!(to(&follower_here), None);
}

#[test]
fn quorum_needs_a_majority_of_voters_that_see_a_leader() {
    assert!(with_unresponsive(sample_etcd_cluster(3, 0), 1).has_quorum());
    assert!(!with_unresponsive(with_unresponsive(sample_etcd_cluster(3, 0), 1), 2).has_quorum());
    let leaderless = with_changed_member_status(
        with_changed_member_status(sample_etcd_cluster(3, 0), 2, |s| s.leader = RaftLeader::None),
        3,
        |s| {
            s.leader = RaftLeader::None;
        },
    );
    assert!(!leaderless.has_quorum());
    assert_eq!(sample_etcd_cluster(3, 0).leader().unwrap().id, 1);
}

#[test]
fn quorum_is_lost_only_if_survivors_see_no_leader_and_the_rest_do_not_respond() {
    let cut_off =
        |cluster, id| with_changed_member_status(cluster, id, |s| s.leader = RaftLeader::None);
    let lost = with_unresponsive(with_unresponsive(cut_off(sample_etcd_cluster(3, 0), 1), 2), 3);
    assert!(lost.has_lost_quorum() && !lost.has_quorum());
    let led = with_unresponsive(with_unresponsive(sample_etcd_cluster(3, 0), 2), 3);
    assert!(!led.has_lost_quorum(), "the responding member sees a leader");
    let refused = with_member(lost.clone(), 3, |m| {
        m.status = Err(EtcdMemberStatusError::inconclusive("no certificate"));
    });
    assert!(!refused.has_lost_quorum(), "a member that rejects our request is still running");
    let confirmed = EtcdCluster { quorum_confirmed: true, ..lost };
    assert!(confirmed.has_quorum() && !confirmed.has_lost_quorum());
    assert!(
        !with_unresponsive(cut_off(cut_off(sample_etcd_cluster(3, 0), 1), 2), 3).has_lost_quorum()
    );
}

#[test]
fn unlisted_members_are_not_assumed_healthy() {
    let unlisted = |size| EtcdCluster {
        member_list_error: Some("denied".to_owned()),
        ..sample_etcd_cluster(size, 1)
    };
    assert!(matches!(unlisted(1).quorum_risk_if_rebooted(), Evidence::Unknown { .. }));
    assert_eq!(unlisted(3).quorum_risk_if_rebooted(), Evidence::No);
    assert!(matches!(
        with_unresponsive(unlisted(3), 2).quorum_risk_if_rebooted(),
        Evidence::Yes { .. }
    ));
    let elsewhere =
        EtcdCluster { member_list_error: Some("denied".to_owned()), ..sample_etcd_cluster(1, 0) };
    assert_eq!(elsewhere.quorum_risk_if_rebooted(), Evidence::No);
}
