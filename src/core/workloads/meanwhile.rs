//! Updates the workload record after packages have been installed, which can take minutes.
//! Workloads that package scripts stopped in that time are restored later, while workloads that
//! users stopped stay down.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use jiff::Timestamp;

use super::{
    boot::Boot,
    owner::Starter,
    record::{Engine, Record, RecordedContainer, RecordedUnit, Stopped, Unit, Units},
    workload_state::Containers,
};

/// The state, after package installation, of the recorded workloads that are no longer running.
#[derive(Clone, Debug, Default)]
pub struct Meanwhile {
    /// The recorded units that are no longer running, and their dependencies.
    pub units: Units,
    /// The recorded containers that are no longer running but still exist.
    pub containers: Containers,
    /// The container engines that were queried successfully.
    pub asked: BTreeSet<Engine>,
    /// When the service of each container engine was started. Engines without a service are absent.
    pub engines: BTreeMap<Engine, Timestamp>,
    /// When the package database was last modified, or `None` if that cannot be determined.
    pub installed: Option<Timestamp>,
}

impl Record {
    /// Removes from the record the workloads that users stopped, or that exited on their own, since
    /// the record was taken. A workload stays in the record if it is unclear who stopped it.
    #[must_use]
    pub fn without_stopped(mut self, now: &Self, seen: &Meanwhile, boot: &Boot) -> Self {
        let taken = self.taken;
        let mut left = BTreeSet::new();
        self.units.retain(|unit| {
            let runs = now.units.iter().any(|other| other.name == unit.name);
            let stays = runs || !seen.unit_is_left(unit, boot, taken);
            if !stays {
                left.insert(unit.name.clone());
            }
            stays
        });
        let (kept, ended) = self.containers.into_iter().partition(|own| {
            let same =
                |other: &RecordedContainer| (other.engine, &other.name) == (own.engine, &own.name);
            now.containers.iter().any(same)
                || match &own.unit {
                    Some(unit) => !left.contains(unit),
                    None => !seen.container_is_left(own, taken),
                }
        });
        self.containers = kept;
        let ended: Vec<RecordedContainer> = ended;
        let ended = ended.into_iter().map(|own| Stopped { engine: own.engine, name: own.name });
        self.stopped.extend(ended.filter(|own| now.stopped.contains(own)));
        Self { settled: true, ..self }
    }

    /// Removes the containers that were stopped in the record `before` and run now only because
    /// their engine was restarted. `self` is the record of the currently running workloads.
    #[must_use]
    pub fn without_restarted(mut self, before: &Self, seen: &Meanwhile) -> Self {
        self.containers.retain(|own| {
            let stopped = |was: &Stopped| (was.engine, &was.name) == (own.engine, &own.name);
            let anew = seen.engines.get(&own.engine).filter(|at| **at > before.taken);
            // Docker's service becomes active only after Docker has started its containers.
            let by_engine = anew.zip(own.started).is_some_and(|(engine, own)| own <= *engine);
            !(by_engine && before.stopped.iter().any(stopped))
        });
        self
    }
}

impl Meanwhile {
    /// Returns whether a unit should stay down: a user stopped it or it exited on its own, and it
    /// is not started at boot.
    fn unit_is_left(&self, was: &RecordedUnit, boot: &Boot, taken: Timestamp) -> bool {
        let Some(now) = self.units.get(&was.name) else { return false };
        if now.load != "loaded" || now.active != "inactive" || boot.starts(now) {
            return false;
        }
        // Packages do not disable units that they still ship, so a user must have disabled this
        // unit.
        let disabled = was.starter == Some(Starter::Boot);
        disabled || !self.is_by_packages(now, taken, &mut BTreeSet::new())
    }

