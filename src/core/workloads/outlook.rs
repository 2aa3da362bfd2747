//! What becomes of each workload in a reboot, said beforehand: by what the record would say of it, and what
//! pulls it in at boot.

use serde::{Deserialize, Serialize};

use super::{
    boot::{Boot, Comes, Machine},
    owner::{Owner, Starter},
    record::Record,
    restore_policy::Restore,
    risk,
};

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
    use crate::workloads::{
        boot::PODMAN_RESTART,
        cluster::Managers,
        container::{Container, testing::running},
        record::{Engine, Policy, Unit},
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
