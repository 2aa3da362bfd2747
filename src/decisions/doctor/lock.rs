//! `doctor` findings about the lock: halts, and holders and nodes that have stopped reporting.

use std::collections::BTreeMap;

use lockkeeper_conditions::findings::FindingCode;
use lockkeeper_core::lock::semaphore::{GroupHalt, LockGroupView, LockSlotHolder};

use super::{
    facts::{DoctorLockStoreFacts, DoctorNodeFacts},
    finding::{DoctorFinding, finding},
};

pub(super) fn diagnose_lock_store(store: &DoctorLockStoreFacts) -> Vec<DoctorFinding> {
    if store.cluster.as_ref().map_or(true, |cluster| !cluster.has_quorum()) {
        // The lock cannot be read, and the etcd findings already give the reason.
        return Vec::new();
    }
    let mut findings = Vec::new();
    for (group, result) in &store.groups {
        match result {
            Err(why) => {
                findings.push(lock_unreadable_finding(&format!("the lock of group {group}"), why));
            }
            Ok(view) => findings.extend(diagnose_lock_group(store, group, view)),
        }
    }
    match &store.nodes {
        Err(why) => findings.push(lock_unreadable_finding("the node records", why)),
        Ok(nodes) => findings.extend(diagnose_unreporting_nodes(store, nodes)),
    }
    if findings.is_empty() {
        let groups: Vec<&str> = store.groups.keys().map(String::as_str).collect();
        let groups = if groups.is_empty() { "no group yet".to_owned() } else { groups.join(", ") };
        let text = format!("{groups}: no halt, and no holder is missing");
        findings.push(finding(FindingCode::LockWell, text));
    }
    findings
}

fn lock_unreadable_finding(subject: &str, why: &str) -> DoctorFinding {
    finding(FindingCode::LockUnreadable, format!("{subject} cannot be read: {why}"))
}

fn diagnose_lock_group(
    store: &DoctorLockStoreFacts,
    group: &str,
    view: &LockGroupView,
) -> Vec<DoctorFinding> {
    let target = rebootctl_group_options(store, group);
    let halts = view.slots.halts().map(|halt| group_halt_finding(group, halt, &target));
    let holders = view.slots.holders.iter();
    halts.chain(holders.filter_map(|holder| diagnose_slot_holder(store, group, holder))).collect()
}

/// Returns the finding for a halt. `target` holds the `rebootctl` options that select the store and
/// group.
fn group_halt_finding(group: &str, halt: &GroupHalt, target: &str) -> DoctorFinding {
    let text = halt
        .reason
        .after(format!("group {group} is halted by {}: ", halt.by))
        .and("; no machine gets a slot");
    let resume = format!("rebootctl resume{target}  # once that is fixed");
    // An administrator's halt is intentional, but a halt after a failed update needs attention.
    finding(FindingCode::Halted, text).trouble_if(halt.release.is_some()).with_commands([resume])
}

fn diagnose_slot_holder(
    store: &DoctorLockStoreFacts,
    group: &str,
    holder: &LockSlotHolder,
) -> Option<DoctorFinding> {
    let (id, name) = (&holder.node, &holder.name);
    let holds = format!("{name} ({id}) holds a slot of group {group}");
    if holder.is_manual() {
        let text = format!("{holds}, taken by hand: {}", holder.reason);
        let unlock = rebootctl_unlock_command(store, group, id, "when it is no longer needed");
        return Some(finding(FindingCode::HeldByHand, text).with_commands([unlock]));
    }
    let nodes = store.nodes.as_ref().ok()?;
    match nodes.get(id) {
        Some(node) if node.alive => diagnose_reporting_slot_holder(holder, node, &holds),
        node => Some(unreporting_holder_finding(store, group, holder, node, &holds)),
    }
}

/// Checks a lock holder whose agent is reporting.
fn diagnose_reporting_slot_holder(
    holder: &LockSlotHolder,
    node: &DoctorNodeFacts,
    holds: &str,
) -> Option<DoctorFinding> {
    let inspect = format!("rebootctl explain  # on {}", holder.name);
    if node.phase == "failed" {
        let text = format!("{holds}: its update failed, and it keeps the slot until it is fixed");
        return Some(finding(FindingCode::HolderFailed, text).with_commands([inspect]));
    }
    let text = format!("{holds} for longer than it expected to ({})", node.phase);
    holder.overdue.then(|| finding(FindingCode::HolderOverdue, text).with_commands([inspect]))
}