    /// Returns whether the unit may have been stopped by its own package, or by the package of one
    /// of its dependencies.
    fn is_by_packages<'a>(
        &'a self,
        unit: &'a Unit,
        taken: Timestamp,
        known: &mut BTreeSet<&'a str>,
    ) -> bool {
        if !known.insert(&unit.name) {
            return false;
        }
        let while_installed = unit
            .since
            .is_none_or(|at| at > taken && self.installed.is_none_or(|installed| at <= installed));
        let needed = unit.needs.iter().filter_map(|name| self.units.get(name));
        (while_installed && is_of_a_package(&unit.file))
            || needed.into_iter().any(|other| self.is_by_packages(other, taken, known))
    }

    /// Returns whether a container should stay down: a user stopped or removed it, or it ran to
    /// completion, while its engine was running.
    fn container_is_left(&self, was: &RecordedContainer, taken: Timestamp) -> bool {
        if !self.asked.contains(&was.engine) {
            return false;
        }
        let Some(now) = self.containers.get(&(was.engine, was.name.clone())) else {
            // Engines remove only `--rm` containers automatically, so a user removed any other.
            return !was.removes_itself;
        };
        let begun = self.engines.get(&was.engine).copied().unwrap_or(taken).max(taken);
        let ended = now.finished.is_some_and(|at| at > begun);
        // The container exited successfully or was stopped by a signal.
        let asked = now.exit_code == 0 || now.exit_code > 128;
        ended && asked && !now.restarting && now.status != "paused"
    }
}

