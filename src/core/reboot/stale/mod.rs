//! Decides what to do about stale services, whose processes still use files that an update has
//! replaced: restart them, reboot, or leave them alone. The `stale` crate finds the processes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub use self::fate::Fate;
use crate::{
    cycle::verdict::{Verdict, Word},
    glob::any_matches,
    reboot::reason::Reason,
};

mod classes;
mod fate;

/// The unit of PID 1, the systemd system manager.
pub const MANAGER: &str = "init.scope";
pub const AGENT: &str = "lockkeeperd.service";

/// A process that still uses a deleted or replaced file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Process {
    pub pid: u32,
    /// The process name, as the kernel reports it.
    pub name: String,
    /// The system unit that the process belongs to, if any.
    pub unit: Option<String>,
    /// One of the replaced files that the process uses: a program, a library or a script.
    pub file: String,
}

/// The result of scanning all processes for replaced files.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Scan {
    /// The processes that use replaced files, ordered by PID.
    pub stale: Vec<Process>,
    /// The number of processes inspected.
    pub seen: usize,
    /// The number of processes skipped because they have a different root directory, as in
    /// containers.
    pub elsewhere: usize,
    /// The number of processes that could not be inspected for lack of permission.
    pub hidden: usize,
}

/// The systemd properties of a service that determine whether it can be restarted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Facts {
    /// The unit's load state, such as `loaded`, `not-found` or `masked`.
    pub load: String,
    /// The service's `Type=`, such as `simple` or `oneshot`.
    pub service_type: String,
    pub obstacle: Option<Obstacle>,
    /// Whether the unit file on disk has changed since systemd loaded it.
    pub outdated: bool,
}

/// Why a service cannot be restarted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// The unit is transient: it was created at run time, and has no unit file.
    Transient,
    /// The service handles a single socket connection, which a restart would drop.
    Connection,
    /// The unit sets `RefuseManualStart=` or `RefuseManualStop=`.
    Refuses,
}

/// How lockkeeper handles services that use replaced files (`services.restart`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Mode {
    /// Restart stale services at the end of an update, or reboot for those that cannot be
    /// restarted. This is the default.
    Auto,
    /// Only report stale services.
    List,
    /// Do not scan for stale services.
    Off,
}

impl Mode {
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
pub struct Rules {
    pub mode: Mode,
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
    #[serde(rename = "fate")] pub fate: Fate,
    /// The reason for the action, as a sentence fragment. Empty for an ordinary restart.
    pub why: String,
}

/// All units that use replaced files, and the action chosen for each.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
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
    #[serde(rename = "way")] pub way: Option<Verdict>,
}

impl Report {
    /// Returns the names of the units for which `action` was chosen.
    pub fn with(&self, fate: Fate) -> impl Iterator<Item = &str> {
        self.units.iter().filter(move |unit| unit.fate == fate).map(|unit| unit.name.as_str())
    }

    /// Returns one reboot reason for each unit that needs a reboot. The sentences must be stable,
    /// because unchanged reasons are how the agent detects that a reboot did not help.
    #[must_use]
    pub fn reasons(&self) -> Vec<String> {
        let sentence = |name: &str| Reason::Service(name).to_string();
        self.with(Fate::Reboot).map(sentence).collect()
    }
}

impl Report {
    /// Returns the verdicts that list which stale units will be restarted, need a reboot, are left
    /// alone, or were already restarted.
    #[must_use]
    pub fn verdicts(&self) -> Vec<Verdict> {
        let all = |names: Vec<String>| (!names.is_empty()).then(|| names.join(", "));
        let with = |fate| self.units.iter().filter(move |unit| unit.fate == fate);
        let names = |fate| with(fate).map(|unit| unit.name.clone());
        let whys = |fate| with(fate).map(|unit| format!("{} ({})", unit.name, unit.why)).collect();
        let due = all(names(Fate::Restart).chain(names(Fate::Reexecute)).collect()).map(|names| {
            let text = "these services still use replaced files, and will be restarted with the next update";
            Verdict::new(Word::StaleRestart, format!("{text}: {names}"))
        });
        let reboot = all(whys(Fate::Reboot)).map(|names| {
            let text = "these services still use replaced files, and need a reboot";
            Verdict::new(Word::StaleReboot, format!("{text}: {names}"))
        });
        let left = all(whys(Fate::Leave)).map(|names| {
            let text = "these services or processes still use replaced files, and will not be restarted";
            Verdict::new(Word::StaleLeft, format!("{text}: {names}"))
        });
        let done = all(self.restarted.clone()).map(|names| {
            let text = format!("restarted for the last update: {names}");
            Verdict::new(Word::Restarted, text)
        });
        [due, reboot, left, done, self.way.clone()].into_iter().flatten().collect()
    }
}

