//! `doctor` findings about the etcd cluster that stores the lock: quorum, members, alarms, versions
//! and size.

use lockkeeper_conditions::findings::FindingCode;
use lockkeeper_core::text::counted;
use lockkeeper_fleet::quorum::{EtcdAlarm, EtcdCluster, EtcdMember, RaftLeader};

use super::{
    etcd_endpoints::{diagnose_etcd_endpoints, diagnose_missing_endpoints},
    etcdctl::{Etcdctl, member_add_command, new_member_command},
    facts::DoctorLockStoreFacts,
    finding::{DoctorFinding, finding},
};

/// The oldest supported etcd version, as major and minor number.
const MIN_ETCD_VERSION: (u64, u64) = (3, 4);
/// etcd's default database quota, in bytes.
const DEFAULT_ETCD_QUOTA_BYTES: u64 = 2 << 30;

/// Returns the findings about the etcd cluster. `on_node` is true if `doctor` runs on one of the
/// fleet's machines.
pub(super) fn diagnose_etcd_cluster(
    store: &DoctorLockStoreFacts,
    on_node: bool,
) -> Vec<DoctorFinding> {
    let etcdctl = &store.etcdctl;
    let cluster = match &store.cluster {
        Ok(cluster) => cluster,
        Err(why) => return vec![etcd_unreachable_finding(etcdctl, why)],
    };
    let mut findings = Vec::new();
    findings.extend(diagnose_etcd_quorum(etcdctl, cluster));
    findings.extend(diagnose_etcd_members(etcdctl, cluster));
    findings.extend(diagnose_etcd_endpoints(etcdctl, cluster));
    // The members have the same data, so they all run out of space, and one repair serves them all.
    let mut alarms: Vec<_> = cluster.alarms.iter().collect();
    alarms.dedup_by(|a, b| a.kind == "NOSPACE" && b.kind == a.kind);
    findings.extend(alarms.into_iter().map(|raised| etcd_alarm_finding(etcdctl, cluster, raised)));
    findings.extend(diagnose_etcd_versions(cluster));
    findings.extend(diagnose_etcd_database_size(etcdctl, cluster));
    findings.extend(diagnose_etcd_cluster_size(etcdctl, cluster));
    findings.extend(diagnose_restricted_etcd_access(etcdctl, cluster));
    if on_node {
        findings.extend(diagnose_local_etcd_member(cluster));
        findings.extend(diagnose_missing_endpoints(cluster));
    }
    if !super::finding::has_trouble(&findings) {
        findings.push(etcd_healthy_finding(cluster));
    }
    if etcdctl.needs_root {
        let admin = etcdctl.admin(cluster);
        let repairs = findings
            .iter_mut()
            .filter(|found| found.commands.iter().any(|command| command.starts_with(&admin)));
        for found in repairs {
            found.text =
                found.text.clone().and(". etcdctl asks for the password of etcd's user root");
        }
    }
    findings
}

fn etcd_unreachable_finding(etcdctl: &Etcdctl, why: &str) -> DoctorFinding {
    let text = format!("no etcd member is reachable: {why}; no update starts until one responds");
    finding(FindingCode::EtcdUnreachable, text).with_commands([
        "systemctl status etcd  # on each machine with a member".to_owned(),
        format!("{} endpoint status", etcdctl.anonymous()),
    ])
}