/// Returns the finding for a lock holder whose agent has stopped reporting. `node` is its last
/// published state, if any.
fn unreporting_holder_finding(
    store: &DoctorLockStoreFacts,
    group: &str,
    holder: &LockSlotHolder,
    node: Option<&DoctorNodeFacts>,
    holds: &str,
) -> DoctorFinding {
    let (id, name) = (&holder.node, &holder.name);
    let unlock = |when: &str| rebootctl_unlock_command(store, group, id, when);
    let nodes = store.nodes.as_ref();
    if let Some(new) = nodes.ok().and_then(|nodes| find_replacement_node(nodes, id, name)) {
        let text = format!(
            "{holds} under an id that no longer reports, and {name} now has the id {new}: the machine was \
                replaced or reinstalled while it held the slot (unless two machines have that name)"
        );
        return finding(FindingCode::HolderReplaced, text)
            .with_commands([unlock("the old id will not come back")]);
    }
    let gone = format!("only if {name} is permanently gone, or is up and back in service");
    if node.is_some_and(|node| node.phase == "rebooting") {
        let late = if holder.overdue { ", longer ago than it expected to need" } else { "" };
        let text = format!(
            "{holds} and has not reported since it began its reboot{late}; it releases the slot once it is up, \
                and keeps it if it never comes up"
        );
        return finding(FindingCode::HolderDown, text)
            .trouble_if(holder.overdue)
            .with_commands([unlock(&gone)]);
    }
    if node.is_some_and(|node| node.phase == "running") && !holder.overdue {
        let text = format!(
            "{holds} and is not reporting: its command ({}) may have rebooted it",
            holder.reason
        );
        return finding(FindingCode::HolderDown, text).with_commands([unlock(&gone)]);
    }
    let last = node.map_or("nothing", |node| &node.phase);
    let text = format!(
        "{holds}, but its agent is not reporting (last: {last}); no other machine takes the slot from it"
    );
    let inspect = format!("systemctl status lockkeeperd  # on {name}");
    finding(FindingCode::HolderGhost, text).with_commands([inspect, unlock(&gone)])
}

fn rebootctl_unlock_command(
    store: &DoctorLockStoreFacts,
    group: &str,
    id: &str,
    when: &str,
) -> String {
    format!("rebootctl unlock {id}{}  # {when}", rebootctl_group_options(store, group))
}

fn diagnose_unreporting_nodes(
    store: &DoctorLockStoreFacts,
    nodes: &BTreeMap<String, DoctorNodeFacts>,
) -> Vec<DoctorFinding> {
    let holds = |id: &str| {
        let views = store.groups.values().flatten();
        views.flat_map(|view| &view.slots.holders).any(|holder| holder.node == id)
    };
    let unreporting = nodes.iter().filter(|(id, node)| !node.alive && !holds(id));
    unreporting.map(|(id, node)| unreporting_node_finding(store, nodes, id, node)).collect()
}

fn unreporting_node_finding(
    store: &DoctorLockStoreFacts,
    nodes: &BTreeMap<String, DoctorNodeFacts>,
    id: &str,
    node: &DoctorNodeFacts,
) -> DoctorFinding {
    let name = &node.name;
    let del = |what: &str| format!("{} del {}/{what}/{id}", store.etcdctl.own(), store.prefix);
    let forget = |when: &str| [format!("{}  # {when}", del("nodes")), del("service")];
    if let Some(new) = find_replacement_node(nodes, id, name) {
        let text = format!(
            "{name} also has a record under {id}, which no longer reports: its id is {new} now; other \
                machines may wait for the old one"
        );
        return finding(FindingCode::NodeReplaced, text)
            .with_commands(forget("forgets the old id"));
    }
    let text = format!(
        "{name} ({id}) is not reporting (last: {}): its agent has stopped, or it went down without a slot",
        node.phase
    );
    finding(FindingCode::NodeSilent, text)
        .with_commands([format!("systemctl status lockkeeperd  # on {name}")])
        .with_commands(forget(&format!("only if {name} is permanently gone")))
}

