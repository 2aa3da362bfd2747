//! Predicts what a reboot would do to each running workload, from the workload record and systemd's
//! dependency graph. `rebootctl workloads` and `rebootctl doctor` show the result.

use serde::{Deserialize, Serialize};

use super::{
    boot::{Boot, Comes, Machine},
    owner::{Owner, Starter},
    record::Record,
    restore_policy::Restore,
    risk,
};

/// A prediction of what a reboot would do to the workloads on this machine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outlook {
    /// One row for each running workload.
    pub workloads: Vec<Row>,
    /// Units that are already failing, and therefore will not count against an update.
    pub failing: Vec<String>,
    /// Problems that prevent taking the workload record, and therefore block updates.
    pub blocking: Vec<String>,
    /// Warnings about restore settings that are invalid or unreadable.
    #[serde(rename = "doubts")] pub doubts: Vec<String>,
    /// Other problems that any reboot could cause, and the users or engines that an update would
    /// skip.
    #[serde(default)]
    pub risks: Vec<String>,
    /// The administrator's health checks that are already failing, and therefore will not count
    /// against an update.
    #[serde(default)]
    pub checks: Vec<String>,
}

/// The reboot prediction for one workload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Row {
    /// The user who runs the workload, or `None` for a system workload.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// The workload's display name, such as `web.service` or `container db (docker)`.
    pub name: String,
    /// The party that is responsible for running the workload after a reboot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<Owner>,
    /// Whether and how the workload comes back after a reboot.
    #[serde(rename = "comes")] pub comes: Comes,
    /// The reason for the prediction, such as the unit that pulls the workload in. It also explains
    /// the owner.
    pub why: String,
    /// Whether the workload would stay down after a reboot although nobody configured that.
    #[serde(default)]
    pub at_risk: bool,
    /// Whether the workload must come back for the node to be healthy.
    pub restore: Restore,
}

impl Outlook {
    /// Predicts the effect of a reboot on the workloads in `record`, and on transient units, guest
    /// machines and manual mounts.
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
                row.why.push_str("; already unhealthy");
            }
            row
        });
        let lost = |name: String, starter, why: String| {
            let foreseen = Foreseen { starter: Some(starter), left: false };
            foreseen.row(name, (Comes::Lost, why), Restore::No)
        };
        let transient = boot.transient(record).map(|unit| {
            let why = "transient unit created by systemd-run".to_owned();
            lost(unit.name.clone(), Starter::Done, why)
        });
        let machines = boot.machines.iter().map(|Machine { name, why }| {
            lost(format!("machine {name}"), Starter::Nobody, (*why).to_owned())
        });
        let mounts = risk::mounted_by_hand(boot).map(|(place, kind)| {
            let why = format!("mounted by hand ({kind}), without a mount unit or an entry in /etc/fstab");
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

    /// Returns a message for each workload that any reboot would lose, and for each other risk.
    pub fn at_risk(&self) -> impl Iterator<Item = String> {
        let rows = self.workloads.iter().filter(|row| row.at_risk).map(|row| {
            let user = row.user.as_ref().map(|user| format!("{user}: ")).unwrap_or_default();
            format!("{user}{} does not come back after a reboot: {}", row.name, row.why)
        });
        rows.chain(self.risks.iter().cloned())
    }
}

/// The ownership facts about a workload that are needed to build its [`OutlookRow`].
struct Foreseen {
    starter: Option<Starter>,
    /// Whether lockkeeper must not start the workload.
    left: bool,
}

impl Foreseen {
    fn row(&self, name: String, (comes, why): (Comes, String), restore: Restore) -> Row {
        let starter = self.starter.unwrap_or(Starter::Nobody);
        let owner = starter.owner();
        // Workloads of orchestrators and job runners are not at risk: orchestrators restart theirs,
        // and a finished job need not come back.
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
