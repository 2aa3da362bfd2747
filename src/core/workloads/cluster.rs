//! Decides which workloads lockkeeper may start after a reboot. A cluster manager may have moved a
//! workload to another machine by then, and a second copy could destroy data. So if a cluster
//! manager is present, lockkeeper starts only workloads that are known to belong to this machine.

use serde::{Deserialize, Serialize};

use super::{
    boot::{Boot, Comes},
    owner::{Owner, Starter},
    record::Record,
    restore_policy::Restore,
    unit::Unit,
};
use crate::glob::any_matches;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A systemd service, socket, timer, path or target.
    Unit,
    /// A systemd mount unit.
    Mount,
    Container,
}

impl Kind {
    /// Classifies a systemd unit by the suffix of its name.
    #[must_use]
    pub fn of_unit(name: &str) -> Self {
        if name.rsplit('.').next() == Some("mount") { Self::Mount } else { Self::Unit }
    }
}

/// The cluster managers that were detected on this machine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Managers {
    /// Cluster managers that can move any workload, including containers, to another machine.
    #[serde(rename = "of_all")] pub of_all: Vec<String>,
    /// Cluster managers that can move systemd units, but not containers, to another machine.
    #[serde(rename = "of_units")] pub of_units: Vec<String>,
    /// The error message if detecting cluster managers failed.
    pub unknown: Option<String>,
}

/// Services of cluster managers that can move any workload to another machine.
const OF_ALL: [&str; 2] = ["pacemaker.service", "corosync.service"];
/// Services of cluster managers that can move only systemd units to another machine. `*` is a
/// wildcard.
const OF_UNITS: [&str; 8] = [
    "keepalived.service",
    "patroni.service",
    "patroni@*.service",
    "repmgrd.service",
    "repmgrd@*.service",
    "repmgr-*.service",
    "drbd.service",
    "drbd-reactor.service",
];
/// The name reported for DRBD if its kernel module is loaded but no DRBD service is in use.
const DRBD: &str = "DRBD";
/// Pacemaker adds a drop-in with this file name to each unit that it starts.
const PACEMAKERS: &str = "/50-pacemaker.conf";

/// The state of a cluster manager's service, in systemd's own terms.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Found {
    /// The unit name, such as `pacemaker.service`.
    pub name: String,
    /// systemd's `LoadState`, such as `loaded` or `not-found`.
    pub load: String,
    /// systemd's `ActiveState`, such as `active` or `inactive`.
    pub active: String,
    /// systemd's `UnitFileState`, such as `enabled` or `disabled`.
    pub file: String,
}

impl Managers {
    /// Returns the names and glob patterns of the services that indicate a cluster manager.
    pub fn names() -> impl Iterator<Item = &'static str> {
        OF_ALL.into_iter().chain(OF_UNITS)
    }

    /// Detects cluster managers among `units`. A service counts if it is enabled, or in any state
    /// other than inactive. `drbd_loaded` tells whether the DRBD kernel module is loaded.
    #[must_use]
    pub fn of(found: &[Found], drbd: bool) -> Self {
        let at_work = found.iter().filter(|unit| {
            unit.load == "loaded" && (unit.active != "inactive" || unit.file.starts_with("enabled"))
        });
        let names = at_work.map(|unit| unit.name.clone());
        let (of_all, mut of_units): (Vec<_>, Vec<_>) =
            names.partition(|name| OF_ALL.contains(&name.as_str()));
        if drbd && !of_units.iter().any(|name| name.starts_with("drbd")) {
            of_units.push(DRBD.to_owned());
        }
        Self { of_all, of_units, unknown: None }
    }

    /// Represents a failed detection, which is treated as if a cluster manager were present.
    #[must_use]
    pub fn unknown(why: String) -> Self {
        Self { unknown: Some(why), ..Self::default() }
    }

    /// Decides who owns a workload and whether lockkeeper may start it. `starter` is `None` in
    /// records written by older versions. `start_anyway` is true if the workload is listed in
    /// `workloads.start_anyway`.
    #[must_use]
    pub fn whose(&self, kind: Kind, starter: Option<Starter>, named: bool) -> Whose {
        let starter = starter.unwrap_or(Starter::Nobody);
        let left = |owner, why: &str| Whose { owner, left: Some(why.to_owned()) };
        let owner = starter.owner();
        match (kind, starter) {
            (_, Starter::Boot | Starter::Maker) => return Whose { owner, left: None },
            (Kind::Mount, _) => {
                return left(owner, "it is not mounted at boot, and lockkeeper does not mount file systems");
            }
            _ if named => return Whose { owner: Owner::Person, left: None },
            _ => {}
        }
        if let Some(why) = starter.forbids() {
            return left(owner, why);
        }
        if let Some(why) = &self.unknown {
            let why = format!(
                "nothing pulls it in at boot, and lockkeeper cannot tell whether a cluster manager runs here: {why}"
            );
            return left(Owner::Orchestrator, &why);
        }
        let of_units = self.of_units.iter().filter(|_| kind == Kind::Unit);
        match self.of_all.iter().chain(of_units).next() {
            Some(manager) => {
                let why =
                    format!("nothing pulls it in at boot, and {manager} may move it to another machine");
                left(Owner::Orchestrator, &why)
            }
            None => Whose { owner, left: None },
        }
    }
}

