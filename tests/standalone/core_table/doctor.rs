//! Tests the findings of `rebootctl doctor` about etcd.

use std::collections::BTreeMap;

use lockkeeper_core::lock::semaphore::{GroupSemaphore, LockGroupView};
use lockkeeper_doctor::{
    DoctorAgentFacts, DoctorFacts, DoctorFinding, DoctorLockStoreFacts, DoctorMachineFacts,
    Etcdctl, FindingSeverity, OtherUpdaters, UpdateStrategyKind, diagnose_machine_and_lock_store,
    has_trouble,
};
use lockkeeper_fleet::quorum::{
    EtcdAlarm, EtcdCluster, EtcdMember, EtcdMemberLocation, EtcdMemberStatus,
    EtcdMemberStatusError, QueriedEtcdEndpoint, RaftLeader,
};

const MIB: u64 = 1 << 20;

fn healthy_member(id: u64, place: EtcdMemberLocation) -> EtcdMember {
    let status = EtcdMemberStatus {
        version: "3.5.16".to_owned(),
        leader: RaftLeader::Member(1),
        raft_index: Some(100),
        db_size: 20 * MIB,
        db_in_use: 4 * MIB,
        db_quota: None,
        errors: Vec::new(),
    };
    EtcdMember {
        id: id + 0xa0,
        name: format!("m{id}"),
        client_urls: vec![format!("http://192.0.2.{id}:2379")],
        peer_urls: vec![format!("http://192.0.2.{id}:2380")],
        learner: false,
        location: place,
        status: Ok(EtcdMemberStatus { leader: RaftLeader::Member(0xa1), ..status }),
    }
}

/// Returns a healthy cluster of `size` members. The first member is the leader and runs on this
/// machine.
fn healthy_cluster(size: u64) -> EtcdCluster {
    let place = |id| if id == 1 { EtcdMemberLocation::Local } else { EtcdMemberLocation::Remote };
    let members: Vec<_> = (1..=size).map(|id| healthy_member(id, place(id))).collect();
    let endpoint = |member: &EtcdMember| QueriedEtcdEndpoint {
        url: member.client_urls[0].clone(),
        member_id: Ok(member.id),
    };
    EtcdCluster {
        endpoints: members.iter().map(endpoint).collect(),
        members,
        ..EtcdCluster::default()
    }
}

fn with_member(
    mut cluster: EtcdCluster,
    id: usize,
    change: impl Fn(&mut EtcdMember),
) -> EtcdCluster {
    change(&mut cluster.members[id - 1]);
    cluster
}

fn with_unresponsive_member(cluster: EtcdCluster, id: usize) -> EtcdCluster {
    with_member(cluster, id, |member| {
        member.status = Err(EtcdMemberStatusError::no_response("connection refused"));
    })
}

fn with_member_status(
    cluster: EtcdCluster,
    id: usize,
    change: impl Fn(&mut EtcdMemberStatus),
) -> EtcdCluster {
    with_member(cluster, id, |member| change(member.status.as_mut().unwrap()))
}

fn cluster_with_alarm(kind: &str) -> EtcdCluster {
    EtcdCluster {
        alarms: vec![EtcdAlarm { member: 0xa2, kind: kind.to_owned() }],
        ..healthy_cluster(3)
    }
}

/// Returns the facts of a fleet machine that is healthy, apart from any problems in `agent`.
pub fn healthy_machine(agent: DoctorAgentFacts) -> DoctorMachineFacts {
    DoctorMachineFacts {
        new_defaults: Vec::new(),
        kept_by_mistake: Vec::new(),
        ignores_outages: false,
        passphrase: None,
        available_memory: None,
        spare_disk_space: std::collections::BTreeMap::new(),
        mode: Ok(UpdateStrategyKind::Fleet),
        agent: Ok(agent),
        clock_synchronised: Ok(true),
        other_updaters: Ok(OtherUpdaters::default()),
        unrunnable_checks: Vec::new(),
        unrunnable_hooks: Vec::new(),
        half_linked_drains: Vec::new(),
        missing_cluster_hooks: Vec::new(),
        hook_warnings: Vec::new(),
        failing_checks: Vec::new(),
        executor_dir_symlink: None,
        volatile_root: None,
        credential_denied: None,
        unusable_files: Vec::new(),
        kernel_origin_excluded: None,

        workloads_at_risk: Vec::new(),
    }
}

fn facts_with_cluster(cluster: Result<EtcdCluster, String>) -> DoctorFacts {
    let view =
        LockGroupView { slots: GroupSemaphore::default(), queue: Vec::new(), settling: false };
    let agent = DoctorAgentFacts { version: "0.1.0".to_owned(), ..DoctorAgentFacts::default() };
    DoctorFacts {
        machine: Some(healthy_machine(agent)),
        store: Some(DoctorLockStoreFacts {
            etcdctl: Etcdctl {
                endpoints: vec!["http://192.0.2.1:2379".to_owned()],
                ..Etcdctl::default()
            },
            rebootctl_options: String::new(),
            prefix: "/lockkeeper/v1".to_owned(),
            cluster,
            groups: BTreeMap::from([("default".to_owned(), Ok(view))]),
            nodes: Ok(BTreeMap::new()),
        }),
    }
}

