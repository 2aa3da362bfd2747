//! Finds out which restart would end a stale process.

use std::{collections::BTreeMap, fs, path::Path, time::Duration};

use lockkeeper_core::reboot::stale::{
    ProcessRole, ServiceRestartFacts, StaleProcess, hosts_other_workloads, starts_jobs,
};
use lockkeeper_host::{cgroup, clock, node::user_name_of_uid, processes::parse_process_start};
use lockkeeper_systemd::{Systemd, SystemdError};

/// The kernel gives the start of a process in clock ticks.
const START_TIME_ERROR: Duration = Duration::from_millis(20);

/// Returns the role of a process in the system `unit`, as far as its cgroup shows it.
pub(crate) fn role_by_cgroup(proc_dir: &Path, unit: Option<&str>) -> ProcessRole {
    let uid = unit.and_then(|unit| unit.strip_prefix("user@")?.strip_suffix(".service"));
    let (Some(uid), Some(own)) = (uid, cgroup::user_unit_of_process(proc_dir)) else {
        return ProcessRole::Member;
    };
    let is_valid = own.chars().all(|c| c.is_ascii_alphanumeric() || r":-_.\@".contains(c));
    if own == "init.scope" || own.starts_with("tmux-spawn-") {
        // The manager itself and a pane of tmux belong to a login.
        ProcessRole::Member
    } else if is_valid && own.ends_with(".service") {
        let user = uid.parse().ok().and_then(user_name_of_uid).unwrap_or_else(|| uid.to_owned());
        ProcessRole::UserService { user, service: own }
    } else {
        ProcessRole::Program
    }
}

/// Marks the processes that would outlive a restart of their service, and names the users whom only logind knows.
pub(crate) async fn complete_roles(
    systemd: &Systemd,
    stale: &mut [StaleProcess],
    facts: &BTreeMap<String, ServiceRestartFacts>,
) -> Result<(), SystemdError> {
    let has_users = stale.iter().any(|one| matches!(one.role, ProcessRole::UserService { .. }));
    let users = if has_users { systemd.lingering_users().await? } else { Vec::new() };
    for StaleProcess { pid, unit, role, .. } in stale {
        let Some(unit) = unit else { continue };
        if let ProcessRole::UserService { user, .. } = role {
            if let Some(known) = users.iter().find(|one| one.service_manager_unit_name() == *unit) {
                user.clone_from(&known.name);
            }
        } else if facts.get(unit).is_some_and(|facts| outlives_restart(*pid, unit, facts)) {
            *role = ProcessRole::Program;
        }
    }
    Ok(())
}

/// A service that spares its children may still stop them itself, as Supervisor does. A process that is older than
/// the service's start shows that it does not.
fn outlives_restart(pid: u32, unit: &str, facts: &ServiceRestartFacts) -> bool {
    let start = || parse_process_start(&fs::read_to_string(format!("/proc/{pid}/stat")).ok()?);
    let is_older = || {
        let monotonic = Duration::from_micros(facts.started_micros);
        let service = facts.started_at.map(|wall| clock::time_since_boot_at(monotonic, wall));
        start().zip(service).is_some_and(|(own, service)| own + START_TIME_ERROR < service)
    };
    facts.spares_children
        && facts.main_pid != pid
        && !hosts_other_workloads(unit)
        && ((starts_jobs(unit) && facts.main_pid != 0) || is_older())
}
