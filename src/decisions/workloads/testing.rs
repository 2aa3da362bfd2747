//! Fixtures that the unit tests of this crate share.

use jiff::Timestamp;

use crate::{
    boot::BootDependencyGraph,
    record::{Container, SystemdUnit, Units, WorkloadRecord},
    restore_policy::{RestoreMode, RestorePolicy},
    stop_reason::{WorkloadEvent, WorkloadEventKind},
    workload_state::ContainerMap,
};
pub use crate::{
    container::testing::running_container,
    unit::testing::{running_service, to_strings},
};

pub fn timestamp_at_second(second: i64) -> Option<Timestamp> {
    Timestamp::from_second(second).ok()
}

pub fn unit_wanted_by(name: &str, by: &[&str]) -> SystemdUnit {
    SystemdUnit { wanted_by: to_strings(by), ..running_service(name) }
}

pub fn hand_started_unit(name: &str) -> SystemdUnit {
    unit_wanted_by(name, &[])
}

pub fn unit_in_state(name: &str, active: &str, sub: &str) -> SystemdUnit {
    SystemdUnit { active: active.to_owned(), sub: sub.to_owned(), ..running_service(name) }
}

pub fn policy_with_mode(restore: RestoreMode) -> RestorePolicy {
    RestorePolicy { restore: Some(restore), ..RestorePolicy::default() }
}

pub fn units_by_name(units: &[SystemdUnit]) -> Units {
    units.iter().map(|unit| (unit.name.clone(), unit.clone())).collect()
}

pub fn containers_by_name(containers: &[Container]) -> ContainerMap {
    containers
        .iter()
        .map(|container| ((container.engine, container.name.clone()), container.clone()))
        .collect()
}

pub fn record_of(units: &[SystemdUnit], containers: &[Container]) -> WorkloadRecord {
    record_taken_at(0, units, containers)
}

pub fn record_taken_at(
    second: i64,
    units: &[SystemdUnit],
    containers: &[Container],
) -> WorkloadRecord {
    let taken = timestamp_at_second(second).unwrap();
    WorkloadRecord::new("boot".to_owned(), taken, &units_by_name(units), containers)
}

/// Returns the graph of a machine that boots into `multi-user.target`.
pub fn boot_graph_of(units: &[SystemdUnit]) -> BootDependencyGraph {
    let (units, default_target) = (units_by_name(units), "multi-user.target".to_owned());
    BootDependencyGraph { units, default_target, ..BootDependencyGraph::default() }
}

/// Returns the events of `web.service`, from the second and the kind of each.
pub fn web_service_events(events: &[(i64, WorkloadEventKind)]) -> Vec<WorkloadEvent> {
    let event = |&(second, kind): &(i64, _)| WorkloadEvent {
        name: "web.service".to_owned(),
        at: timestamp_at_second(second).unwrap(),
        kind,
    };
    events.iter().map(event).collect()
}

/// Each row has the id, the parent, the group, the second of the start, `fork`, `ttyGROUP` or `-`, the user, the
/// unit, the executable, and the command line if that differs. PID 1 is added in front.
pub(crate) fn processes_from_table(table: &str) -> Vec<crate::process::Process> {
    let rows =
        std::iter::once("1 0 1 0 - root init.scope /usr/lib/systemd/systemd").chain(table.lines());
    let parse = |row: &str| {
        let words: Vec<String> = row.split_whitespace().map(str::to_owned).collect();
        let number = |at: usize| words[at].parse::<u32>().unwrap();
        crate::process::Process {
            pid: number(0),
            parent: number(1),
            group: number(2),
            started: timestamp_at_second(number(3).into()).unwrap(),
            is_fork: words[4] == "fork",
            foreground: words[4].strip_prefix("tty").map(|group| group.parse().unwrap()),
            is_root: words[5] == "root",
            user: words[5].clone(),
            unit: Some(words[6].clone()),
            cgroup: words[6].clone(),
            name: words[7].rsplit('/').next().unwrap().to_owned(),
            executable: words[7].clone(),
            command: words[8.min(words.len() - 1)..].to_vec(),
            directory: "/".to_owned(),
        }
    };
    rows.map(parse).collect()
}
