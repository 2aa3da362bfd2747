//! Decides what to do about stale services, whose processes still use files that an update has
//! replaced: restart them, reboot, or leave them alone. The `stale` crate finds the processes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub use self::{
    action::StaleUnitAction,
    special_units::{hosts_other_workloads, starts_jobs},
};
use crate::{
    cycle::verdict::{Verdict, VerdictCode},
    glob::matches_any_glob,
    reboot::reason::RebootReason,
};

mod action;
mod special_units;

/// The unit of PID 1, the systemd system manager.
pub const SYSTEMD_MANAGER_UNIT: &str = "init.scope";
pub const AGENT_SYSTEMD_UNIT: &str = "lockkeeperd.service";

/// A process that still uses a deleted or replaced file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StaleProcess {
    pub pid: u32,
    /// The process name, as the kernel reports it.
    pub name: String,
    /// The system unit that the process belongs to, if any.
    pub unit: Option<String>,
    pub role: ProcessRole,
    /// The replaced files that the process uses: its program, libraries or script. Never empty.
    pub files: Vec<String>,
}

/// How a process belongs to its system unit, which decides what ends it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProcessRole {
    /// It ends with the unit.
    Member,
    /// It is in a service of the user whose service manager the unit is.
    UserService { user: String, service: String },
    /// No restart of a service would start it again, as with a job of cron.
    Program,
}

impl StaleProcess {
    /// Returns the unit that is restarted for the process. A user's is named `alice/web.service`.
    #[must_use]
    pub fn unit_to_restart(&self) -> Option<String> {
        match &self.role {
            ProcessRole::Member => self.unit.clone(),
            ProcessRole::UserService { user, service } => Some(name_user_service(user, service)),
            ProcessRole::Program => None,
        }
    }
}

#[must_use]
pub fn name_user_service(user: &str, service: &str) -> String {
    format!("{user}/{service}")
}

/// Returns the user and the service in a name from [`name_user_service`].
#[must_use]
pub fn split_user_service(name: &str) -> Option<(&str, &str)> {
    name.split_once('/')
}

/// The result of scanning all processes for replaced files.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StaleProcessScan {
    /// The processes that use replaced files, ordered by PID.
    pub stale: Vec<StaleProcess>,
    /// The number of processes inspected.
    pub inspected: usize,
    /// The number of processes skipped because they have a different root directory, as in
    /// containers.
    pub in_other_root: usize,
    /// The number of processes that could not be inspected for lack of permission.
    pub inaccessible: usize,
}

/// The systemd properties of a service that determine whether it can be restarted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServiceRestartFacts {
    /// The unit's load state, such as `loaded`, `not-found` or `masked`.
    pub load_state: String,
    /// The service's `Type=`, such as `simple` or `oneshot`.
    pub service_type: String,
    pub obstacle: Option<ServiceRestartObstacle>,
    /// Whether the unit file on disk has changed since systemd loaded it.
    pub outdated: bool,
    /// Whether a stop leaves all processes but the main one running (`KillMode=process`).
    pub spares_children: bool,
    /// 0 if the service has no main process.
    pub main_pid: u32,
    /// When its last start began, by `CLOCK_MONOTONIC` and by the wall clock.
    pub started_micros: u64,
    pub started_at: Option<jiff::Timestamp>,
}

/// Why a service cannot be restarted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServiceRestartObstacle {
    /// The unit is transient: it was created at run time, and has no unit file.
    Transient,
    /// The service handles a single socket connection, which a restart would drop.
    PerConnection,
    /// A timer starts the service, so a restart would interrupt its work and begin it again.
    TimerJob,
    /// The unit sets `RefuseManualStart=` or `RefuseManualStop=`.
    RefusesManualRestart,
}

/// How lockkeeper handles services that use replaced files (`services.restart`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum StaleRestartMode {
    /// Restart stale services at the end of an update, or reboot for those that cannot be
    /// restarted. This is the default.
    Auto,
    /// Only report stale services.
    List,
    /// Do not scan for stale services.
    Off,
}