/// A workload's owner, and whether lockkeeper is responsible for restoring the workload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Whose {
    pub owner: Owner,
    /// Why lockkeeper neither starts the workload nor requires it to run. `None` if lockkeeper
    /// restores it.
    pub left: Option<String>,
}

impl Whose {
    /// Stores the ownership decision in the fields of a recorded unit or container.
    fn note(self, starter: &mut Option<Starter>, left: &mut Option<String>) {
        if self.owner == Owner::Orchestrator && starter.is_none_or(|is| is == Starter::Nobody) {
            *starter = Some(Starter::Cluster);
        }
        *left = self.left;
    }
}

impl Record {
    /// Fills in who starts each recorded workload after a reboot, based on systemd's dependency
    /// graph.
    #[must_use]
    pub fn with_starters(mut self, boot: &Boot) -> Self {
        let by = |comes| if comes == Comes::ByItself { Starter::Boot } else { Starter::Nobody };
        let containers: Vec<Starter> =
            self.containers.iter().map(|own| by(boot.container(&self, own).0)).collect();
        for (container, by_others) in self.containers.iter_mut().zip(containers) {
            let starter = if container.anew { Starter::Maker } else { by_others };
            // A starter derived from the container's labels takes precedence, even if the engine
            // would also start the container.
            container.starter.get_or_insert(starter);
        }
        for recorded in &mut self.units {
            let unit = boot.units.get(&recorded.name);
            let is = |test: fn(&Unit) -> bool| unit.is_some_and(test);
            recorded.starter = Some(if is(is_pacemakers) {
                Starter::Pacemaker
            } else if is(|unit| unit.is_done() && unit.restore_policy.restore.is_none()) {
                Starter::Done
            } else if Kind::of_unit(&recorded.name) == Kind::Mount && !is(is_mounted_at_boot) {
                Starter::Nobody
            } else {
                by(boot.unit(recorded).0)
            });
        }
        let by_hand = self.units.iter().filter(|unit| {
            Kind::of_unit(&unit.name) == Kind::Mount && unit.starter != Some(Starter::Boot)
        });
        let mounts: Vec<String> = by_hand.map(|unit| unit.name.clone()).collect();
        for recorded in &mut self.units {
            let needed = mounts
                .iter()
                .find(|mount| **mount != recorded.name && boot.needs(mount, &recorded.name));
            recorded.mounts = needed.cloned();
        }
        self
    }

