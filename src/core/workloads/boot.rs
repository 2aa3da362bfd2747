//! What a boot starts by itself.

use std::collections::BTreeSet;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::{
    container::by_policy,
    record::{Engine, Policy, Record, RecordedContainer, RecordedUnit, Unit, Units},
    restore_policy::Restore,
};

/// Made by a tool at run time: there is no file to start it from after a boot. What generators make, netplan's
/// among them, they make at each boot.
fn is_made_for_this_boot(unit: &RecordedUnit) -> bool {
    unit.file.starts_with("/run/")
        && !unit.file.contains("/systemd/generator")
        && !unit.name.starts_with("netplan-")
}

/// Podman's unit that starts containers with the policy `always` at boot.
pub const PODMAN_RESTART: &str = "podman-restart.service";

/// Whether a workload comes back after a reboot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Comes {
    /// systemd or its engine starts it; lockkeeper only if they do not.
    ByItself,
    /// Nobody but lockkeeper starts it.
    Started,
    /// It asks to be left down, or it is not lockkeeper's to start.
    LeftDown,
    /// It is gone for good.
    Lost,
}

impl Comes {
    /// For people.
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

/// What the units of a boot are told by.
#[derive(Clone, Debug, Default)]
pub struct Boot {
    /// The active units that may carry a workload, all targets, and [`PODMAN_RESTART`].
    pub units: Units,
    /// What `default.target` stands for.
    pub default: String,
    /// Virtual machines and containers of systemd that nothing starts again.
    pub machines: Vec<Machine>,
    /// When it was over.
    pub ready: Option<Timestamp>,
    /// The same of root's own service manager, where there is one and it matters.
    pub root: Option<Box<Self>>,
    /// That one runs from the boot on.
    pub root_lingers: bool,
}

/// A machine inside this one, as systemd-machined knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Machine {
    /// Its name.
    pub name: String,
    /// Why nothing starts it again.
    pub why: &'static str,
}

impl Boot {
    /// What the boot pulls a unit in by; none when it does not.
    fn pulls(&self, name: &str) -> Option<&str> {
        self.reaches(name, &mut BTreeSet::new())
    }

    /// Whether it starts a unit that need not be loaded now.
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

    /// Whether starting the unit `name` starts `what` as well.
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
                (Comes::Lost, format!("its file, {}, is gone after a boot", unit.file))
            }
            _ if unit.name == self.default => (Comes::ByItself, "it is the boot's own".to_owned()),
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

    /// A container's unit that the system does not know may be one of root's own service manager.
    fn of_root(&self, unit: &str) -> (Comes, String) {
        let Some(own) = self.root.as_ref().filter(|own| own.units.contains_key(unit)) else {
            return (Comes::Lost, format!("{unit} runs it, and nothing starts that"));
        };
        let runs = format!("{unit} of root's own service manager runs it");
        match own.pulls(unit) {
            Some(_) if self.root_lingers => (Comes::ByItself, runs),
            Some(_) => (
                Comes::Lost,
                format!("{runs}, which ends with root's session: loginctl enable-linger"),
            ),
            None => (Comes::Lost, format!("{runs}, and nothing starts that at boot: [Install]")),
        }
    }

    /// Units that run without a file, so that nothing can start them again.
    pub(super) fn transient(&self, record: &Record) -> impl Iterator<Item = &Unit> {
        let ids: Vec<String> = record.containers.iter().map(|c| c.id.clone()).collect();
        // Podman's own, for the health check of a container.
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