impl StaleRestartMode {
    pub const ALL: [Self; 3] = [Self::Auto, Self::List, Self::Off];

    /// Returns the value as it is written in configuration files.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Auto => "auto",
            Self::List => "list",
            Self::Off => "off",
        }
    }
}

/// The administrator's settings for stale services. The lists hold unit names, in which `*` is a
/// wildcard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StaleRestartRules {
    pub mode: StaleRestartMode,
    /// Units that are never restarted, and never cause a reboot (`services.never`).
    pub never: Vec<String>,
    /// Units that cause a reboot instead of being restarted (`services.by_reboot`).
    pub by_reboot: Vec<String>,
    /// Units in `workloads.ignore`. They are neither restored nor verified, so they are not
    /// restarted either.
    pub ignore: Vec<String>,
    /// The users whose services are restarted too (`workloads.users`).
    pub users: Vec<String>,
}

/// A unit whose processes use replaced files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StaleUnit {
    /// The unit's name, such as `web.service` or `alice/web.service`, or else the name of the process.
    pub name: String,
    /// The PIDs of the unit's stale processes.
    pub processes: Vec<u32>,
    /// A sample of the replaced files that the unit uses.
    pub files: Vec<String>,
    #[serde(rename = "fate")]
    pub action: StaleUnitAction,
    /// The reason for the action, as a sentence fragment. Empty for an ordinary restart.
    pub why: String,
}

/// All units that use replaced files, and the action chosen for each.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StaleUnitsReport {
    /// The stale units, sorted by name.
    pub units: Vec<StaleUnit>,
    /// The number of processes skipped because they have a different root directory, as in
    /// containers.
    pub elsewhere: usize,
    /// The number of processes that could not be inspected for lack of permission.
    pub hidden: usize,
    /// The units that were restarted or re-executed after the last update.
    #[serde(default)]
    pub restarted: Vec<String>,
    /// The verdict that says which kind of reboot is planned, if fast reboots are enabled.
    #[serde(default)]
    #[serde(rename = "way")]
    pub reboot_kind: Option<Verdict>,
}

impl StaleUnitsReport {
    /// Returns the names of the system units for which `action` was chosen.
    pub fn units_with_action(&self, action: StaleUnitAction) -> impl Iterator<Item = &str> {
        let units = self.units.iter().filter(move |unit| unit.action == action);
        units.map(|unit| unit.name.as_str()).filter(|name| split_user_service(name).is_none())
    }

    /// Returns the users' services that are to be restarted, by user.
    #[must_use]
    pub fn user_services_to_restart(&self) -> BTreeMap<String, Vec<String>> {
        let mut by_user = BTreeMap::<_, Vec<_>>::new();
        let due = self.units.iter().filter(|unit| unit.action == StaleUnitAction::Restart);
        for (user, service) in due.filter_map(|unit| split_user_service(&unit.name)) {
            by_user.entry(user.to_owned()).or_default().push(service.to_owned());
        }
        by_user
    }

    /// Leaves the units in `reasons` running, if they were to be restarted.
    pub fn skip_restarts(&mut self, mut reasons: BTreeMap<String, String>) {
        for unit in self.units.iter_mut().filter(|unit| unit.action == StaleUnitAction::Restart) {
            if let Some(why) = reasons.remove(&unit.name) {
                (unit.action, unit.why) = (StaleUnitAction::Leave, why);
            }
        }
    }

    /// Leaves the units in `failures` running, because they would not start again. `failures` has
    /// the output of each failing configuration test, by unit.
    pub fn skip_restart_of_misconfigured(&mut self, failures: &BTreeMap<String, String>) {
        for unit in &mut self.units {
            if let Some(output) = failures.get(&unit.name) {
                unit.action = StaleUnitAction::Leave;
                unit.why = format!("its configuration test fails: {output}");
            }
        }
    }

