//! Predicts whether a workload starts automatically at boot, from systemd's dependency graph and
//! the containers' restart policies.

use std::collections::BTreeSet;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::{
    container::by_policy,
    record::{Engine, Policy, Record, RecordedContainer, RecordedUnit, Unit, Units},
    restore_policy::Restore,
};

/// Returns whether the unit's file was created under `/run` and will be gone after a reboot. Units
/// from generators, including netplan, do not count, because they are generated again at each boot.
fn is_made_for_this_boot(unit: &RecordedUnit) -> bool {
    unit.file.starts_with("/run/")
        && !unit.file.contains("/systemd/generator")
        && !unit.name.starts_with("netplan-")
}

/// The unit that starts Podman containers with the restart policy `always` at boot.
pub const PODMAN_RESTART: &str = "podman-restart.service";

/// Whether and how a workload comes back after a reboot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Comes {
    /// systemd or the container engine starts the workload. lockkeeper starts it only if they fail
    /// to.
    ByItself,
    /// Only lockkeeper starts the workload again.
    #[serde(rename = "started")] Started,
    /// The workload stays down, because it is configured that way or lockkeeper must not start it.
    LeftDown,
    /// Nothing can start the workload again after a reboot.
    Lost,
}

impl Comes {
    /// Returns the text for the "comes back" column of `rebootctl workloads`.
    #[must_use]
    pub const fn words(self) -> &'static str {
        match self {
            Self::ByItself => "by itself",
            Self::Started => "lockkeeper",
            Self::LeftDown => "left down",
            Self::Lost => "LOST",
        }
    }
}

/// A snapshot of systemd's dependency graph, used to predict which units start at boot.
#[derive(Clone, Debug, Default)]
pub struct Boot {
    /// The active units that may be workloads, all targets, and [`PODMAN_RESTART`].
    pub units: Units,
    /// The unit that `default.target` resolves to.
    pub default: String,
    /// Virtual machines and `systemd-nspawn` containers that nothing starts again after a reboot.
    pub machines: Vec<Machine>,
    /// When the current boot finished.
    pub ready: Option<Timestamp>,
    /// The dependency graph of root's user manager (`systemctl --user`), if it runs and is
    /// relevant.
    pub root: Option<Box<Self>>,
    /// Whether lingering is enabled for root, so that root's user manager starts at boot.
    pub root_lingers: bool,
}

/// A virtual machine or container that is registered with systemd-machined on this host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Machine {
    pub name: String,
    /// Why the guest will not be started again after a reboot.
    pub why: &'static str,
}

impl Boot {
    /// Returns the unit that pulls in `name` at boot, or `None` if `name` is not started at boot.
    fn pulls(&self, name: &str) -> Option<&str> {
        self.reaches(name, &mut BTreeSet::new())
    }

    /// Returns whether `unit` is started at boot. The unit itself need not be part of the graph.
    pub(crate) fn starts(&self, unit: &Unit) -> bool {
        let mut by = unit.wanted_by.iter().chain(&unit.triggered_by);
        by.any(|by| *by == self.default || self.pulls(by).is_some())
    }

    fn reaches<'a>(&'a self, name: &str, seen: &mut BTreeSet<&'a str>) -> Option<&'a str> {
        let unit = self.units.get(name)?;
        unit.wanted_by
            .iter()
            .chain(&unit.triggered_by)
            .map(String::as_str)
            .find(|by| *by == self.default || (seen.insert(by) && self.reaches(by, seen).is_some()))
    }

    /// Returns whether starting the unit `name` also starts `dependency`, directly or indirectly.
    pub(crate) fn needs(&self, what: &str, name: &str) -> bool {
        let mut seen = BTreeSet::from([what]);
        let mut due = vec![what];
        while let Some(next) = due.pop() {
            let by = self.units.get(next).into_iter().flat_map(|unit| &unit.wanted_by);
            due.extend(by.map(String::as_str).filter(|by| seen.insert(by)));
        }
        seen.contains(name)
    }