/// Returns the findings for `cluster`, without those of severity `Ok` and without `member-here`.
fn problem_findings(cluster: EtcdCluster) -> Vec<DoctorFinding> {
    let mut findings = diagnose_machine_and_lock_store(&facts_with_cluster(Ok(cluster)));
    findings
        .retain(|finding| finding.severity != FindingSeverity::Ok && finding.code != "member-here");
    findings
}

fn finding_codes(findings: &[DoctorFinding]) -> Vec<&str> {
    findings.iter().map(|finding| finding.code.as_str()).collect()
}

#[test]
fn healthy_cluster_is_reported_as_healthy() {
    let findings = diagnose_machine_and_lock_store(&facts_with_cluster(Ok(healthy_cluster(3))));
    assert_eq!(finding_codes(&findings), ["member-here", "etcd-well", "lock-well", "machine-well"]);
    assert!(!has_trouble(&findings));
    assert!(findings[0].text.contains("m1 runs on this machine"));
    assert_eq!(findings[1].text, "etcd 3.5.16: 3 voting members, all healthy, 2 needed; m1 leads");
}

#[test]
fn each_etcd_problem_has_a_finding() {
    use FindingSeverity::{Note, Trouble, Warning};
    let endpoint = |answer: Result<u64, &str>| {
        let (mut cluster, url) = (healthy_cluster(3), "http://192.0.2.9:2379".to_owned());
        cluster
            .endpoints
            .push(QueriedEtcdEndpoint { url, member_id: answer.map_err(str::to_owned) });
        cluster
    };
    let mut unnamed_endpoint = healthy_cluster(3);
    unnamed_endpoint.endpoints.pop();
    let unnamed = |member: &mut EtcdMember| member.name = String::new();
    let learner = |member: &mut EtcdMember| member.learner = true;
    let lost = |member: &mut EtcdMember| {
        member.location = EtcdMemberLocation::Unknown("no such host".to_owned());
    };
    let mut lost_place =
        with_member(healthy_cluster(3), 1, |m| m.location = EtcdMemberLocation::Remote);
    lost_place = with_member(lost_place, 2, lost);
    let table: Vec<(EtcdCluster, &str, FindingSeverity, &str)> = vec![
        (
            with_unresponsive_member(healthy_cluster(3), 2),
            "member-silent",
            Trouble,
            "m2 (id a2) does not respond: connection",
        ),
        (
            with_member(with_unresponsive_member(healthy_cluster(3), 2), 2, unnamed),
            "member-unstarted",
            Trouble,
            "192.0.2.2:2380",
        ),
        (
            with_member_status(healthy_cluster(3), 2, |s| s.leader = RaftLeader::None),
            "member-ill",
            Trouble,
            "sees no leader",
        ),
        (with_member(healthy_cluster(3), 3, learner), "learner", Trouble, "m3 is a learner"),
        (with_member(healthy_cluster(4), 4, learner), "learner", Note, "m4 is a learner"),
        (
            with_member(with_unresponsive_member(healthy_cluster(4), 4), 4, learner),
            "learner-ill",
            Warning,
            "connection refused",
        ),
        (endpoint(Err("refused")), "endpoint-dead", Warning, "refused"),
        (unnamed_endpoint, "endpoint-missing", Warning, "this machine has 2 endpoints"),
        (
            cluster_with_alarm("NOSPACE"),
            "alarm-no-space",
            Trouble,
            "m2 has raised the alarm NOSPACE",
        ),
        (
            cluster_with_alarm("CORRUPT"),
            "alarm-corrupt",
            Trouble,
            "m2 has raised the alarm CORRUPT",
        ),
        (cluster_with_alarm("NEWS"), "alarm", Trouble, "m2 has raised the alarm NEWS"),
        (
            with_member_status(healthy_cluster(3), 3, |s| s.version = "3.4.23".to_owned()),
            "versions-mixed",
            Warning,
            "m1 3.5.16, m2 3.5.16, m3 3.4.23",
        ),
        (
            with_member_status(healthy_cluster(3), 3, |s| s.db_size = 1700 * MIB),
            "nearly-full",
            Warning,
            "83 % of its quota, if its quota is etcd's default (1700 of 2048 MiB",
        ),
        (
            with_member_status(healthy_cluster(3), 2, |s| s.db_quota = Some(25 * MIB)),
            "nearly-full",
            Warning,
            "m2 fills 80 % of its quota (20 of 25 MiB, 4 MiB in use)",
        ),
        (healthy_cluster(1), "one-member", Note, "one member"),
        (healthy_cluster(2), "two-members", Warning, "needs both"),
        (healthy_cluster(4), "even-voters", Note, "tolerate no more failures than 3"),
        (lost_place, "place-unknown", Warning, "where etcd member m2 runs: no such host"),
        (
            with_member(healthy_cluster(3), 2, |m| m.location = EtcdMemberLocation::Local),
            "members-crowded",
            Trouble,
            "2 of etcd's 3 voting members run on this machine",
        ),
    ];
    for (cluster, code, severity, expected_text) in table {
        let findings = problem_findings(cluster);
        assert_eq!(finding_codes(&findings), [code], "{findings:?}");
        assert_eq!(findings[0].severity, severity, "{code}");
        assert!(findings[0].text.contains(expected_text), "{findings:?}");
        let has_commands = !findings[0].commands.is_empty();
        assert!(has_commands || severity == Note, "{code} suggests no command");
    }
    assert_eq!(finding_codes(&problem_findings(endpoint(Ok(0xa1)))), [""; 0]);
}