    /// Sets `RestoreMode::No` on every workload that lockkeeper must not start. `start_anyway`
    /// holds the glob patterns of workloads that the administrator exempts from this rule.
    #[must_use]
    pub fn spared(mut self, managers: &Managers, named: &[String]) -> Self {
        for unit in &mut self.units {
            let named = any_matches(named, &unit.name);
            let whose = managers.whose(Kind::of_unit(&unit.name), unit.starter, named);
            let needs = unit.mounts.as_ref().filter(|_| unit.starter != Some(Starter::Boot));
            let unmounted =
                needs.map(|mount| format!("it needs {mount}, and lockkeeper does not mount file systems"));
            whose.note(&mut unit.starter, &mut unit.left);
            unit.left = unit.left.take().or(unmounted);
            if unit.left.is_some() {
                unit.restore = Restore::No;
            }
        }
        for container in &mut self.containers {
            let named = any_matches(named, &container.name);
            let whose = managers.whose(Kind::Container, container.starter, named);
            whose.note(&mut container.starter, &mut container.left);
            if container.left.is_some() {
                container.restore = Restore::No;
            }
        }
        let users = self.users.into_iter();
        self.users = users.map(|(name, own)| (name, own.spared(managers, named))).collect();
        self
    }
}

fn is_pacemakers(unit: &Unit) -> bool {
    unit.settings.iter().any(|file| file.ends_with(PACEMAKERS))
}