fn diagnose_etcd_quorum(etcdctl: &Etcdctl, cluster: &EtcdCluster) -> Option<DoctorFinding> {
    if cluster.has_quorum() {
        return None;
    }
    let (voters, needed) = (cluster.voters().count(), cluster.quorum_size());
    let answering: Vec<&EtcdMember> = cluster.voters().filter(|m| m.status.is_ok()).collect();
    if answering.len() >= needed {
        let text = format!(
            "{} of etcd's {voters} voting members respond, but see no leader: they cannot reach one another, \
                or an election is under way",
            answering.len()
        );
        let peers: Vec<&str> =
            cluster.voters().flat_map(|m| &m.peer_urls).map(String::as_str).collect();
        return Some(finding(FindingCode::NoLeader, text).with_commands([
            format!(
                "journalctl -u etcd -n 50  # on each member: do they reach {} ?",
                peers.join(" ")
            ),
            format!("{} endpoint status", etcdctl.anonymous()),
        ]));
    }
    if !cluster.has_lost_quorum() {
        return Some(quorum_unknown_finding(etcdctl, cluster));
    }
    let others = match cluster.member_list_error {
        Some(_) => format!("the {voters} members at your endpoints"),
        None => format!("etcd's {voters} voting members"),
    };
    let text = format!(
        "{} of {others} respond, {needed} are needed: no machine can take or release a slot until the quorum \
            is back. Held slots stay held, and running services are not affected. Look at the other members: they \
            may only be cut off from this machine. Start them if they have stopped; only if they are permanently \
            lost, and will never be started again, turn the survivor into a new single-member cluster",
        answering.len()
    );
    Some(
        finding(FindingCode::QuorumLost, text)
            .with_commands(quorum_recovery_commands(etcdctl, cluster)),
    )
}

/// Returns the finding for a quorum whose state is unknown. It suggests nothing that would harm a
/// cluster that still has its quorum.
fn quorum_unknown_finding(etcdctl: &Etcdctl, cluster: &EtcdCluster) -> DoctorFinding {
    let describe_member = |member: &EtcdMember| match &member.status {
        Ok(status) if status.leader == RaftLeader::None => "sees no leader".to_owned(),
        Ok(status) if status.errors.is_empty() => "sees a leader".to_owned(),
        Ok(status) => format!("sees a leader ({})", status.errors.join(", ")),
        Err(error) => error.message.clone(),
    };
    let descriptions: Vec<String> =
        cluster.voters().map(|m| format!("{}: {}", m.display_name(), describe_member(m))).collect();
    let text = format!(
        "cannot determine from here whether etcd has a quorum: {}. A member that cannot be queried may still \
            be running: do not remove it or start a new cluster until you know",
        descriptions.join("; ")
    );
    let members = cluster.voters().filter(|member| member.status.is_err());
    let inspect = members.map(service_status_command);
    finding(FindingCode::QuorumUnknown, text).with_commands(inspect).with_commands([format!(
        "{} endpoint health  # on a machine that reaches them all",
        etcdctl.own()
    )])
}

/// Returns the commands for a lost quorum: first those that restart the missing members, then those
/// that continue without them.
fn quorum_recovery_commands(etcdctl: &Etcdctl, cluster: &EtcdCluster) -> Vec<String> {
    let unresponsive = cluster.voters().filter(|member| member.status.is_err());
    let mut commands: Vec<String> = unresponsive
        .map(|member| format!("systemctl start etcd  # on {}", etcd_member_host(member)))
        .collect();
    let index = |member: &&EtcdMember| member.status.as_ref().ok().and_then(|s| s.raft_index);
    let furthest = cluster.voters().filter(|member| member.status.is_ok()).max_by_key(index);
    commands.extend(
        furthest.into_iter().flat_map(|survivor| force_new_cluster_commands(etcdctl, survivor)),
    );
    commands
}

