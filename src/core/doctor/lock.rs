//! `doctor` findings about the lock: halts, and holders and nodes that have stopped reporting.

use std::collections::BTreeMap;

use super::{
    facts::{NodeFacts, StoreFacts},
    finding::{DoctorFinding, Severity, healthy, note, trouble, warning},
};
use crate::lock::semaphore::{GroupView, Halt, Holder};

pub(super) fn diagnose(store: &StoreFacts) -> Vec<DoctorFinding> {
    if store.cluster.as_ref().map_or(true, |cluster| !cluster.has_quorum()) {
        // The lock cannot be read, and the etcd findings already give the reason.
        return Vec::new();
    }
    let mut findings = Vec::new();
    for (group, result) in &store.groups {
        match result {
            Err(why) => {
                findings.push(unreadable_finding(&format!("the lock of group {group}"), why));
            }
            Ok(view) => findings.extend(check_group(store, group, view)),
        }
    }
    match &store.nodes {
        Err(why) => findings.push(unreadable_finding("the node records", why)),
        Ok(nodes) => findings.extend(check_unreporting_nodes(store, nodes)),
    }
    if findings.is_empty() {
        let groups: Vec<&str> = store.groups.keys().map(String::as_str).collect();
        let groups = if groups.is_empty() { "no group yet".to_owned() } else { groups.join(", ") };
        let text = format!("{groups}: no halt, and no holder is missing");
        findings.push(healthy("lock-well", text));
    }
    findings
}

/// Returns the finding for a machine that rebooted without holding a lock slot.
pub(super) fn down_without_slot_finding(text: &str) -> DoctorFinding {
    let better = "rebootctl reboot --now  # next time, instead of `reboot`".to_owned();
    warning("down-without-slot", text).with_commands([better])
}

fn unreadable_finding(subject: &str, why: &str) -> DoctorFinding {
    trouble("lock-unreadable", format!("{subject} cannot be read: {why}"))
}

fn check_group(store: &StoreFacts, group: &str, view: &GroupView) -> Vec<DoctorFinding> {
    let mut findings = Vec::new();
    findings.extend(
        view.slots.halts().map(|halt| halt_finding(group, halt, &group_options(store, group))),
    );
    let holders = view.slots.holders.iter();
    findings.extend(holders.filter_map(|holder| check_holder(store, group, holder)));
    findings
}

/// Returns the finding for a halt. `target` holds the `rebootctl` options that select the store and
/// group.
pub(super) fn halt_finding(group: &str, halt: &Halt, target: &str) -> DoctorFinding {
    // An administrator's halt is intentional, but a halt after a failed update needs attention.
    let severity = if halt.release.is_some() { Severity::Trouble } else { Severity::Warning };
    let text =
        format!("group {group} is halted by {}: {}; no machine gets a slot", halt.by, halt.reason);
    let resume = format!("rebootctl resume{target}  # once that is fixed");
    DoctorFinding::new(severity, "halted", text).with_commands([resume])
}

fn check_holder(store: &StoreFacts, group: &str, holder: &Holder) -> Option<DoctorFinding> {
    let (id, name) = (&holder.node, &holder.name);
    let holds = format!("{name} ({id}) holds a slot of group {group}");
    if holder.is_manual() {
        let text = format!("{holds}, taken by hand: {}", holder.reason);
        let unlock = unlock_command(store, group, id, "when it is no longer needed");
        return Some(note("held-by-hand", text).with_commands([unlock]));
    }
    let nodes = store.nodes.as_ref().ok()?;
    match nodes.get(id) {
        Some(node) if node.alive => check_reporting_holder(holder, node, &holds),
        node => Some(unreporting_holder_finding(store, group, holder, node, &holds)),
    }
}

/// Checks a lock holder whose agent is reporting.
fn check_reporting_holder(holder: &Holder, node: &NodeFacts, holds: &str) -> Option<DoctorFinding> {
    let inspect = format!("rebootctl explain  # on {}", holder.name);
    if node.phase == "failed" {
        let text = format!("{holds}: its update failed, and it keeps the slot until it is fixed");
        return Some(trouble("holder-failed", text).with_commands([inspect]));
    }
    let text = format!("{holds} for longer than it expected to ({})", node.phase);
    holder.overdue.then(|| warning("holder-overdue", text).with_commands([inspect]))
}