#[test]
fn old_etcd_version_is_reported_as_unsupported() {
    let old = (1..=3).fold(healthy_cluster(3), |c, id| {
        with_member_status(c, id, |s| s.version = "3.3.25".to_owned())
    });
    let findings = problem_findings(old);
    assert_eq!(finding_codes(&findings), ["version-unsupported"; 3]);
    assert!(findings[0].text.contains("m1 is version 3.3.25; 3.4 is the oldest"), "{findings:?}");
    assert!(findings[0].commands.concat().contains("etcd's own releases"), "{findings:?}");
}

#[test]
fn fix_for_a_dead_member_is_to_remove_it_and_add_it_as_a_learner() {
    let findings = problem_findings(with_unresponsive_member(healthy_cluster(3), 2));
    let commands = &findings[0].commands;
    let prefixes = [
        "systemctl status etcd  # on m2 (192.0.2.2:2380)",
        "etcdctl --endpoints=http://192.0.2.1:2379,http://192.0.2.3:2379 member remove a2  # only if it is permanently lost",
        "etcdctl --endpoints=http://192.0.2.1:2379,http://192.0.2.3:2379 member add m2 --learner --peer-urls=http://192.0.2.2:2380  # then",
    ];
    for (command, prefix) in commands.iter().zip(prefixes) {
        assert!(command.starts_with(prefix), "{command}");
    }
    assert_eq!(commands.len(), prefixes.len());
}

#[test]
fn removed_members_are_added_one_at_a_time_and_by_the_script_that_has_made_them() {
    let mut cluster = healthy_cluster(3);
    cluster.members.truncate(1);
    cluster.endpoints[1..].iter_mut().for_each(|one| one.member_id = Err("refused".to_owned()));
    for (is_from_setup_script, add) in [
        (false, " member add 192.0.2.2 --learner --peer-urls=http://192.0.2.2:2380 "),
        (true, "/etcd-setup replace 192.0.2.2.tgz "),
    ] {
        let mut facts = facts_with_cluster(Ok(cluster.clone()));
        facts.store.as_mut().unwrap().etcdctl.is_from_setup_script = is_from_setup_script;
        let findings = diagnose_machine_and_lock_store(&facts);
        assert!(has_trouble(&findings));
        let commands: String = findings.into_iter().flat_map(|found| found.commands).collect();
        assert!(commands.contains(add) && !commands.contains("192.0.2.3"), "{commands}");
    }
}

#[test]
fn lost_quorum_is_reported_once_and_recovery_uses_the_most_current_member() {
    let survivor = with_unresponsive_member(with_unresponsive_member(healthy_cluster(3), 1), 3);
    let lost = with_member_status(survivor, 2, |s| s.leader = RaftLeader::None);
    let findings = problem_findings(lost);
    assert_eq!(finding_codes(&findings), ["quorum-lost", "member-silent", "member-silent"]);
    assert!(findings[0].text.starts_with("1 of etcd's 3 voting members respond, 2 are needed"));
    let commands = findings[0].commands.join("\n");
    for part in [
        "systemctl start etcd  # on this machine",
        "systemctl start etcd  # on m3",
        "systemctl stop etcd  # on m2 (192.0.2.2:2380)",
        "cp -a /var/lib/etcd /var/lib/etcd.copy  # on m2",
        "ETCD_FORCE_NEW_CLUSTER=true >> /etc/default/etcd  # only on m2 (192.0.2.2:2380)",
    ] {
        assert!(commands.contains(part), "{commands}");
    }
    // etcd cannot remove a member without a quorum.
    assert!(findings[1..].iter().all(|f| !f.commands.join("").contains("member remove")));
    let five = with_member_status(
        with_member_status(healthy_cluster(5), 1, |s| s.leader = RaftLeader::None),
        2,
        |s| {
            (s.leader, s.raft_index) = (RaftLeader::None, Some(101));
        },
    );
    let two_left =
        with_unresponsive_member(with_unresponsive_member(with_unresponsive_member(five, 3), 4), 5);
    assert!(
        problem_findings(two_left)[0].commands.join("\n").contains("# only on m2 (192.0.2.2:2380)")
    );
}