/// Returns whether a unit file is in a directory that packages install to. Only the package that
/// ships a unit knows about it and may stop it.
fn is_of_a_package(file: &str) -> bool {
    let file = Path::new(file);
    let below = |folder| file.starts_with(folder);
    (below("/usr") && !below("/usr/local")) || below("/lib") || below("/etc/init.d")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workloads::{
        container::{Container, Policy, testing::running},
        unit::testing::{service, words},
    };

    const ADMINS: &str = "/etc/systemd/system/own.service";
    const PACKAGES: &str = "/usr/lib/systemd/system/own.service";

    fn at(second: i64) -> Option<Timestamp> {
        Timestamp::from_second(second).ok()
    }

    fn record(units: &Units, containers: &[Container], boot: &Boot) -> Record {
        Record::of(String::new(), at(100).unwrap(), units, containers).with_starters(boot)
    }

    fn units(all: &[&Unit]) -> Units {
        all.iter().map(|unit| (unit.name.clone(), (*unit).clone())).collect()
    }

    /// The record is taken at second 100, and packages are installed until second 200.
    #[test]
    fn a_unit_that_people_have_stopped_stays_so_and_one_that_packages_have_stopped_comes_back() {
        let stopped = |file: &str, second: i64| Unit {
            active: "inactive".to_owned(),
            sub: "dead".to_owned(),
            wanted_by: Vec::new(),
            file: file.to_owned(),
            since: at(second),
            ..service("own.service")
        };
        let enabled = |unit: Unit| Unit { wanted_by: words(&["multi-user.target"]), ..unit };
        let failed = Unit { active: "failed".to_owned(), ..stopped(ADMINS, 150) };
        let with_docker = Unit { needs: words(&["docker.service"]), ..stopped(ADMINS, 150) };
        let docker = |second| Unit { since: at(second), ..service("docker.service") };
        // (current unit, its dependency, was enabled before, is restored)
        for (now, needed, was_enabled, back) in [
            (stopped(ADMINS, 150), docker(1), false, false),
            (stopped(PACKAGES, 150), docker(1), false, true),
            // A stop before or after the package installation can only come from a user.
            (stopped(PACKAGES, 250), docker(1), false, false),
            (with_docker.clone(), docker(1), false, false),
            (with_docker.clone(), docker(149), false, true),
            (failed, docker(1), false, true),
            (enabled(stopped(ADMINS, 150)), docker(1), true, true),
            // The unit was disabled after the record was taken.
            (stopped(PACKAGES, 150), docker(1), true, false),
            // A unit whose file is gone stays in the record. The health check deals with it later.
            (Unit { load: "not-found".to_owned(), ..stopped(ADMINS, 150) }, docker(1), true, true),
        ] {
            let by = if was_enabled { words(&["multi-user.target"]) } else { Vec::new() };
            let before = Unit { wanted_by: by, file: now.file.clone(), ..service("own.service") };
            let boot = Boot {
                units: units(&[&before]),
                default: "multi-user.target".to_owned(),
                ..Boot::default()
            };
            let record = record(&boot.units, &[], &boot);
            let seen = Meanwhile {
                units: units(&[&now, &needed]),
                installed: at(200),
                ..Meanwhile::default()
            };
            let boot = Boot { units: Units::new(), ..boot };
            let nothing = Record { units: Vec::new(), ..record.clone() };
            let left = record.without_stopped(&nothing, &seen, &boot);
            assert_eq!(!left.units.is_empty(), back, "{now:?} {needed:?}");
            assert!(left.settled);
        }
    }

    #[test]
    fn a_container_that_people_have_stopped_stays_so_and_one_that_went_with_its_engine_comes_back()
    {
        let before = Container { policy: Policy::Always, ..running("shop") };
        let ended = |second, code| Container {
            running: false,
            status: "exited".to_owned(),
            finished: at(second),
            exit_code: code,
            ..before.clone()
        };
        // (current container, start time of its engine, is restored)
        for (now, engine, back) in [
            (Some(ended(150, 137)), 1, false),
            (Some(ended(150, 0)), 1, false),
            // The container crashed, possibly because of the installed packages.
            (Some(ended(150, 1)), 1, true),
            (Some(ended(150, 137)), 160, true),
            (Some(ended(170, 137)), 160, false),
            (None, 1, false),
        ] {
            let record = record(&Units::new(), std::slice::from_ref(&before), &Boot::default());
            let stopped =
                now.iter().map(|_| Stopped { engine: Engine::Docker, name: "shop".to_owned() });
            let nothing = Record { containers: Vec::new(), ..record.clone() };
            let nothing = nothing.with_stopped(stopped.collect());
            let there = now.iter().map(|now| ((now.engine, now.name.clone()), now.clone()));
            let seen = Meanwhile {
                containers: there.collect(),
                asked: BTreeSet::from([Engine::Docker]),
                engines: BTreeMap::from([(Engine::Docker, at(engine).unwrap())]),
                ..Meanwhile::default()
            };
            let silent = Meanwhile { asked: BTreeSet::new(), ..seen.clone() };
            let unknown = record.clone().without_stopped(&nothing, &silent, &Boot::default());
            assert_eq!(unknown.containers.len(), 1, "the container stays in the record if its engine does not respond");
            let left = record.without_stopped(&nothing, &seen, &Boot::default());
            assert_eq!(!left.containers.is_empty(), back, "{now:?} {engine}");
            // The container is recorded as stopped, to detect later whether its engine starts it
            // anyway.
            assert_eq!(left.stopped.len(), usize::from(!back && now.is_some()), "{now:?} {engine}");
        }
    }

    #[test]
    fn what_an_engine_has_started_with_itself_still_counts_as_stopped() {
        let shop = |second| Container { started: at(second), ..running("shop") };
        let stopped = vec![Stopped { engine: Engine::Docker, name: "shop".to_owned() }];
        let before = record(&Units::new(), &[], &Boot::default()).with_stopped(stopped);
        for (engine, started, by_hand) in [(1, 150, true), (150, 149, false), (150, 170, true)] {
            let now = record(&Units::new(), &[shop(started)], &Boot::default());
            let engines = BTreeMap::from([(Engine::Docker, at(engine).unwrap())]);
            let seen = Meanwhile { engines, ..Meanwhile::default() };
            let record = before.clone().with_news(now.without_restarted(&before, &seen));
            assert_eq!(record.stopped.is_empty(), by_hand, "{engine} {started}");
            assert_eq!(record.containers.len(), usize::from(by_hand), "{engine} {started}");
        }
    }
}