/// Returns the commands that turn `survivor` into a single-member cluster. The backup is a copy of
/// its data directory: with authentication enabled, a snapshot needs a login, and a login needs the
/// quorum.
fn force_new_cluster_commands(etcdctl: &Etcdctl, survivor: &EtcdMember) -> [String; 8] {
    let (on, options) = (etcd_member_host(survivor), etcdctl.rebootctl_options(survivor));
    [
        "systemctl stop lockkeeperd  # if they are lost: on every machine that is up, until \
         the end"
            .to_owned(),
        format!("systemctl stop etcd  # on {on}"),
        format!("cp -a /var/lib/etcd /var/lib/etcd.copy  # on {on}: make a backup first"),
        format!("echo ETCD_FORCE_NEW_CLUSTER=true >> /etc/default/etcd  # only on {on}"),
        format!("systemctl start etcd  # on {on}: it continues as the only member, with its data"),
        format!(
            "sed -i /ETCD_FORCE_NEW_CLUSTER/d /etc/default/etcd  # on {on}, before any restart"
        ),
        format!(
            "rebootctl status{options}  # the last writes may be lost: lock each machine that \
             should hold a slot but does not"
        ),
        "systemctl start lockkeeperd  # on every machine; then `rebootctl doctor` says how to \
         add members"
            .to_owned(),
    ]
}

fn diagnose_etcd_members(etcdctl: &Etcdctl, cluster: &EtcdCluster) -> Vec<DoctorFinding> {
    let newest = cluster.max_raft_index();
    let quorum = cluster.has_quorum();
    let admin = &etcdctl.admin(cluster);
    let check_member = |member: &EtcdMember| {
        let problem = member.health_problem(newest).map(|ailment| ailment.to_string());
        if member.learner {
            return Some(etcd_learner_finding(
                &etcdctl.admin_at_leader(cluster),
                member,
                problem.as_deref(),
                cluster.repair_fault().is_some(),
            ));
        }
        match (&member.status, problem?) {
            (Err(_), why) if member.name.is_empty() => {
                Some(unstarted_member_finding(admin, member, &why))
            }
            (Err(error), why) if !error.unresponsive => {
                Some(member_health_unknown_finding(etcdctl, member, &why))
            }
            (Err(_), why) => Some(unresponsive_member_finding(etcdctl, cluster, member, &why)),
            // Without a quorum no member sees a leader, which `check_quorum` already reports.
            (Ok(_), _) if !quorum => None,
            (Ok(_), why) => Some(unhealthy_member_finding(member, &why)),
        }
    };
    cluster.members.iter().filter_map(check_member).collect()
}

/// Returns the finding for a member that may be healthy: something responds at its address, or it
/// could not be queried.
fn member_health_unknown_finding(
    etcdctl: &Etcdctl,
    member: &EtcdMember,
    why: &str,
) -> DoctorFinding {
    let text = format!(
        "cannot determine the health of etcd member {} from here: {why}; until it is known, no machine with a member reboots",
        member.display_name()
    );
    finding(FindingCode::MemberUnseen, text).with_commands([
        format!("{} endpoint health  # does it reject other clients, too?", etcdctl.own()),
        service_status_command(member),
    ])
}

fn unresponsive_member_finding(
    etcdctl: &Etcdctl,
    cluster: &EtcdCluster,
    member: &EtcdMember,
    why: &str,
) -> DoctorFinding {
    let text = format!(
        "etcd member {}{} does not respond: {why}; until it does, no machine with a member reboots",
        member.display_name(),
        if member.id == 0 { String::new() } else { format!(" (id {:x})", member.id) }
    );
    let inspect = service_status_command(member);
    let found = finding(FindingCode::MemberSilent, text).with_commands([inspect]);
    // Otherwise etcd cannot remove the member, or may list it under another id.
    if !cluster.has_quorum() || cluster.member_list_error.is_some() {
        return found;
    }
    found.with_commands([
        format!(
            "{} member remove {:x}  # only if it is permanently lost, or its machine was \
             reinstalled",
            etcdctl.admin(cluster),
            member.id
        ),
        member_add_command(etcdctl, cluster, &member.name, &member.peer_urls.join(",")),
    ])
}

fn unstarted_member_finding(admin: &str, member: &EtcdMember, why: &str) -> DoctorFinding {
    let text = format!(
        "an etcd member was added for {} but has not been started: {why}; it counts as a voter that is down",
        member.peer_urls.join(", ")
    );
    finding(FindingCode::MemberUnstarted, text).with_commands([
        format!("systemctl start etcd  # on {}", etcd_member_host(member)),
        format!("{admin} member remove {:x}  # or remove it again", member.id),
    ])
}