/// Returns the finding for a lock holder whose agent has stopped reporting. `node` is its last
/// published state, if any.
fn unreporting_holder_finding(
    store: &StoreFacts,
    group: &str,
    holder: &Holder,
    node: Option<&NodeFacts>,
    holds: &str,
) -> DoctorFinding {
    let (id, name) = (&holder.node, &holder.name);
    let unlock = |when: &str| unlock_command(store, group, id, when);
    let nodes = store.nodes.as_ref();
    if let Some(new) = nodes.ok().and_then(|nodes| find_replacement_node(nodes, id, name)) {
        let text = format!(
            "{holds} under an id that no longer reports, and {name} now has the id {new}: the machine was \
                replaced or reinstalled while it held the slot (unless two machines have that name)"
        );
        return trouble("holder-replaced", text)
            .with_commands([unlock("the old id will not come back")]);
    }
    let gone = format!("only if {name} is permanently gone, or is up and back in service");
    if node.is_some_and(|node| node.phase == "rebooting") {
        let severity = if holder.overdue { Severity::Trouble } else { Severity::Warning };
        let late = if holder.overdue { ", longer ago than it expected to need" } else { "" };
        let text = format!(
            "{holds} and has not reported since it began its reboot{late}; it releases the slot once it is up, \
                and keeps it if it never comes up"
        );
        return DoctorFinding::new(severity, "holder-down", text).with_commands([unlock(&gone)]);
    }
    if node.is_some_and(|node| node.phase == "running") && !holder.overdue {
        let text = format!(
            "{holds} and is not reporting: its command ({}) may have rebooted it",
            holder.reason
        );
        return warning("holder-down", text).with_commands([unlock(&gone)]);
    }
    let last = node.map_or("nothing", |node| &node.phase);
    let text = format!(
        "{holds}, but its agent is not reporting (last: {last}); no other machine takes the slot from it"
    );
    let inspect = format!("systemctl status lockkeeperd  # on {name}");
    trouble("holder-ghost", text).with_commands([inspect, unlock(&gone)])
}

fn unlock_command(store: &StoreFacts, group: &str, id: &str, when: &str) -> String {
    format!("rebootctl unlock {id}{}  # {when}", group_options(store, group))
}

fn check_unreporting_nodes(
    store: &StoreFacts,
    nodes: &BTreeMap<String, NodeFacts>,
) -> Vec<DoctorFinding> {
    let holds = |id: &str| {
        let views = store.groups.values().flatten();
        views.flat_map(|view| &view.slots.holders).any(|holder| holder.node == id)
    };
    let unreporting = nodes.iter().filter(|(id, node)| !node.alive && !holds(id));
    unreporting.map(|(id, node)| unreporting_node_finding(store, nodes, id, node)).collect()
}

fn unreporting_node_finding(
    store: &StoreFacts,
    nodes: &BTreeMap<String, NodeFacts>,
    id: &str,
    node: &NodeFacts,
) -> DoctorFinding {
    let name = &node.name;
    let del = |what: &str| format!("{} del {}/{what}/{id}", store.etcdctl, store.prefix);
    let forget = |when: &str| [format!("{}  # {when}", del("nodes")), del("service")];
    if let Some(new) = find_replacement_node(nodes, id, name) {
        let text = format!(
            "{name} also has a record under {id}, which no longer reports: its id is {new} now; the old record \
                only clutters `rebootctl nodes`"
        );
        return note("node-replaced", text).with_commands(forget("forgets the old id"));
    }
    let text = format!(
        "{name} ({id}) is not reporting (last: {}): its agent has stopped, or it went down without a slot",
        node.phase
    );
    warning("node-silent", text)
        .with_commands([format!("systemctl status lockkeeperd  # on {name}")])
        .with_commands(forget(&format!("only if {name} is permanently gone")))
}