    /// Returns one reboot reason for each unit that needs a reboot. The sentences must be stable,
    /// because unchanged reasons are how the agent detects that a reboot did not help.
    #[must_use]
    pub fn reboot_reasons(&self) -> Vec<String> {
        let sentence = |name: &str| RebootReason::Service(name).to_string();
        self.units_with_action(StaleUnitAction::Reboot).map(sentence).collect()
    }
}

impl StaleUnitsReport {
    /// Returns the verdicts that list which stale units will be restarted, need a reboot, are left
    /// alone, or were already restarted.
    #[must_use]
    pub fn verdicts(&self) -> Vec<Verdict> {
        let join = |names: Vec<String>| (!names.is_empty()).then(|| names.join(", "));
        let units_with = |action| self.units.iter().filter(move |unit| unit.action == action);
        let names = |action| units_with(action).map(|unit| unit.name.clone());
        let names_with_reasons = |action| {
            units_with(action).map(|unit| format!("{} ({})", unit.name, unit.why)).collect()
        };
        let due = join(
            names(StaleUnitAction::Restart).chain(names(StaleUnitAction::Reexecute)).collect(),
        )
        .map(|names| {
            let text = "these services still use replaced files, and will be restarted with the \
                        next update";
            Verdict::new(VerdictCode::StaleRestart, format!("{text}: {names}"))
        });
        let reboot = join(names_with_reasons(StaleUnitAction::Reboot)).map(|names| {
            let text = "these services still use replaced files, and need a reboot";
            Verdict::new(VerdictCode::StaleReboot, format!("{text}: {names}"))
        });
        let left = join(names_with_reasons(StaleUnitAction::Leave)).map(|names| {
            let text = "left running with replaced files";
            Verdict::new(VerdictCode::StaleLeft, format!("{text}: {names}"))
        });
        let done = join(self.restarted.clone()).map(|names| {
            let text = format!("restarted for the last update: {names}");
            Verdict::new(VerdictCode::Restarted, text)
        });
        [due, reboot, left, done, self.reboot_kind.clone()].into_iter().flatten().collect()
    }
}

/// Groups the stale processes by unit, and chooses an action for each unit. `facts` covers the
/// services that systemd knows; `restarted` lists the units that were already restarted or
/// re-executed.
#[must_use]
pub fn classify_stale_units(
    scan: &StaleProcessScan,
    facts: &BTreeMap<String, ServiceRestartFacts>,
    rules: &StaleRestartRules,
    restarted: &[String],
) -> StaleUnitsReport {
    let mut units: BTreeMap<(String, bool), StaleUnit> = BTreeMap::new();
    for process in &scan.stale {
        let own = process.unit_to_restart();
        let name = own.clone().unwrap_or_else(|| process.name.clone());
        let unit = units.entry((name.clone(), own.is_some())).or_insert_with(|| {
            let (action, why) = match (&process.role, &process.unit) {
                (_, None) => (StaleUnitAction::Leave, "it belongs to no unit".to_owned()),
                (ProcessRole::Member, _) => {
                    choose_stale_unit_action(&name, facts.get(&name), rules, restarted)
                }
                (ProcessRole::UserService { user, service }, _) => {
                    choose_user_service_action(user, service, rules, restarted.contains(&name))
                }
                (ProcessRole::Program, Some(unit)) => {
                    (StaleUnitAction::Leave, format!("a restart of {unit} would not renew it"))
                }
            };
            StaleUnit { name, processes: Vec::new(), files: Vec::new(), action, why }
        });
        unit.processes.push(process.pid);
        unit.files.extend(process.files.first().filter(|file| !unit.files.contains(file)).cloned());
    }
    let units = units.into_values().collect();
    let mut restarted = restarted.to_vec();
    restarted.sort();
    restarted.dedup();
    StaleUnitsReport {
        units,
        elsewhere: scan.in_other_root,
        hidden: scan.inaccessible,
        restarted,
        reboot_kind: None,
    }
}