fn unhealthy_member_finding(member: &EtcdMember, why: &str) -> DoctorFinding {
    let text = format!(
        "etcd member {} (id {:x}) is unhealthy: {why}; until it recovers, no machine with a member reboots",
        member.display_name(),
        member.id
    );
    let log = format!("journalctl -u etcd -n 50  # on {}", etcd_member_host(member));
    finding(FindingCode::MemberIll, text).with_commands([log])
}

fn etcd_learner_finding(
    admin: &str,
    member: &EtcdMember,
    problem: Option<&str>,
    is_awaited: bool,
) -> DoctorFinding {
    let title = member.display_name();
    let effect = if is_awaited {
        "until it is promoted, no voter's machine reboots"
    } else {
        "this does not block reboots"
    };
    let Some(why) = problem else {
        let text =
            format!("etcd member {title} is a learner: it follows and has no vote; {effect}");
        let promote = format!("{admin} member promote {:x}  # gives it a vote", member.id);
        return finding(FindingCode::Learner, text).trouble_if(is_awaited).with_commands([promote]);
    };
    let text = format!("etcd member {title} is a learner and is unhealthy: {why}; {effect}");
    finding(FindingCode::LearnerIll, text).trouble_if(is_awaited).with_commands([
        service_status_command(member),
        format!("{admin} member remove {:x}  # if it is not wanted", member.id),
    ])
}

fn etcd_alarm_finding(
    etcdctl: &Etcdctl,
    cluster: &EtcdCluster,
    raised: &EtcdAlarm,
) -> DoctorFinding {
    let description = cluster.alarm_fault(raised).to_string();
    let admin = etcdctl.admin(cluster);
    let disarm = format!("{admin} alarm disarm");
    match raised.kind.as_str() {
        "NOSPACE" => {
            let text = format!(
                "{description}: its database has reached the quota, and etcd accepts no writes until the alarm is \
                    disarmed, even after space is freed. To prevent this, etcd needs \
                    ETCD_AUTO_COMPACTION_RETENTION=1h; if it has that, raise ETCD_QUOTA_BACKEND_BYTES"
            );
            finding(FindingCode::AlarmNoSpace, text).with_commands(etcd_compaction_commands(
                etcdctl,
                cluster,
                &format!(" && {disarm}"),
            ))
        }
        "CORRUPT" => {
            let text = format!("{description}: its data differs from that of the other members");
            let remove = format!(
                "{admin} member remove {:x}  # then add it again with an empty data directory",
                raised.member
            );
            finding(FindingCode::AlarmCorrupt, text).with_commands([remove, disarm])
        }
        _ => finding(FindingCode::Alarm, description)
            .with_commands([format!("{admin} alarm list"), disarm]),
    }
}

fn diagnose_etcd_versions(cluster: &EtcdCluster) -> Vec<DoctorFinding> {
    let known = cluster.members.iter().filter_map(|member| {
        let version = &member.status.as_ref().ok()?.version;
        Some((member, version, parse_major_minor(version)?))
    });
    let known: Vec<_> = known.collect();
    let mut findings = Vec::new();
    for (member, version, series) in &known {
        if *series < MIN_ETCD_VERSION {
            let text = format!(
                "etcd member {} is version {version}; {}.{} is the oldest that is supported",
                member.display_name(),
                MIN_ETCD_VERSION.0,
                MIN_ETCD_VERSION.1
            );
            let advice = [
                format!("apt policy etcd-server  # on {}", etcd_member_host(member)),
                "# if that offers nothing newer (Ubuntu 22.04 has 3.3), upgrade with etcd's own \
                 releases,"
                    .to_owned(),
                "# one minor version at a time, or keep the lock in lockkeeper-hub instead"
                    .to_owned(),
            ];
            findings.push(finding(FindingCode::VersionUnsupported, text).with_commands(advice));
        }
    }
    if known.iter().any(|(.., series)| *series != known[0].2) {
        let list: Vec<String> =
            known.iter().map(|(m, version, _)| format!("{} {version}", m.display_name())).collect();
        let text = format!(
            "etcd's members run different versions ({}): this is only meant to happen during an upgrade",
            list.join(", ")
        );
        findings.push(
            finding(FindingCode::VersionsMixed, text)
                .with_commands(["apt install etcd-server  # on each, one at a time"]),
        );
    }
    findings
}