/// Groups the stale processes by unit, and chooses an action for each unit. `facts` covers the
/// services that systemd knows; `restarted` lists the units that were already restarted or
/// re-executed.
#[must_use]
pub fn judge(
    scan: &Scan,
    facts: &BTreeMap<String, Facts>,
    rules: &Rules,
    restarted: &[String],
) -> Report {
    let mut units: BTreeMap<(String, bool), StaleUnit> = BTreeMap::new();
    for process in &scan.stale {
        let (name, owned) = match &process.unit {
            Some(unit) => (unit.clone(), true),
            None => (process.name.clone(), false),
        };
        let unit = units.entry((name.clone(), owned)).or_insert_with(|| {
            let (fate, why) = if owned {
                fate(&name, facts.get(&name), rules, restarted)
            } else {
                (Fate::Leave, "it belongs to no unit".to_owned())
            };
            StaleUnit { name, processes: Vec::new(), files: Vec::new(), fate, why }
        });
        unit.processes.push(process.pid);
        if !unit.files.contains(&process.file) {
            unit.files.push(process.file.clone());
        }
    }
    let units = units.into_values().collect();
    let restarted = restarted.to_vec();
    Report { units, elsewhere: scan.elsewhere, hidden: scan.hidden, restarted, way: None }
}

fn fate(name: &str, facts: Option<&Facts>, rules: &Rules, restarted: &[String]) -> (Fate, String) {
    let (fate, why) = match unlimited(name, facts, rules, restarted) {
        Ok(fate) => (fate, String::new()),
        Err((fate, why)) => (fate, why.to_owned()),
    };
    if rules.mode != Mode::Auto && fate != Fate::Leave {
        return (Fate::Leave, format!("services.restart is \"{}\"", rules.mode.name()));
    }
    (fate, why)
}

/// Chooses a unit's action as if `services.restart` were "auto". Returns `Ok` for an ordinary
/// restart or re-execution, and `Err` with the action and its reason for an exception.
fn unlimited(
    name: &str,
    facts: Option<&Facts>,
    rules: &Rules,
    restarted: &[String],
) -> Result<Fate, (Fate, &'static str)> {
    let again = restarted.iter().any(|unit| unit == name);
    if name == MANAGER {
        let why = "systemd still uses replaced files after re-executing itself";
        return if again { Err((Fate::Reboot, why)) } else { Ok(Fate::Reexecute) };
    }
    if any_matches(&rules.never, name) {
        return Err((Fate::Leave, "it is listed in services.never"));
    }
    if any_matches(&rules.ignore, name) {
        return Err((Fate::Leave, "it is listed in workloads.ignore"));
    }
    if any_matches(&rules.by_reboot, name) {
        return Err((Fate::Reboot, "it is listed in services.by_reboot"));
    }
    classes::of(name)?;
    let Some(facts) = facts else { return Err((Fate::Leave, "systemd does not know it")) };
    restartable(facts)?;
    let why = "it still uses replaced files after a restart";
    if again { Err((Fate::Leave, why)) } else { Ok(Fate::Restart) }
}

