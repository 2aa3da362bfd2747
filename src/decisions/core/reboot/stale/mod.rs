//! Decides what to do about stale services, whose processes still use files that an update has
//! replaced: restart them, reboot, or leave them alone. The `stale` crate finds the processes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub use self::{action::StaleUnitAction, special_units::hosts_other_workloads};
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
    /// The replaced files that the process uses: its program, libraries or script. Never empty.
    pub files: Vec<String>,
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
}

/// A unit whose processes use replaced files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StaleUnit {
    /// The unit's name, such as `web.service`, or the process name for processes outside any unit.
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
    /// Returns the names of the units for which `action` was chosen.
    pub fn units_with_action(&self, action: StaleUnitAction) -> impl Iterator<Item = &str> {
        self.units.iter().filter(move |unit| unit.action == action).map(|unit| unit.name.as_str())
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
            let text =
                "these services or processes still use replaced files, and will not be restarted";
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
        let (name, has_unit) = match &process.unit {
            Some(unit) => (unit.clone(), true),
            None => (process.name.clone(), false),
        };
        let unit = units.entry((name.clone(), has_unit)).or_insert_with(|| {
            let (action, why) = if has_unit {
                choose_stale_unit_action(&name, facts.get(&name), rules, restarted)
            } else {
                (StaleUnitAction::Leave, "it belongs to no unit".to_owned())
            };
            StaleUnit { name, processes: Vec::new(), files: Vec::new(), action, why }
        });
        unit.processes.push(process.pid);
        unit.files.extend(process.files.first().filter(|file| !unit.files.contains(file)).cloned());
    }
    let units = units.into_values().collect();
    let restarted = restarted.to_vec();
    StaleUnitsReport {
        units,
        elsewhere: scan.in_other_root,
        hidden: scan.inaccessible,
        restarted,
        reboot_kind: None,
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
mod tests {
    use super::*;

    fn sample_restart_rules() -> StaleRestartRules {
        let patterns = |list: &[&str]| list.iter().map(|w| (*w).to_owned()).collect();
        StaleRestartRules {
            mode: StaleRestartMode::Auto,
            never: patterns(&["sql*"]),
            by_reboot: patterns(&["mail.service"]),
            ignore: patterns(&["scratch.service"]),
        }
    }

    #[test]
    fn misconfigured_service_is_neither_restarted_nor_a_reason_to_reboot() {
        let names = ["mail.service", "other.service", "web.service"];
        let stale = names.map(|name| sample_stale_process(7, Some(name), "/lib/a")).to_vec();
        let facts = names.map(|name| (name.to_owned(), loaded_service_facts())).into();
        let scan = StaleProcessScan { stale, ..StaleProcessScan::default() };
        let mut report = classify_stale_units(&scan, &facts, &sample_restart_rules(), &[]);
        let failures = [names[0], names[2]].map(|name| (name.to_owned(), "no key".to_owned()));
        report.skip_restart_of_misconfigured(&failures.into());
        assert!(report.reboot_reasons().is_empty());
        assert_eq!(
            report.units_with_action(StaleUnitAction::Restart).collect::<Vec<_>>(),
            [names[1]]
        );
        assert_eq!(report.units[2].why, "its configuration test fails: no key");
    }

    fn loaded_service_facts() -> ServiceRestartFacts {
        ServiceRestartFacts {
            load_state: "loaded".into(),
            service_type: "simple".into(),
            ..ServiceRestartFacts::default()
        }
    }

    fn service_facts_with_obstacle(obstacle: ServiceRestartObstacle) -> ServiceRestartFacts {
        ServiceRestartFacts { obstacle: Some(obstacle), ..loaded_service_facts() }
    }

    fn sample_stale_process(pid: u32, unit: Option<&str>, file: &str) -> StaleProcess {
        StaleProcess {
            pid,
            name: "proc".into(),
            unit: unit.map(str::to_owned),
            files: vec![file.into()],
        }
    }

    fn classify_one_stale_unit(
        name: &str,
        facts: Option<ServiceRestartFacts>,
        rules: &StaleRestartRules,
        restarted: &[String],
    ) -> StaleUnit {
        let scan = StaleProcessScan {
            stale: vec![sample_stale_process(7, Some(name), "/lib/a")],
            ..StaleProcessScan::default()
        };
        let facts = facts.map(|facts| (name.to_owned(), facts)).into_iter().collect();
        classify_stale_units(&scan, &facts, rules, restarted).units.remove(0)
    }

    #[test]
    fn action_is_chosen_by_unit_name() {
        use StaleUnitAction::{Leave, Reboot, Reexecute, Restart};
        for (name, expected) in [
            ("web.service", Restart),
            ("ssh.service", Restart),
            ("etcd.service", Restart),
            ("systemd-journald.service", Restart),
            ("systemd-networkd.service", Restart),
            ("lockkeeperd.service", Restart),
            ("lockkeeper-hub.service", Restart),
            ("init.scope", Reexecute),
            ("dbus.service", Reboot),
            ("dbus-broker.service", Reboot),
            ("systemd-logind.service", Reboot),
            ("docker.service", Reboot),
            ("snap.docker.dockerd.service", Reboot),
            ("containerd.service", Reboot),
            ("podman.service", Reboot),
            ("libpod-conmon-0123.scope", Reboot),
            ("systemd-nspawn@db.service", Reboot),
            ("gdm.service", Reboot),
            ("NetworkManager.service", Reboot),
            ("libvirtd.service", Reboot),
            ("virtqemud.service", Reboot),
            ("incus.service", Reboot),
            ("qemu-guest-agent.service", Restart),
            ("virtualbox-guest-utils.service", Restart),
            ("open-vm-tools.service", Restart),
            ("ModemManager.service", Restart),
            ("multipathd.service", Restart),
            ("iscsid.service", Reboot),
            ("incus-agent.service", Leave),
            ("lxd-agent.service", Leave),
            ("mail.service", Reboot),
            ("sql-1.service", Leave),
            ("scratch.service", Leave),
            ("session-3.scope", Leave),
            ("user@1000.service", Leave),
            ("run-u7.scope", Leave),
            ("getty@tty1.service", Leave),
            ("apt-daily-upgrade.service", Leave),
            ("lockkeeper-executor.service", Leave),
            ("lockkeeper-apply-0123456789ab.service", Leave),
        ] {
            let unit = classify_one_stale_unit(
                name,
                Some(loaded_service_facts()),
                &sample_restart_rules(),
                &[],
            );
            assert_eq!(unit.action, expected, "{unit:?}");
            assert_eq!(unit.why.is_empty(), matches!(expected, Restart | Reexecute), "{unit:?}");
        }
    }

    #[test]
    fn systemd_properties_determine_which_units_cannot_be_restarted() {
        for (facts, expected, why) in [
            (None, StaleUnitAction::Leave, "does not know"),
            (
                Some(service_facts_with_obstacle(ServiceRestartObstacle::TimerJob)),
                StaleUnitAction::Leave,
                "timer",
            ),
            (
                Some(ServiceRestartFacts {
                    load_state: "not-found".into(),
                    ..loaded_service_facts()
                }),
                StaleUnitAction::Leave,
                "gone",
            ),
            (
                Some(ServiceRestartFacts { load_state: "masked".into(), ..loaded_service_facts() }),
                StaleUnitAction::Leave,
                "masked",
            ),
            (
                Some(ServiceRestartFacts {
                    load_state: "bad-setting".into(),
                    ..loaded_service_facts()
                }),
                StaleUnitAction::Leave,
                "cannot be loaded",
            ),
            (
                Some(service_facts_with_obstacle(ServiceRestartObstacle::Transient)),
                StaleUnitAction::Leave,
                "transient",
            ),
            (
                Some(ServiceRestartFacts {
                    service_type: "oneshot".into(),
                    ..loaded_service_facts()
                }),
                StaleUnitAction::Leave,
                "exits",
            ),
            (
                Some(service_facts_with_obstacle(ServiceRestartObstacle::PerConnection)),
                StaleUnitAction::Leave,
                "connection",
            ),
            (
                Some(service_facts_with_obstacle(ServiceRestartObstacle::RefusesManualRestart)),
                StaleUnitAction::Reboot,
                "refuses",
            ),
        ] {
            let unit = classify_one_stale_unit("web.service", facts, &sample_restart_rules(), &[]);
            assert_eq!(unit.action, expected, "{unit:?}");
            assert!(unit.why.contains(why), "{unit:?}");
        }
    }

    #[test]
    fn nothing_is_restarted_twice_for_one_update() {
        let restarted = ["web.service".to_owned(), SYSTEMD_MANAGER_UNIT.to_owned()];
        let web = classify_one_stale_unit(
            "web.service",
            Some(loaded_service_facts()),
            &sample_restart_rules(),
            &restarted,
        );
        assert_eq!(web.action, StaleUnitAction::Leave);
        let manager = classify_one_stale_unit(
            SYSTEMD_MANAGER_UNIT,
            None,
            &sample_restart_rules(),
            &restarted,
        );
        assert_eq!(manager.action, StaleUnitAction::Reboot);
    }

    #[test]
    fn list_mode_causes_no_restart_and_no_reboot() {
        let rules = StaleRestartRules { mode: StaleRestartMode::List, ..sample_restart_rules() };
        for name in ["web.service", "dbus.service", SYSTEMD_MANAGER_UNIT, "mail.service"] {
            let unit = classify_one_stale_unit(name, Some(loaded_service_facts()), &rules, &[]);
            assert_eq!(unit.action, StaleUnitAction::Leave, "{unit:?}");
            assert!(unit.why.contains("services.restart"), "{unit:?}");
        }
    }

    #[test]
    fn processes_are_grouped_by_unit_and_those_without_a_unit_are_listed_separately() {
        let stale = vec![
            sample_stale_process(7, Some("web.service"), "/lib/a"),
            sample_stale_process(9, None, "/lib/a"),
            sample_stale_process(8, Some("web.service"), "/lib/a"),
            sample_stale_process(10, Some("web.service"), "/lib/b"),
            sample_stale_process(11, Some("dbus.service"), "/lib/b"),
        ];
        let scan = StaleProcessScan { stale, inspected: 40, in_other_root: 3, inaccessible: 1 };
        let facts = [("web.service".to_owned(), loaded_service_facts())].into();
        let report = classify_stale_units(&scan, &facts, &sample_restart_rules(), &[]);
        let names: Vec<&str> = report.units.iter().map(|unit| unit.name.as_str()).collect();
        assert_eq!(names, ["dbus.service", "proc", "web.service"]);
        assert_eq!(report.units[2].processes, [7, 8, 10]);
        assert_eq!(report.units[2].files, ["/lib/a", "/lib/b"]);
        assert_eq!(report.units[1].action, StaleUnitAction::Leave);
        assert_eq!((report.elsewhere, report.hidden), (3, 1));
        assert_eq!(report.reboot_reasons(), ["dbus.service still uses files that were replaced"]);
        assert_eq!(
            report.units_with_action(StaleUnitAction::Restart).collect::<Vec<_>>(),
            ["web.service"]
        );
        let texts: Vec<String> =
            report.verdicts().into_iter().map(|verdict| verdict.text.into()).collect();
        assert_eq!(
            texts,
            [
                "these services still use replaced files, and will be restarted with the next update: web.service",
                "these services still use replaced files, and need a reboot: dbus.service (a restart would \
                    disconnect all D-Bus clients)",
                "these services or processes still use replaced files, and will not be restarted: proc (it belongs to no unit)",
            ]
        );
        let done = classify_stale_units(
            &StaleProcessScan::default(),
            &facts,
            &sample_restart_rules(),
            &["web.service".to_owned()],
        );
        assert_eq!(done.verdicts()[0].text, "restarted for the last update: web.service");
    }
}