/// Returns the id of another node that has the same host name and is reporting.
fn find_replacement_node<'a>(
    nodes: &'a BTreeMap<String, DoctorNodeFacts>,
    id: &str,
    name: &str,
) -> Option<&'a String> {
    let same = |(other, node): &(&String, &DoctorNodeFacts)| {
        *other != id && node.name == name && node.alive
    };
    nodes.iter().find(same).map(|(other, _)| other)
}

/// Returns the `rebootctl` options that select this store and `group`.
fn rebootctl_group_options(store: &DoctorLockStoreFacts, group: &str) -> String {
    format!("{} --group {group}", store.rebootctl_options)
}

#[cfg(test)]
mod tests {
    use lockkeeper_core::lock::semaphore::{GroupSemaphore, testing};
    use lockkeeper_fleet::quorum::{
        EtcdCluster, EtcdMember, EtcdMemberLocation, EtcdMemberStatus, RaftLeader,
    };

    use super::*;
    use crate::{
        Etcdctl,
        FindingSeverity::{self, Note, Trouble, Warning},
        testing::sample_halt,
    };

    fn sample_one_member_etcd_cluster() -> EtcdCluster {
        let status = EtcdMemberStatus {
            version: "3.5.16".to_owned(),
            leader: RaftLeader::Member(1),
            raft_index: Some(1),
            db_size: 1,
            db_in_use: 1,
            db_quota: None,
            errors: Vec::new(),
        };
        let member = EtcdMember {
            id: 1,
            name: "m".to_owned(),
            client_urls: Vec::new(),
            peer_urls: Vec::new(),
            learner: false,
            location: EtcdMemberLocation::Remote,
            status: Ok(status),
        };
        EtcdCluster { members: vec![member], ..EtcdCluster::default() }
    }

    fn sample_slot_holder() -> LockSlotHolder {
        LockSlotHolder {
            name: "web-1".to_owned(),
            expected_secs: 3600,
            ..testing::sample_lock_holder("a")
        }
    }

    /// Each of the `nodes` has its id, host name and phase, and whether it reports.
    fn sample_lock_store_facts(
        holder: Option<LockSlotHolder>,
        nodes: &[(&str, &str, &str, bool)],
    ) -> DoctorLockStoreFacts {
        let slots = GroupSemaphore { holders: Vec::from_iter(holder), ..GroupSemaphore::default() };
        let view = LockGroupView { slots, queue: Vec::new(), settling: false };
        let nodes = nodes.iter().map(|&(id, name, phase, alive)| {
            (id.to_owned(), DoctorNodeFacts { name: name.into(), phase: phase.into(), alive })
        });
        DoctorLockStoreFacts {
            etcdctl: Etcdctl {
                endpoints: vec!["http://192.0.2.1:2379".to_owned()],
                ..Etcdctl::default()
            },
            rebootctl_options: " --endpoint http://192.0.2.1:2379".to_owned(),
            prefix: "/lockkeeper/v1".to_owned(),
            cluster: Ok(sample_one_member_etcd_cluster()),
            groups: BTreeMap::from([("web".to_owned(), Ok(view))]),
            nodes: Ok(nodes.collect()),
        }
    }

    fn store_with_holder(nodes: &[(&str, &str, &str, bool)]) -> DoctorLockStoreFacts {
        sample_lock_store_facts(Some(sample_slot_holder()), nodes)
    }

    /// Asserts that `store` yields only this finding, and returns it.
    #[track_caller]
    fn assert_finding(
        store: &DoctorLockStoreFacts,
        code: &str,
        severity: FindingSeverity,
    ) -> DoctorFinding {
        let mut found = diagnose_lock_store(store);
        assert_eq!(found.len(), 1, "{found:?}");
        assert_eq!((found[0].code.as_str(), found[0].severity), (code, severity));
        found.remove(0)
    }

    #[test]
    fn reporting_holder_is_healthy_unless_its_update_failed() {
        let reporting = |phase| store_with_holder(&[("a", "web-1", phase, true)]);
        assert_finding(&reporting("applying"), "lock-well", FindingSeverity::Ok);
        assert_finding(&reporting("failed"), "holder-failed", Trouble);
    }