#[test]
fn responsive_members_without_a_leader_are_not_reported_as_lost_quorum() {
    let leaderless = |c, id| with_member_status(c, id, |s| s.leader = RaftLeader::None);
    let findings = problem_findings((1..=3).fold(healthy_cluster(3), leaderless));
    assert_eq!(finding_codes(&findings), ["no-leader"]);
    assert!(findings[0].commands[0].contains("http://192.0.2.3:2380"), "{findings:?}");
}

#[test]
fn missing_permission_to_query_the_leader_is_not_trouble() {
    let hidden = |c, id| {
        with_member_status(c, id, |s| {
            (s.leader, s.raft_index, s.version) = (RaftLeader::Hidden, None, String::new());
        })
    };
    let findings = diagnose_machine_and_lock_store(&facts_with_cluster(Ok(
        (1..=3).fold(healthy_cluster(3), hidden)
    )));
    assert!(!has_trouble(&findings), "{findings:?}");
    assert!(finding_codes(&findings).contains(&"members-half-seen"), "{findings:?}");
    assert!(finding_codes(&findings).contains(&"etcd-well"), "{findings:?}");
}

#[test]
fn no_destructive_command_is_suggested_while_a_quorum_may_exist() {
    let harmful = ["FORCE_NEW_CLUSTER", "member remove", "member add"];
    let led = with_unresponsive_member(with_unresponsive_member(healthy_cluster(3), 2), 3);
    let cut_off = with_member_status(led.clone(), 1, |s| s.leader = RaftLeader::None);
    let refusing = |mut c: EtcdCluster, ids: &[usize]| {
        for id in ids {
            c = with_member(c, *id, |m| {
                m.status = Err(EtcdMemberStatusError::inconclusive("our certificate is refused"));
            });
        }
        c
    };
    for (cluster, code) in [
        (led, "quorum-unknown"),
        (refusing(cut_off.clone(), &[2]), "quorum-unknown"),
        (refusing(cut_off.clone(), &[2, 3]), "quorum-unknown"),
        (refusing(healthy_cluster(3), &[1, 2, 3]), "quorum-unknown"),
        (refusing(healthy_cluster(3), &[2]), "member-unseen"),
    ] {
        let findings = problem_findings(cluster);
        assert_eq!(findings[0].code, code, "{findings:?}");
        let commands: String = findings.iter().flat_map(|f| f.commands.clone()).collect();
        assert!(harmful.iter().all(|word| !commands.contains(word)), "{findings:?}");
    }
    assert_eq!(problem_findings(cut_off)[0].code, "quorum-lost");
}

#[test]
fn member_removal_is_not_suggested_without_a_member_list() {
    let unlisted = EtcdCluster {
        member_list_error: Some("permission denied".to_owned()),
        ..healthy_cluster(3)
    };
    assert_eq!(finding_codes(&problem_findings(unlisted.clone())), ["members-unlisted"]);
    let findings = problem_findings(with_unresponsive_member(unlisted, 2));
    assert_eq!(finding_codes(&findings), ["member-silent", "members-unlisted"]);
    assert!(!findings[0].commands.join("").contains("member remove"), "{findings:?}");
}

#[test]
fn unreachable_etcd_is_trouble() {
    let findings = diagnose_machine_and_lock_store(&facts_with_cluster(Err(
        "http://192.0.2.1:2379: connection refused".to_owned(),
    )));
    assert_eq!(finding_codes(&findings), ["etcd-unreachable", "machine-well"]);
    assert!(has_trouble(&findings));
}

#[test]
fn remote_diagnosis_has_no_findings_about_the_local_machine() {
    let from_elsewhere =
        DoctorFacts { machine: None, ..facts_with_cluster(Ok(healthy_cluster(3))) };
    assert_eq!(
        finding_codes(&diagnose_machine_and_lock_store(&from_elsewhere)),
        ["etcd-well", "lock-well"]
    );
    let lost = with_member(healthy_cluster(3), 1, |m| {
        m.location = EtcdMemberLocation::Unknown("no such host".to_owned());
    });
    let from_elsewhere = DoctorFacts { machine: None, ..facts_with_cluster(Ok(lost)) };
    assert_eq!(
        finding_codes(&diagnose_machine_and_lock_store(&from_elsewhere)),
        ["etcd-well", "lock-well"]
    );
}