/// Parses the major and minor number from a version such as `3.5.16`.
fn parse_major_minor(version: &str) -> Option<(u64, u64)> {
    let mut parts = version.split('.');
    Some((parts.next()?.parse().ok()?, parts.next()?.parse().ok()?))
}

fn diagnose_etcd_database_size(etcdctl: &Etcdctl, cluster: &EtcdCluster) -> Option<DoctorFinding> {
    let check_member = |member: &EtcdMember| {
        let status = member.status.as_ref().ok()?;
        let quota = status.db_quota.unwrap_or(DEFAULT_ETCD_QUOTA_BYTES);
        let caveat =
            if status.db_quota.is_some() { "" } else { ", if its quota is etcd's default" };
        let percent = status.db_size.saturating_mul(100) / quota;
        let text = format!(
            "the database of etcd member {} fills {percent} % of its quota{caveat} ({} of {} MiB, {} MiB in \
                use); when it is full, etcd accepts no more writes",
            member.display_name(),
            status.db_size >> 20,
            quota >> 20,
            status.db_in_use >> 20
        );
        (percent >= 80).then(|| finding(FindingCode::NearlyFull, text))
    };
    let found = cluster.members.iter().find_map(check_member)?;
    Some(found.with_commands(etcd_compaction_commands(etcdctl, cluster, "")))
}

/// Returns the commands that discard old etcd revisions and free their disk space. The last ends with `then`.
fn etcd_compaction_commands(etcdctl: &Etcdctl, cluster: &EtcdCluster, then: &str) -> Vec<String> {
    let admin = format!("{} --command-timeout=5m", etcdctl.admin(cluster));
    let compact = etcdctl
        .revision_to_compact
        .map(|revision| format!("{admin} compact --physical {revision}"));
    compact.into_iter().chain([format!("{admin} defrag --cluster{then}")]).collect()
}

/// Reports that etcd hides its member list or member status from this user, and suggests running
/// `doctor` as etcd's root user.
fn diagnose_restricted_etcd_access(
    etcdctl: &Etcdctl,
    cluster: &EtcdCluster,
) -> Option<DoctorFinding> {
    let rerun_as_root = format!(
        "{}  # with the file that has the password of etcd's root, who sees everything",
        etcdctl.doctor_as_root()
    );
    if let Some(why) = cluster.member_list_error.as_ref().filter(|_| cluster.has_quorum()) {
        let text = format!(
            "etcd does not list its members for this user ({why}), so the members at the endpoints are assumed \
                to be all. A machine with a member reboots only if at least three endpoints are configured. Later \
                releases of etcd list the members for every user"
        );
        return Some(finding(FindingCode::MembersUnlisted, text).with_commands([rerun_as_root]));
    }
    if !cluster.has_restricted_status() || !cluster.has_quorum() {
        return None;
    }
    let text = "etcd shows member status only to its root user, so versions, sizes, the leader and replication lag are \
        unknown. All members that respond see a leader, which is enough for the lock to work. etcd 3.4.46, 3.5.32 \
        and 3.6.12 show the status to every user";
    Some(finding(FindingCode::MembersHalfSeen, text).with_commands([rerun_as_root]))
}

