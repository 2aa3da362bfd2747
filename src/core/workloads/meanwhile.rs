//! What has stopped running since the record was taken: packages are installed in the meantime, which takes
//! minutes. What they have stopped comes back; what people have stopped stays so.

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

/// What is seen of what was recorded and does not run any more.
#[derive(Clone, Debug, Default)]
pub struct Meanwhile {
    /// Those units, and all that they need.
    pub units: Units,
    /// Those containers, as far as they are still there.
    pub containers: Containers,
    /// The engines that were asked for them.
    pub asked: BTreeSet<Engine>,
    /// Since when each engine that has a service is at work.
    pub engines: BTreeMap<Engine, Timestamp>,
    /// When packages were changed last; not known where that cannot be determined.
    pub installed: Option<Timestamp>,
}

impl Record {
    /// The record without what people have stopped since it was taken, or what has ended by itself. Where it
    /// cannot be told who did, it stays in.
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

    /// What runs now, without the containers that somebody had stopped before `taken`, and that their engine
    /// has started when it was restarted itself.
    #[must_use]
    pub fn without_restarted(mut self, before: &Self, seen: &Meanwhile) -> Self {
        self.containers.retain(|own| {
            let stopped = |was: &Stopped| (was.engine, &was.name) == (own.engine, &own.name);
            let anew = seen.engines.get(&own.engine).filter(|at| **at > before.taken);
            // Docker is not active before it has started them.
            let by_engine = anew.zip(own.started).is_some_and(|(engine, own)| own <= *engine);
            !(by_engine && before.stopped.iter().any(stopped))
        });
        self
    }
}

impl Meanwhile {
    /// Somebody has stopped it, or it has ended by itself: and the boot does not start it either.
    fn unit_is_left(&self, was: &RecordedUnit, boot: &Boot, taken: Timestamp) -> bool {
        let Some(now) = self.units.get(&was.name) else { return false };
        if now.load != "loaded" || now.active != "inactive" || boot.starts(now) {
            return false;
        }
        // Packages disable nothing that they go on having.
        let disabled = was.starter == Some(Starter::Boot);
        disabled || !self.is_by_packages(now, taken, &mut BTreeSet::new())
    }

    /// Its package, or that of something it needs, may have stopped it.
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

    /// Somebody has stopped or removed it, or it has done its work: while its engine was at work.
    fn container_is_left(&self, was: &RecordedContainer, taken: Timestamp) -> bool {
        if !self.asked.contains(&was.engine) {
            return false;
        }
        let Some(now) = self.containers.get(&(was.engine, was.name.clone())) else {
            // Engines remove nothing by themselves.
            return !was.removes_itself;
        };
        let begun = self.engines.get(&was.engine).copied().unwrap_or(taken).max(taken);
        let ended = now.finished.is_some_and(|at| at > begun);
        // By itself with success, or by a signal.
        let asked = now.exit_code == 0 || now.exit_code > 128;
        ended && asked && !now.restarting && now.status != "paused"
    }
}

/// Whether a package has brought a unit's file, and may stop the unit: others do not know of it.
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

    /// The record is taken at 100; packages are installed until 200.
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
        // (now, what it needs, enabled before, it comes back)
        for (now, needed, was_enabled, back) in [
            (stopped(ADMINS, 150), docker(1), false, false),
            (stopped(PACKAGES, 150), docker(1), false, true),
            // Before the first package, and after the last one, only people are at work.
            (stopped(PACKAGES, 250), docker(1), false, false),
            (with_docker.clone(), docker(1), false, false),
            (with_docker.clone(), docker(149), false, true),
            (failed, docker(1), false, true),
            (enabled(stopped(ADMINS, 150)), docker(1), true, true),
            // Disabled since.
            (stopped(PACKAGES, 150), docker(1), true, false),
            // What has become of its file is for others to judge.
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
        // (now, since when its engine is at work, it comes back)
        for (now, engine, back) in [
            (Some(ended(150, 137)), 1, false),
            (Some(ended(150, 0)), 1, false),
            // It has crashed: perhaps because of what was installed.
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
            assert_eq!(unknown.containers.len(), 1, "its engine does not answer");
            let left = record.without_stopped(&nothing, &seen, &Boot::default());
            assert_eq!(!left.containers.is_empty(), back, "{now:?} {engine}");
            // Its engine may start it all the same: that is to be seen.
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