fn restartable(facts: &Facts) -> Result<(), (Fate, &'static str)> {
    match facts.load.as_str() {
        "loaded" => {}
        "not-found" => return Err((Fate::Leave, "its unit file is gone")),
        _ => return Err((Fate::Leave, "its unit file cannot be loaded")),
    }
    if facts.service_type == "oneshot" {
        return Err((Fate::Leave, "it exits by itself"));
    }
    match facts.obstacle {
        None => Ok(()),
        Some(Obstacle::Transient) => Err((Fate::Leave, "it is a transient unit")),
        Some(Obstacle::Connection) => Err((Fate::Leave, "it serves a single connection")),
        Some(Obstacle::Refuses) => Err((Fate::Reboot, "it refuses manual restarts")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rules() -> Rules {
        let words = |list: &[&str]| list.iter().map(|w| (*w).to_owned()).collect();
        Rules {
            mode: Mode::Auto,
            never: words(&["sql*"]),
            by_reboot: words(&["mail.service"]),
            ignore: words(&["scratch.service"]),
        }
    }

    fn loaded() -> Facts {
        Facts { load: "loaded".into(), service_type: "simple".into(), ..Facts::default() }
    }

    fn blocked(obstacle: Obstacle) -> Facts {
        Facts { obstacle: Some(obstacle), ..loaded() }
    }

    fn process(pid: u32, unit: Option<&str>, file: &str) -> Process {
        Process { pid, name: "proc".into(), unit: unit.map(str::to_owned), file: file.into() }
    }

    fn decided(name: &str, facts: Option<Facts>, rules: &Rules, restarted: &[String]) -> StaleUnit {
        let scan = Scan { stale: vec![process(7, Some(name), "/lib/a")], ..Scan::default() };
        let facts = facts.map(|facts| (name.to_owned(), facts)).into_iter().collect();
        judge(&scan, &facts, rules, restarted).units.remove(0)
    }

    #[test]
    fn each_unit_has_its_fate() {
        use Fate::{Leave, Reboot, Reexecute, Restart};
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
            let unit = decided(name, Some(loaded()), &rules(), &[]);
            assert_eq!(unit.fate, expected, "{unit:?}");
            assert_eq!(unit.why.is_empty(), matches!(expected, Restart | Reexecute), "{unit:?}");
        }
    }

    #[test]
    fn what_cannot_be_restarted_is_told_by_what_systemd_says() {
        for (facts, expected, why) in [
            (None, Fate::Leave, "does not know"),
            (Some(Facts { load: "not-found".into(), ..loaded() }), Fate::Leave, "gone"),
            (Some(Facts { load: "bad-setting".into(), ..loaded() }), Fate::Leave, "cannot be loaded"),
            (Some(blocked(Obstacle::Transient)), Fate::Leave, "transient"),
            (Some(Facts { service_type: "oneshot".into(), ..loaded() }), Fate::Leave, "exits"),
            (Some(blocked(Obstacle::Connection)), Fate::Leave, "connection"),
            (Some(blocked(Obstacle::Refuses)), Fate::Reboot, "refuses"),
        ] {
            let unit = decided("web.service", facts, &rules(), &[]);
            assert_eq!(unit.fate, expected, "{unit:?}");
            assert!(unit.why.contains(why), "{unit:?}");
        }
    }

    #[test]
    fn nothing_is_restarted_twice_for_one_update() {
        let restarted = ["web.service".to_owned(), MANAGER.to_owned()];
        let web = decided("web.service", Some(loaded()), &rules(), &restarted);
        assert_eq!(web.fate, Fate::Leave);
        let manager = decided(MANAGER, None, &rules(), &restarted);
        assert_eq!(manager.fate, Fate::Reboot);
    }

    #[test]
    fn where_they_are_only_listed_nothing_is_restarted_and_nothing_asks_for_a_reboot() {
        let rules = Rules { mode: Mode::List, ..rules() };
        for name in ["web.service", "dbus.service", MANAGER, "mail.service"] {
            let unit = decided(name, Some(loaded()), &rules, &[]);
            assert_eq!(unit.fate, Fate::Leave, "{unit:?}");
            assert!(unit.why.contains("services.restart"), "{unit:?}");
        }
    }

    #[test]
    fn processes_of_one_unit_are_one_finding_and_those_without_stay_apart() {
        let stale = vec![
            process(7, Some("web.service"), "/lib/a"),
            process(9, None, "/lib/a"),
            process(8, Some("web.service"), "/lib/a"),
            process(10, Some("web.service"), "/lib/b"),
            process(11, Some("dbus.service"), "/lib/b"),
        ];
        let scan = Scan { stale, seen: 40, elsewhere: 3, hidden: 1 };
        let facts = [("web.service".to_owned(), loaded())].into();
        let report = judge(&scan, &facts, &rules(), &[]);
        let names: Vec<&str> = report.units.iter().map(|unit| unit.name.as_str()).collect();
        assert_eq!(names, ["dbus.service", "proc", "web.service"]);
        assert_eq!(report.units[2].processes, [7, 8, 10]);
        assert_eq!(report.units[2].files, ["/lib/a", "/lib/b"]);
        assert_eq!(report.units[1].fate, Fate::Leave);
        assert_eq!((report.elsewhere, report.hidden), (3, 1));
        assert_eq!(report.reasons(), ["dbus.service still uses files that were replaced"]);
        assert_eq!(report.with(Fate::Restart).collect::<Vec<_>>(), ["web.service"]);
        let told: Vec<String> = report.verdicts().into_iter().map(|told| told.text).collect();
        assert_eq!(
            told,
            [
                "these services still use replaced files, and will be restarted with the next update: web.service",
                "these services still use replaced files, and need a reboot: dbus.service (a restart would \
                    disconnect all D-Bus clients)",
                "these services or processes still use replaced files, and will not be restarted: proc (it belongs to no unit)",
            ]
        );
        let done = judge(&Scan::default(), &facts, &rules(), &["web.service".to_owned()]);
        assert_eq!(done.verdicts()[0].text, "restarted for the last update: web.service");
    }
}