    pub(crate) fn unit(&self, unit: &RecordedUnit) -> (Comes, String) {
        if let Some(why) = &unit.left {
            return (Comes::LeftDown, why.clone());
        }
        match self.pulls(&unit.name) {
            _ if is_made_for_this_boot(unit) => {
                (Comes::Lost, format!("its unit file {} does not survive a reboot", unit.file))
            }
            _ if unit.name == self.default => (Comes::ByItself, "it is the default target".to_owned()),
            Some(by) => (Comes::ByItself, by.to_owned()),
            None if unit.restore == Restore::No => (Comes::LeftDown, "Restore=no".to_owned()),
            None => (Comes::Started, "nothing pulls it in at boot".to_owned()),
        }
    }

    pub(crate) fn container(&self, record: &Record, own: &RecordedContainer) -> (Comes, String) {
        if let Some(why) = &own.left {
            return (Comes::LeftDown, why.clone());
        }
        if let Some(unit) = &own.unit {
            let recorded = record.units.iter().find(|recorded| recorded.name == *unit);
            return match recorded.map(|recorded| self.unit(recorded)) {
                Some((comes, _)) => (comes, format!("{unit} runs it")),
                None if self.pulls(unit).is_some() => (Comes::ByItself, format!("{unit} runs it")),
                None => self.of_root(unit),
            };
        }
        if let Some(id) = &own.lacks {
            let id: String = id.chars().take(12).collect();
            let why =
                format!("it shares the network of container {id}, which is gone: recreate it");
            return (Comes::Lost, why);
        }
        if own.removes_itself {
            return (Comes::Lost, "its engine removes it when it stops (--rm)".to_owned());
        }
        if by_policy(own.engine, own.policy) {
            return (Comes::ByItself, format!("restart policy {}", own.policy));
        }
        let always = own.engine == Engine::Podman && own.policy == Policy::Always;
        if always && self.pulls(PODMAN_RESTART).is_some() {
            return (Comes::ByItself, PODMAN_RESTART.to_owned());
        }
        if own.restore == Restore::No {
            return (Comes::LeftDown, "lockkeeper.restore=no".to_owned());
        }
        (Comes::Started, format!("restart policy {}", own.policy))
    }

    /// Predicts the outcome for a container whose unit is not started by the system manager. The
    /// unit may belong to root's user manager instead.
    fn of_root(&self, unit: &str) -> (Comes, String) {
        let Some(own) = self.root.as_ref().filter(|own| own.units.contains_key(unit)) else {
            return (Comes::Lost, format!("{unit} runs it, but nothing starts that unit"));
        };
        let runs = format!("{unit} in root's user manager runs it");
        match own.pulls(unit) {
            Some(_) if self.root_lingers => (Comes::ByItself, runs),
            Some(_) => (
                Comes::Lost,
                format!("{runs}, but that manager stops when root logs out: run `loginctl enable-linger`"),
            ),
            None => (Comes::Lost, format!("{runs}, but nothing starts that unit at boot: add an [Install] section")),
        }
    }

    /// Returns the active transient units. They have no unit file, so nothing can start them after
    /// a reboot.
    pub(super) fn transient(&self, record: &Record) -> impl Iterator<Item = &Unit> {
        let ids: Vec<String> = record.containers.iter().map(|c| c.id.clone()).collect();
        // Podman creates transient units for health checks, named after the container's id.
        let check =
            move |name: &str| ids.iter().any(|id| id.len() >= 12 && name.starts_with(id.as_str()));
        self.units.values().filter(move |unit| {
            let waits = match unit.kind() {
                "service" => unit.sub == "running",
                "timer" => unit.sub == "waiting",
                "path" | "socket" => true,
                _ => false,
            };
            unit.transient
                && waits
                && unit.active == "active"
                && !unit.name.starts_with("lockkeeper")
                && !check(&unit.name)
        })
    }
}