/// Returns the id of another node that has the same host name and is reporting.
fn find_replacement_node<'a>(
    nodes: &'a BTreeMap<String, NodeFacts>,
    id: &str,
    name: &str,
) -> Option<&'a String> {
    let same =
        |(other, node): &(&String, &NodeFacts)| *other != id && node.name == name && node.alive;
    nodes.iter().find(same).map(|(other, _)| other)
}

/// Returns the `rebootctl` options that select this store and `group`.
fn group_options(store: &StoreFacts, group: &str) -> String {
    format!("{} --group {group}", store.rebootctl_options)
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;

    use super::*;
    use crate::lock::{
        quorum::{EtcdCluster, EtcdMember, MemberLocation, MemberStatus, RaftLeader},
        semaphore::{GroupSemaphore, testing},
    };

    fn one_member() -> EtcdCluster {
        let status = MemberStatus {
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
            location: MemberLocation::Remote,
            status: Ok(status),
        };
        EtcdCluster { members: vec![member], ..EtcdCluster::default() }
    }

    fn holder(node: &str, name: &str, nonce: &str) -> Holder {
        Holder {
            name: name.to_owned(),
            nonce: nonce.to_owned(),
            expected_secs: 3600,
            ..testing::holder(node)
        }
    }

    fn node(name: &str, phase: &str, alive: bool) -> NodeFacts {
        NodeFacts { name: name.to_owned(), phase: phase.to_owned(), alive }
    }

    fn store(holders: Vec<Holder>, nodes: &[(&str, NodeFacts)]) -> StoreFacts {
        let slots = GroupSemaphore { holders, ..GroupSemaphore::default() };
        let view = GroupView { slots, queue: Vec::new(), settling: false };
        StoreFacts {
            etcdctl: "etcdctl --endpoints=http://192.0.2.1:2379".to_owned(),
            rebootctl_options: " --endpoint http://192.0.2.1:2379".to_owned(),
            prefix: "/lockkeeper/v1".to_owned(),
            cluster: Ok(one_member()),
            groups: BTreeMap::from([("web".to_owned(), Ok(view))]),
            nodes: Ok(nodes.iter().map(|(id, node)| ((*id).to_owned(), node.clone())).collect()),
        }
    }

    fn single_finding(store: &StoreFacts) -> DoctorFinding {
        let mut found = diagnose(store);
        assert_eq!(found.len(), 1, "{found:?}");
        found.remove(0)
    }

    #[test]
    fn reporting_holder_is_healthy_unless_its_update_failed() {
        let reporting = [("a", node("web-1", "applying", true))];
        assert_eq!(
            single_finding(&store(vec![holder("a", "web-1", "n")], &reporting)).code,
            "lock-well"
        );
        let failed = [("a", node("web-1", "failed", true))];
        let found = single_finding(&store(vec![holder("a", "web-1", "n")], &failed));
        assert_eq!((found.code.as_str(), found.severity), ("holder-failed", Severity::Trouble));
    }

    #[test]
    fn unreporting_holder_is_trouble_unless_it_is_rebooting() {
        let held = || vec![holder("a", "web-1", "n")];
        let unlock = "rebootctl unlock a --endpoint http://192.0.2.1:2379 --group web";
        for nodes in [vec![], vec![("a", node("web-1", "applying", false))]] {
            let found = single_finding(&store(held(), &nodes));
            assert_eq!((found.code.as_str(), found.severity), ("holder-ghost", Severity::Trouble));
            assert!(found.commands[1].starts_with(unlock), "{found:?}");
        }
        let found = single_finding(&store(held(), &[("a", node("web-1", "rebooting", false))]));
        assert_eq!((found.code.as_str(), found.severity), ("holder-down", Severity::Warning));
        assert!(found.commands[0].starts_with(unlock), "{found:?}");
    }

    #[test]
    fn overdue_holder_is_a_warning_while_reporting_and_trouble_when_down() {
        let late = || vec![Holder { overdue: true, ..holder("a", "web-1", "n") }];
        let found = single_finding(&store(late(), &[("a", node("web-1", "applying", true))]));
        assert_eq!((found.code.as_str(), found.severity), ("holder-overdue", Severity::Warning));
        let found = single_finding(&store(late(), &[("a", node("web-1", "rebooting", false))]));
        assert_eq!((found.code.as_str(), found.severity), ("holder-down", Severity::Trouble));
    }

    #[test]
    fn replaced_holder_is_reported_with_both_ids() {
        let nodes =
            [("a", node("web-1", "rebooting", false)), ("b", node("web-1", "steady", true))];
        let found = single_finding(&store(vec![holder("a", "web-1", "n")], &nodes));
        assert_eq!((found.code.as_str(), found.severity), ("holder-replaced", Severity::Trouble));
        assert!(found.text.contains("web-1 (a)") && found.text.contains("the id b"), "{found:?}");
        assert!(found.commands[0].starts_with("rebootctl unlock a "), "{found:?}");
        let without_record = single_finding(&store(vec![holder("a", "web-1", "n")], &nodes[1..]));
        assert_eq!(without_record.code, "holder-replaced");
    }

    #[test]
    fn two_reporting_nodes_with_the_same_name_are_not_a_replacement() {
        let nodes = [("a", node("web", "applying", true)), ("b", node("web", "steady", true))];
        assert_eq!(single_finding(&store(vec![holder("a", "web", "n")], &nodes)).code, "lock-well");
    }

    #[test]
    fn manual_lock_needs_no_reporting_agent() {
        let found = single_finding(&store(vec![holder("a", "web-1", "")], &[]));
        assert_eq!((found.code.as_str(), found.severity), ("held-by-hand", Severity::Note));
    }

    #[test]
    fn unreporting_node_is_distinguished_from_the_old_id_of_a_replaced_node() {
        let found = single_finding(&store(vec![], &[("a", node("web-1", "steady", false))]));
        assert_eq!((found.code.as_str(), found.severity), ("node-silent", Severity::Warning));
        let nodes = [("a", node("web-1", "steady", false)), ("b", node("web-1", "steady", true))];
        let found = single_finding(&store(vec![], &nodes));
        assert_eq!((found.code.as_str(), found.severity), ("node-replaced", Severity::Note));
        let forget = "etcdctl --endpoints=http://192.0.2.1:2379 del /lockkeeper/v1/nodes/a";
        assert!(found.commands[0].starts_with(forget), "{found:?}");
    }

    #[test]
    fn halt_is_trouble_after_a_failed_update_and_a_warning_if_deliberate() {
        let halted = |release: Option<&str>| {
            let mut store = store(vec![], &[]);
            let halt = Halt {
                reason: "web.service failed".to_owned(),
                by: "web-1".to_owned(),
                since: Timestamp::UNIX_EPOCH,
                release: release.map(str::to_owned),
                expires: None,
            };
            let view = store.groups.get_mut("web").unwrap().as_mut().unwrap();
            view.slots.halt = Some(halt);
            single_finding(&store)
        };
        assert_eq!(halted(Some("p")).severity, Severity::Trouble);
        let deliberate = halted(None);
        assert_eq!((deliberate.code.as_str(), deliberate.severity), ("halted", Severity::Warning));
        assert!(
            deliberate.commands[0].starts_with("rebootctl resume --endpoint"),
            "{deliberate:?}"
        );
    }

    #[test]
    fn on_a_node_rebootctl_needs_no_endpoint() {
        let mut store = store(vec![holder("a", "web-1", "n")], &[]);
        store.rebootctl_options = String::new();
        assert!(
            single_finding(&store).commands[1].starts_with("rebootctl unlock a --group web  # ")
        );
    }

    #[test]
    fn unreadable_lock_data_is_trouble_unless_etcd_is_unreachable() {
        let mut store = store(vec![], &[]);
        let newer = "written by a newer lockkeeper (schema 2, known here 1): update this one";
        store.groups.insert("web".to_owned(), Err(newer.to_owned()));
        let found = single_finding(&store);
        assert_eq!((found.code.as_str(), found.severity), ("lock-unreadable", Severity::Trouble));
        assert!(found.text.contains(newer));
        store.nodes = Err("permission denied".to_owned());
        assert_eq!(diagnose(&store).len(), 2);
        store.cluster = Err("connection refused".to_owned());
        assert_eq!(diagnose(&store), []);
    }
}