    #[test]
    fn unreporting_holder_is_trouble_unless_it_is_rebooting() {
        let unlock = "rebootctl unlock a --endpoint http://192.0.2.1:2379 --group web";
        for nodes in [vec![], vec![("a", "web-1", "applying", false)]] {
            let found = assert_finding(&store_with_holder(&nodes), "holder-ghost", Trouble);
            assert!(found.commands[1].starts_with(unlock), "{found:?}");
        }
        let store = store_with_holder(&[("a", "web-1", "rebooting", false)]);
        let found = assert_finding(&store, "holder-down", Warning);
        assert!(found.commands[0].starts_with(unlock), "{found:?}");
    }

    #[test]
    fn overdue_holder_is_a_warning_while_reporting_and_trouble_when_down() {
        let late = |phase, alive| {
            let holder = LockSlotHolder { overdue: true, ..sample_slot_holder() };
            sample_lock_store_facts(Some(holder), &[("a", "web-1", phase, alive)])
        };
        assert_finding(&late("applying", true), "holder-overdue", Warning);
        assert_finding(&late("rebooting", false), "holder-down", Trouble);
    }

    #[test]
    fn replaced_holder_is_reported_with_both_ids() {
        let nodes = [("a", "web-1", "rebooting", false), ("b", "web-1", "steady", true)];
        let found = assert_finding(&store_with_holder(&nodes), "holder-replaced", Trouble);
        assert!(found.text.contains("web-1 (a)") && found.text.contains("the id b"), "{found:?}");
        assert!(found.commands[0].starts_with("rebootctl unlock a "), "{found:?}");
        let without_record = store_with_holder(&nodes[1..]);
        assert_finding(&without_record, "holder-replaced", Trouble);
    }

    #[test]
    fn two_reporting_nodes_with_the_same_name_are_not_a_replacement() {
        let nodes = [("a", "web-1", "applying", true), ("b", "web-1", "steady", true)];
        assert_finding(&store_with_holder(&nodes), "lock-well", FindingSeverity::Ok);
    }

    #[test]
    fn manual_lock_needs_no_reporting_agent() {
        let manual = LockSlotHolder { nonce: String::new(), ..sample_slot_holder() };
        assert_finding(&sample_lock_store_facts(Some(manual), &[]), "held-by-hand", Note);
    }

    #[test]
    fn unreporting_node_is_distinguished_from_the_old_id_of_a_replaced_node() {
        let nodes = [("a", "web-1", "steady", false), ("b", "web-1", "steady", true)];
        assert_finding(&sample_lock_store_facts(None, &nodes[..1]), "node-silent", Warning);
        let found = assert_finding(&sample_lock_store_facts(None, &nodes), "node-replaced", Note);
        let forget = "etcdctl --endpoints=http://192.0.2.1:2379 del /lockkeeper/v1/nodes/a";
        assert!(found.commands[0].starts_with(forget), "{found:?}");
    }

    #[test]
    fn halt_is_trouble_after_a_failed_update_and_a_warning_if_deliberate() {
        for (release, severity) in [(Some("p"), Trouble), (None, Warning)] {
            let mut store = sample_lock_store_facts(None, &[]);
            let view = store.groups.get_mut("web").unwrap().as_mut().unwrap();
            view.slots.halt = Some(sample_halt(release));
            let found = assert_finding(&store, "halted", severity);
            assert!(found.commands[0].starts_with("rebootctl resume --endpoint"), "{found:?}");
        }
    }

    #[test]
    fn on_a_node_rebootctl_needs_no_endpoint() {
        let mut store = store_with_holder(&[]);
        store.rebootctl_options = String::new();
        let found = assert_finding(&store, "holder-ghost", Trouble);
        assert!(found.commands[1].starts_with("rebootctl unlock a --group web  # "));
    }

    #[test]
    fn unreadable_lock_data_is_trouble_unless_etcd_is_unreachable() {
        let mut store = sample_lock_store_facts(None, &[]);
        let newer = "written by a newer lockkeeper (schema 2, known here 1): update this one";
        store.groups.insert("web".to_owned(), Err(newer.to_owned()));
        assert!(assert_finding(&store, "lock-unreadable", Trouble).text.contains(newer));
        store.nodes = Err("permission denied".to_owned());
        assert_eq!(diagnose_lock_store(&store).len(), 2);
        store.cluster = Err("connection refused".to_owned());
        assert_eq!(diagnose_lock_store(&store), []);
    }
}