/// Returns whether a target pulls in the mount. A `noauto` mount is pulled in only by services that
/// need it, if at all.
fn is_mounted_at_boot(unit: &Unit) -> bool {
    unit.wanted_by.iter().any(|by| by.ends_with(".target"))
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;

    use super::*;
    use crate::workloads::{
        container::{Container, Policy, testing::running},
        unit::testing::{service, words},
    };

    fn found(name: &str, active: &str, file: &str) -> Found {
        let [name, active, file] = [name, active, file].map(str::to_owned);
        Found { name, load: "loaded".to_owned(), active, file }
    }

    fn managers(name: &str) -> Managers {
        Managers::of(&[found(name, "active", "enabled")], false)
    }

    #[test]
    fn a_cluster_manager_is_there_when_it_runs_or_the_boot_starts_it() {
        let gone = Found { load: "not-found".to_owned(), ..found("x", "inactive", "") };
        for (unit, drbd, of_all, of_units) in [
            (found("pacemaker.service", "active", "disabled"), false, 1, 0),
            (found("corosync.service", "inactive", "enabled"), false, 1, 0),
            (found("pacemaker.service", "failed", "disabled"), false, 1, 0),
            (found("pacemaker.service", "inactive", "disabled"), false, 0, 0),
            (found("patroni@main.service", "active", "enabled"), false, 0, 1),
            (Found { name: "pacemaker.service".to_owned(), ..gone.clone() }, false, 0, 0),
            (gone, true, 0, 1),
            (found("drbd.service", "active", "enabled"), true, 0, 1),
        ] {
            let is = Managers::of(std::slice::from_ref(&unit), drbd);
            assert_eq!((is.of_all.len(), is.of_units.len()), (of_all, of_units), "{unit:?}");
        }
    }

    /// These cases mirror the ownership tables in the manual.
    #[test]
    fn whose_a_workload_is_decides_whether_it_is_started_and_missed() {
        let none = Managers::default;
        let unknown = || Managers::unknown("no answer".to_owned());
        let all = || managers("pacemaker.service");
        let roles = || managers("keepalived.service");
        let (boot, nobody) = (Some(Starter::Boot), Some(Starter::Nobody));
        // (kind, starter, cluster managers, listed in `start_anyway`, expected owner, lockkeeper
        // restores it)
        for (kind, starter, managers, named, owner, ours) in [
            (Kind::Unit, boot, all(), false, Owner::Boot, true),
            (Kind::Unit, boot, unknown(), false, Owner::Boot, true),
            (Kind::Unit, nobody, none(), false, Owner::Person, true),
            (Kind::Unit, nobody, all(), false, Owner::Orchestrator, false),
            (Kind::Unit, nobody, all(), true, Owner::Person, true),
            (Kind::Unit, nobody, roles(), false, Owner::Orchestrator, false),
            (Kind::Unit, nobody, roles(), true, Owner::Person, true),
            (Kind::Unit, nobody, unknown(), false, Owner::Orchestrator, false),
            (Kind::Unit, None, none(), false, Owner::Person, true),
            (Kind::Unit, None, all(), false, Owner::Orchestrator, false),
            (Kind::Unit, Some(Starter::Pacemaker), none(), false, Owner::Orchestrator, false),
            (Kind::Unit, Some(Starter::Done), none(), false, Owner::Job, false),
            (Kind::Unit, Some(Starter::Done), none(), true, Owner::Person, true),
            (Kind::Container, boot, all(), false, Owner::Boot, true),
            (Kind::Container, nobody, none(), false, Owner::Person, true),
            (Kind::Container, nobody, all(), false, Owner::Orchestrator, false),
            (Kind::Container, nobody, roles(), false, Owner::Person, true),
            (Kind::Container, nobody, unknown(), false, Owner::Orchestrator, false),
            (Kind::Container, Some(Starter::Swarm), none(), false, Owner::Orchestrator, false),
            (Kind::Container, Some(Starter::Kubernetes), none(), false, Owner::Orchestrator, false),
            (Kind::Container, Some(Starter::Ecs), none(), false, Owner::Orchestrator, false),
            (Kind::Container, Some(Starter::Nomad), none(), false, Owner::Orchestrator, false),
            (Kind::Container, Some(Starter::ComposeRun), none(), false, Owner::Job, false),
            (Kind::Container, Some(Starter::Runner), none(), false, Owner::Job, false),
            // The container's unit creates a new container, and that unit is in the record too.
            (Kind::Container, Some(Starter::Maker), all(), false, Owner::Job, true),
            (Kind::Mount, boot, all(), false, Owner::Boot, true),
            (Kind::Mount, nobody, none(), false, Owner::Person, false),
            (Kind::Mount, nobody, none(), true, Owner::Person, false),
            (Kind::Mount, None, none(), false, Owner::Person, false),
        ] {
            let whose = managers.whose(kind, starter, named);
            let found = (whose.owner, whose.left.is_none());
            assert_eq!(
                found,
                (owner, ours),
                "{kind:?} {starter:?} {managers:?} {named}: {whose:?}"
            );
        }
    }

    #[test]
    fn who_starts_a_workload_is_told_when_it_is_recorded() {
        let by_hand = |name: &str| Unit { wanted_by: vec![], ..service(name) };
        let mount = |name: &str, by: &[&str]| Unit {
            sub: "mounted".to_owned(),
            wanted_by: words(by),
            ..service(name)
        };
        let target = |name: &str, by: &str| Unit { wanted_by: words(&[by]), ..service(name) };
        let file = "/run/systemd/system/shop-db.service.d/50-pacemaker.conf";
        let units = [
            service("web.service"),
            by_hand("report.service"),
            Unit { settings: words(&[file]), ..service("shop-db.service") },
            mount("srv.mount", &["local-fs.target"]),
            mount("srv-shared.mount", &["vault.service", "web.service"]),
            by_hand("vault.service"),
            target("multi-user.target", "graphical.target"),
            target("local-fs.target", "multi-user.target"),
        ];
        let boot = Boot {
            units: units.iter().map(|unit| (unit.name.clone(), unit.clone())).collect(),
            default: "graphical.target".to_owned(),
            ..Boot::default()
        };
        let always = Container { policy: Policy::Always, ..running("always") };
        let record = Record::of(
            String::new(),
            Timestamp::UNIX_EPOCH,
            &boot.units,
            &[always, running("by-hand")],
        );
        let record = record.with_starters(&boot);
        let left = |managers: &Managers, named: &[&str]| -> Vec<String> {
            let record = record.clone().spared(managers, &words(named));
            let units = record.units.iter().filter(|u| u.restore == Restore::No);
            let containers = record.containers.iter().filter(|c| c.restore == Restore::No);
            units.map(|u| u.name.clone()).chain(containers.map(|c| c.name.clone())).collect()
        };
        let always = ["shop-db.service", "srv-shared.mount", "vault.service"];
        assert_eq!(left(&Managers::default(), &[]), always);
        assert_eq!(
            left(&managers("pacemaker.service"), &[]),
            ["report.service", "shop-db.service", "srv-shared.mount", "vault.service", "by-hand"]
        );
        assert_eq!(left(&managers("pacemaker.service"), &["report*", "by-hand"]), always);
        let web = record.units.iter().find(|unit| unit.name == "web.service");
        assert_eq!(web.and_then(|web| web.mounts.as_deref()), Some("srv-shared.mount"));
    }
}