/// Only the user's own manager has the facts that may still keep the service from a restart. A user's service never
/// causes a reboot.
fn choose_user_service_action(
    user: &str,
    service: &str,
    rules: &StaleRestartRules,
    is_restarted: bool,
) -> (StaleUnitAction, String) {
    if !matches_any_glob(&rules.users, user) {
        return (StaleUnitAction::Leave, "its user is not in workloads.users".to_owned());
    }
    let name = name_user_service(user, service);
    // The lists may have the name with its user, or without.
    if [&rules.never, &rules.ignore, &rules.by_reboot]
        .iter()
        .any(|list| matches_any_glob(list, &name))
    {
        return (StaleUnitAction::Leave, "your settings exempt it".to_owned());
    }
    let facts =
        ServiceRestartFacts { load_state: "loaded".to_owned(), ..ServiceRestartFacts::default() };
    let restarted = Vec::from_iter(is_restarted.then(|| service.to_owned()));
    match choose_stale_unit_action(service, Some(&facts), rules, &restarted) {
        (StaleUnitAction::Restart, why) => (StaleUnitAction::Restart, why),
        (_, why) => (StaleUnitAction::Leave, why),
    }
}

/// Returns what to do with a unit that runs old code, and the reason for an exception.
#[must_use]
pub fn choose_stale_unit_action(
    name: &str,
    facts: Option<&ServiceRestartFacts>,
    rules: &StaleRestartRules,
    restarted: &[String],
) -> (StaleUnitAction, String) {
    let (action, why) = stale_unit_action_in_auto_mode(name, facts, rules, restarted);
    if rules.mode != StaleRestartMode::Auto && action != StaleUnitAction::Leave {
        return (StaleUnitAction::Leave, format!("services.restart is \"{}\"", rules.mode.name()));
    }
    (action, why.to_owned())
}

/// Chooses a unit's action as if `services.restart` were "auto". The reason is empty for an
/// ordinary restart or re-execution.
fn stale_unit_action_in_auto_mode(
    name: &str,
    facts: Option<&ServiceRestartFacts>,
    rules: &StaleRestartRules,
    restarted: &[String],
) -> (StaleUnitAction, &'static str) {
    use StaleUnitAction::{Leave, Reboot, Reexecute, Restart};
    let already_restarted = restarted.iter().any(|unit| unit == name);
    if name == SYSTEMD_MANAGER_UNIT {
        let why = "systemd still uses replaced files after re-executing itself";
        return if already_restarted { (Reboot, why) } else { (Reexecute, "") };
    }
    if matches_any_glob(&rules.never, name) {
        return (Leave, "it is listed in services.never");
    }
    if matches_any_glob(&rules.ignore, name) {
        return (Leave, "it is listed in workloads.ignore");
    }
    if matches_any_glob(&rules.by_reboot, name) {
        return (Reboot, "it is listed in services.by_reboot");
    }
    if let Some(exception) = special_units::find_builtin_restart_exception(name) {
        return exception;
    }
    let Some(facts) = facts else { return (Leave, "systemd does not know it") };
    match facts.obstacle {
        _ if facts.load_state == "not-found" => (Leave, "its unit file is gone"),
        _ if facts.load_state == "masked" => (Leave, "it is masked"),
        _ if facts.load_state != "loaded" => (Leave, "its unit file cannot be loaded"),
        _ if facts.service_type == "oneshot" => (Leave, "it exits by itself"),
        Some(ServiceRestartObstacle::Transient) => (Leave, "it is a transient unit"),
        Some(ServiceRestartObstacle::TimerJob) => (Leave, "it is a timer's job"),
        Some(ServiceRestartObstacle::PerConnection) => (Leave, "it serves a single connection"),
        Some(ServiceRestartObstacle::RefusesManualRestart) => {
            (Reboot, "it refuses manual restarts")
        }
        None if already_restarted => (Leave, "it still uses replaced files after a restart"),
        None => (Restart, ""),
    }
}

#[cfg(test)]
mod tests;