fn diagnose_etcd_cluster_size(etcdctl: &Etcdctl, cluster: &EtcdCluster) -> Option<DoctorFinding> {
    // During a repair, the learner or the endpoint has a finding that says how to go on.
    if cluster.member_list_error.is_some() || cluster.repair_fault().is_some() {
        return None;
    }
    let voters = cluster.voters().count();
    let add_member = || new_member_command(etcdctl, cluster, "NAME", "HOST");
    match voters {
        1 => {
            let text = "etcd has one member: while its machine reboots, no machine can take or release a slot, which is \
                safe; if its disk is lost, so is the lock (it can be set up again, empty)";
            Some(finding(FindingCode::OneMember, text))
        }
        2 => {
            let text = "etcd has two voting members and needs both: while either machine reboots, no machine can take \
                or release a slot, which is safe; but if either is permanently lost, so is the quorum. A third \
                member, however small, fixes that; a single member is no worse than two";
            Some(finding(FindingCode::TwoMembers, text).with_commands([add_member()]))
        }
        4 | 6 | 8 => {
            let text = format!(
                "etcd has {voters} voting members, which tolerate no more failures than {}",
                voters - 1
            );
            Some(finding(FindingCode::EvenVoters, text).with_commands([add_member()]))
        }
        _ => None,
    }
}

/// Reports whether an etcd member runs on this machine, and how that affects reboots.
fn diagnose_local_etcd_member(cluster: &EtcdCluster) -> Option<DoctorFinding> {
    if let Err(why) = cluster.has_local_member() {
        let text = format!("{why}; until that is known this machine does not reboot");
        return Some(
            finding(FindingCode::PlaceUnknown, text)
                .with_commands(["getent hosts HOST  # make the name resolve here, or have the \
                                 member advertise an IP address"]),
        );
    }
    let here: Vec<&EtcdMember> = cluster.voters().filter(|member| member.is_local()).collect();
    if let Some(fault) = cluster.too_many_local_voters_fault() {
        return Some(finding(FindingCode::MembersCrowded, fault.to_string()).with_commands([
            format!(
                "systemctl status etcd  # on {}: one machine, one member",
                here.first().map_or_else(String::new, |member| etcd_member_host(member))
            ),
        ]));
    }
    let member = here.first()?;
    let text = format!(
        "etcd member {} runs on this machine, so the machine reboots only while all voting members are \
            healthy, and releases its slot only when they are healthy again",
        member.display_name()
    );
    Some(finding(FindingCode::MemberHere, text))
}

fn etcd_healthy_finding(cluster: &EtcdCluster) -> DoctorFinding {
    let leader = match cluster.leader() {
        Some(member) => format!("{} leads", member.display_name()),
        None => "the leader is unknown".to_owned(),
    };
    let versions = cluster.members.iter().filter_map(|m| m.status.as_ref().ok());
    let versions = versions.map(|status| status.version.as_str());
    let version = versions.filter(|version| !version.is_empty()).min().unwrap_or("(unknown)");
    finding(
        FindingCode::EtcdWell,
        format!(
            "etcd {version}: {}, all healthy, {} needed; {leader}",
            counted(cluster.voters().count(), "voting member"),
            cluster.quorum_size()
        ),
    )
}

fn service_status_command(member: &EtcdMember) -> String {
    format!("systemctl status etcd  # on {}", etcd_member_host(member))
}

/// Names the machine on which `member` runs, for the `# on …` comment of a suggested command.
fn etcd_member_host(member: &EtcdMember) -> String {
    if member.is_local() {
        return "this machine".to_owned();
    }
    let url = member.peer_urls.first().or_else(|| member.client_urls.first());
    let host = url.map_or("", |url| url.split("://").last().unwrap_or_default());
    match (member.name.is_empty(), host) {
        (true, host) => host.to_owned(),
        (false, host) if host.is_empty() || host == member.name => member.name.clone(),
        (false, host) => format!("{} ({host})", member.name),
    }
}
