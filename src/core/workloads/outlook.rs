//! What becomes of each workload in a reboot, said beforehand: by what the record would say of it, and what
//! pulls it in at boot.

use std::collections::BTreeSet;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::{
    container::by_policy,
    owner::{Owner, Starter},
    record::{Engine, Policy, Record, RecordedContainer, RecordedUnit, Unit, Units},
    restore_policy::Restore,
    risk,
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

/// What is to be expected.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outlook {
    /// Everything that runs, each with what becomes of it.
    pub workloads: Vec<Row>,
    /// What fails already: nobody is blamed for it later.
    pub failing: Vec<String>,
    /// What keeps the record from being taken, so that no update begins.
    pub blocking: Vec<String>,
    /// Wishes that could not be understood, or not be read.
    pub doubts: Vec<String>,
    /// What else any reboot would lose or trip over, and what an update goes on without.
    #[serde(default)]
    pub risks: Vec<String>,
    /// Checks of the admin's that fail already, and are held against no update.
    #[serde(default)]
    pub checks: Vec<String>,
}

/// One workload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Row {
    /// Whose, where it is a user's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// `web.service`, `container db (docker)`
    pub name: String,
    /// Whose it is: who sees to it that it runs after a reboot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<Owner>,
    /// Whether it comes back.
    pub comes: Comes,
    /// Why, or by what: also what tells whose it is.
    pub why: String,
    /// Nobody brings it back, and nobody has asked for that.
    #[serde(default)]
    pub at_risk: bool,
    /// Whether the node fails without it.
    pub restore: Restore,
}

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
                format!("it shares the network of container {id}, which is gone: make it anew");
            return (Comes::Lost, why);
        }
        if own.removes_itself {
            return (Comes::Lost, "its engine removes it when it stops (--rm)".to_owned());
        }
        // A shutdown ends most programs by a signal.
        if by_policy(own.engine, own.policy, true) {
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
    fn transient(&self, record: &Record) -> impl Iterator<Item = &Unit> {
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

impl Outlook {
    /// What is to be expected of what `record` says.
    #[must_use]
    pub fn of(record: &Record, boot: &Boot) -> Self {
        let units = record.units.iter().map(|unit| {
            let foreseen = Foreseen { starter: unit.starter, left: unit.left.is_some() };
            foreseen.row(unit.name.clone(), boot.unit(unit), unit.restore)
        });
        let containers = record.containers.iter().map(|own| {
            let foreseen = Foreseen { starter: own.starter, left: own.left.is_some() };
            let mut row = foreseen.row(own.to_string(), boot.container(record, own), own.restore);
            if own.unhealthy {
                row.why.push_str("; unhealthy already");
            }
            row
        });
        let lost = |name: String, starter, why: String| {
            let foreseen = Foreseen { starter: Some(starter), left: false };
            foreseen.row(name, (Comes::Lost, why), Restore::No)
        };
        let transient = boot.transient(record).map(|unit| {
            let why = "made by systemd-run, without a file".to_owned();
            lost(unit.name.clone(), Starter::Done, why)
        });
        let machines = boot.machines.iter().map(|Machine { name, why }| {
            lost(format!("machine {name}"), Starter::Nobody, (*why).to_owned())
        });
        let mounts = risk::mounted_by_hand(boot).map(|(place, kind)| {
            let why = format!("mounted by hand ({kind}), and no unit or fstab(5) has it");
            lost(format!("mount {place}"), Starter::Nobody, why)
        });
        Self {
            workloads: units
                .chain(containers)
                .chain(transient)
                .chain(machines)
                .chain(mounts)
                .collect(),
            failing: record.failing.clone(),
            blocking: Vec::new(),
            doubts: record.doubts.clone(),
            risks: Vec::new(),
            checks: Vec::new(),
        }
    }

    /// Sentences for everything that any reboot would lose, or trip over.
    pub fn at_risk(&self) -> impl Iterator<Item = String> {
        let rows = self.workloads.iter().filter(|row| row.at_risk).map(|row| {
            let user = row.user.as_ref().map(|user| format!("{user}: ")).unwrap_or_default();
            format!("{user}{} does not come back after a reboot: {}", row.name, row.why)
        });
        rows.chain(self.risks.iter().cloned())
    }
}

/// What is known of a workload beside whether it comes back.
struct Foreseen {
    starter: Option<Starter>,
    /// It is not lockkeeper's to start.
    left: bool,
}

impl Foreseen {
    fn row(&self, name: String, (comes, why): (Comes, String), restore: Restore) -> Row {
        let starter = self.starter.unwrap_or(Starter::Nobody);
        let owner = starter.owner();
        // Others see to theirs, and a job is done when it is done.
        let unseen = self.left && (owner == Owner::Person || starter == Starter::Done);
        let at_risk = comes == Comes::Lost || unseen;
        Row { user: None, name, owner: Some(owner), comes, why, at_risk, restore }
    }
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;

    use super::*;
    use crate::core::workloads::{
        cluster::Managers,
        container::{Container, testing::running},
        restore_policy::RestorePolicy,
        unit::testing::{service, words},
    };

    fn boot(units: &[Unit]) -> Boot {
        let target = Unit {
            sub: "active".to_owned(),
            wanted_by: words(&["graphical.target"]),
            ..service("multi-user.target")
        };
        let all = units.iter().chain([&target]).map(|unit| (unit.name.clone(), unit.clone()));
        let default = "graphical.target".to_owned();
        Boot { units: all.collect(), default, ..Boot::default() }
    }

    fn container(engine: Engine, name: &str, policy: Policy) -> Container {
        let id = format!("{name}-0123456789ab");
        Container { engine, id, policy, ..running(name) }
    }

    fn expected(boot: &Boot, containers: &[Container]) -> Vec<(String, Comes)> {
        let record = Record::of(String::new(), Timestamp::UNIX_EPOCH, &boot.units, containers);
        let rows = Outlook::of(&record, boot).workloads;
        rows.into_iter().map(|row| (row.name, row.comes)).collect()
    }

    fn no() -> RestorePolicy {
        RestorePolicy { restore: Some(Restore::No), ..RestorePolicy::default() }
    }

    #[test]
    fn a_unit_comes_by_itself_when_the_boot_pulls_it_in_by_however_many_others() {
        let by = |name: &str, by: &[&str]| Unit { wanted_by: words(by), ..service(name) };
        let boot = boot(&[
            service("web.service"),
            by("part.service", &["web.service"]),
            by("by-hand.service", &[]),
            by("with-it.service", &["by-hand.service"]),
            by("ring-a.service", &["ring-b.service"]),
            by("ring-b.service", &["ring-a.service"]),
            by("unknown.service", &["rescue.target"]),
            Unit { restore_policy: no(), ..by("unwanted.service", &[]) },
            Unit { restore_policy: no(), ..service("unwanted-and-enabled.service") },
        ]);
        let found = expected(&boot, &[]);
        let of = |name: &str| found.iter().find(|(n, _)| n == name).map(|(_, comes)| *comes);
        for (name, comes) in [
            ("web.service", Comes::ByItself),
            ("part.service", Comes::ByItself),
            ("by-hand.service", Comes::Started),
            ("with-it.service", Comes::Started),
            ("ring-a.service", Comes::Started),
            ("unknown.service", Comes::Started),
            ("unwanted.service", Comes::LeftDown),
            ("unwanted-and-enabled.service", Comes::ByItself),
        ] {
            assert_eq!(of(name), Some(comes), "{name}");
        }
    }

    #[test]
    fn a_container_comes_as_its_engine_or_its_unit_does() {
        let named = |unit: &str| Some(unit.to_owned());
        let with = |unit: &str, name| Container {
            unit: named(unit),
            removes_itself: true,
            ..container(Engine::Podman, name, Policy::No)
        };
        let all = [
            container(Engine::Docker, "always", Policy::Always),
            container(Engine::Docker, "by-hand", Policy::No),
            Container { restore_policy: no(), ..container(Engine::Docker, "unwanted", Policy::No) },
            Container {
                removes_itself: true,
                ..container(Engine::Docker, "thrown-away", Policy::No)
            },
            container(Engine::Podman, "podman-always", Policy::Always),
            container(Engine::Podman, "podman-until", Policy::UnlessStopped),
            with("db.service", "in-unit"),
            with("by-hand.service", "in-unit-by-hand"),
            with("gone.service", "in-no-unit"),
        ];
        let by_hand = Unit { wanted_by: vec![], ..service("by-hand.service") };
        let of = |boot: &Boot| {
            let found = expected(boot, &all);
            move |name: &str| {
                found.iter().find(|(n, _)| n.contains(&format!(" {name} "))).unwrap().1
            }
        };
        let without = of(&boot(&[service("db.service"), by_hand.clone()]));
        for (name, comes) in [
            ("always", Comes::ByItself),
            ("by-hand", Comes::Started),
            ("unwanted", Comes::LeftDown),
            ("thrown-away", Comes::Lost),
            ("podman-always", Comes::Started),
            ("podman-until", Comes::Started),
            ("in-unit", Comes::ByItself),
            ("in-unit-by-hand", Comes::Started),
            ("in-no-unit", Comes::Lost),
        ] {
            assert_eq!(without(name), comes, "{name}");
        }
        let restart = Unit {
            sub: "exited".to_owned(),
            service_type: "oneshot".to_owned(),
            ..service(PODMAN_RESTART)
        };
        let with_it = of(&boot(&[service("db.service"), by_hand, restart]));
        assert_eq!(with_it("podman-always"), Comes::ByItself);
        assert_eq!(with_it("podman-until"), Comes::Started);
    }

    #[test]
    fn what_was_made_at_run_time_is_lost_and_podmans_own_checks_are_not_told_of() {
        let transient = |name: &str| Unit {
            transient: true,
            wanted_by: vec![],
            file: String::new(),
            ..service(name)
        };
        let waiting = |sub: &str, name| Unit { sub: sub.to_owned(), ..transient(name) };
        let mut boot = boot(&[
            transient("run-u7.service"),
            waiting("waiting", "run-u8.timer"),
            waiting("elapsed", "run-u9.timer"),
            transient("db-0123456789ab-77.service"),
            transient("lockkeeper-user-1000-record.service"),
        ]);
        boot.machines.push(Machine { name: "debian".to_owned(), why: "started by hand" });
        let found = expected(&boot, &[container(Engine::Podman, "db", Policy::No)]);
        let lost: Vec<&str> = found
            .iter()
            .filter(|(_, comes)| *comes == Comes::Lost)
            .map(|(name, _)| name.as_str())
            .collect();
        assert_eq!(lost, ["run-u7.service", "run-u8.timer", "machine debian"]);
    }

    #[test]
    fn what_any_reboot_loses_is_at_risk_and_what_others_see_to_is_not() {
        let by_hand = |name: &str| Unit { wanted_by: vec![], ..service(name) };
        let mount = Unit { wanted_by: words(&["vault.service"]), ..service("srv-crypt.mount") };
        let of = |file: &str, name: &str| Unit { file: file.to_owned(), ..by_hand(name) };
        let import = Unit {
            sub: "exited".to_owned(),
            file_state: "static".to_owned(),
            ..by_hand("import.service")
        };
        let boot = boot(&[
            by_hand("report.service"),
            by_hand("vault.service"),
            mount,
            import,
            Unit { restore_policy: no(), ..by_hand("unwanted.service") },
            of("/run/systemd/system/made.service", "made.service"),
            of("/run/systemd/generator/sysv.service", "sysv.service"),
        ]);
        let joined = Container { lacks: Some("78a4e3".to_owned()), ..running("torrent") };
        let task = Container { starter: Some(Starter::Swarm), ..running("task") };
        let record = Record::of(String::new(), Timestamp::UNIX_EPOCH, &boot.units, &[joined, task]);
        let record = record.with_starters(&boot).spared(&Managers::default(), &[]);
        let rows = Outlook::of(&record, &boot).workloads;
        for (name, owner, comes, at_risk) in [
            ("report.service", Owner::Person, Comes::Started, false),
            ("vault.service", Owner::Person, Comes::LeftDown, true),
            ("srv-crypt.mount", Owner::Person, Comes::LeftDown, true),
            ("import.service", Owner::Job, Comes::LeftDown, true),
            ("unwanted.service", Owner::Person, Comes::LeftDown, false),
            ("made.service", Owner::Person, Comes::Lost, true),
            ("sysv.service", Owner::Person, Comes::Started, false),
            ("container torrent (docker)", Owner::Person, Comes::Lost, true),
            ("container task (docker)", Owner::Orchestrator, Comes::LeftDown, false),
        ] {
            let row = rows.iter().find(|row| row.name == name).unwrap();
            let found = (row.owner, row.comes, row.at_risk);
            assert_eq!(found, (Some(owner), comes, at_risk), "{row:?}");
        }
    }

    #[test]
    fn a_quadlet_of_roots_own_service_manager_is_looked_for_there() {
        let wiki = |by: &[&str]| Unit { wanted_by: words(by), ..service("wiki.service") };
        let own = Container {
            unit: Some("wiki.service".to_owned()),
            ..container(Engine::Podman, "systemd-wiki", Policy::No)
        };
        for (by, lingers, comes) in [
            (&["multi-user.target"][..], true, Comes::ByItself),
            (&["multi-user.target"], false, Comes::Lost),
            (&[], true, Comes::Lost),
        ] {
            let root = Some(Box::new(boot(&[wiki(by)])));
            let boot = Boot { root, root_lingers: lingers, ..boot(&[]) };
            let found = expected(&boot, std::slice::from_ref(&own));
            let name = "container systemd-wiki (podman)";
            assert!(found.contains(&(name.to_owned(), comes)), "{by:?} {lingers}: {found:?}");
        }
    }
}
