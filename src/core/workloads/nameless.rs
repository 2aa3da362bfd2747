//! Handles containers with engine-generated names. A unit or script that runs such a container
//! creates a new one at each boot, and the old one remains. Starting the old one as well would add
//! one more copy with each update.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    record::{Container, Record, RecordedContainer},
    workload_state::Containers,
    wrapped::{Named, is_made_up},
};

/// Maps each stopped unnamed container in the record to the name of its replacement. A replacement
/// is a running unnamed container with the same image and command that was created after the record
/// was taken.
#[must_use]
pub fn followed(
    record: &Record,
    seen: &Containers,
    running: &[Container],
) -> BTreeMap<Named, String> {
    let known: BTreeSet<&str> = record.containers.iter().map(|own| own.id.as_str()).collect();
    let mut others: Vec<&Container> = running
        .iter()
        .filter(|other| !known.contains(other.id.as_str()) && is_made_up(&other.name))
        .filter(|other| other.created.is_some_and(|created| created > record.taken))
        .collect();
    let mut found = BTreeMap::new();
    for own in record.containers.iter().filter(|own| is_down(own, seen)) {
        let same = |other: &&Container| {
            (other.engine, &other.image, &other.command) == (own.engine, &own.image, &own.command)
        };
        if let Some(at) = others.iter().position(same) {
            found.insert((own.engine, own.name.clone()), others.swap_remove(at).name.clone());
        }
    }
    found
}

/// Returns whether the recorded container has an engine-generated name and is not running.
#[must_use]
pub fn is_down(own: &RecordedContainer, seen: &Containers) -> bool {
    let now = seen.get(&(own.engine, own.name.clone()));
    is_made_up(&own.name) && !now.is_some_and(|now| now.running || now.restarting)
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;

    use super::*;
    use crate::workloads::{
        container::testing::running,
        record::{Unit, Units},
        unit::testing::{service, words},
        workload_state::{Observed, WorkloadState},
    };

    fn at(second: i64) -> Option<Timestamp> {
        Timestamp::from_second(second).ok()
    }

    /// Returns a queue worker container that was created and started at `second`.
    fn worker(name: &str, second: i64) -> Container {
        Container {
            id: format!("{name}-id"),
            image: "myqueue".to_owned(),
            command: words(&["work"]),
            created: at(second),
            started: at(second),
            ..running(name)
        }
    }

    fn record(units: &[Unit], containers: &[Container]) -> Record {
        let units: Units = units.iter().map(|unit| (unit.name.clone(), unit.clone())).collect();
        Record::of(String::new(), at(100).unwrap(), &units, containers)
    }

    /// Returns the containers that lockkeeper would start after a boot that left `old` stopped and
    /// created `new`.
    fn started(record: &Record, old: &[Container], new: &[Container]) -> Vec<String> {
        let old = old.iter().map(|container| {
            let stopped =
                Container { running: false, status: "exited".to_owned(), ..container.clone() };
            ((container.engine, container.name.clone()), stopped)
        });
        let containers: Containers = old.collect();
        let followed = followed(record, &containers, new);
        let now = Observed { containers, followed, ..Observed::default() };
        let down = record.containers.iter().filter(|own| match now.container(own) {
            WorkloadState::Down(_) => true,
            WorkloadState::Gone(_) => false,
            other => panic!("{own}: {other:?}"),
        });
        down.map(|own| own.name.clone()).collect()
    }

    #[test]
    fn names_that_an_engine_makes_up_are_told_from_those_of_people() {
        for (name, expected) in [
            ("brave_bohr", true),
            ("brave_bohr3", true),
            ("queue", false),
            ("shop-db-1", false),
            ("shop_db_1", false),
            ("_x", false),
        ] {
            assert_eq!(is_made_up(name), expected, "{name}");
        }
    }

    #[test]
    fn a_container_without_a_name_is_not_started_beside_its_successor() {
        let old = [worker("brave_bohr", 1), worker("calm_curie", 2)];
        let record = record(&[], &old);
        let other = Container { command: words(&["serve"]), ..worker("deft_dirac", 200) };
        let before = worker("eager_euler", 50);
        let named = worker("worker", 200);
        assert_eq!(started(&record, &old, &[other, before, named]), ["brave_bohr", "calm_curie"]);
        assert_eq!(started(&record, &old, &[worker("fond_fermi", 200)]), ["calm_curie"]);
        let both = [worker("fond_fermi", 200), worker("glad_gauss", 201)];
        assert_eq!(started(&record, &old, &both), [""; 0]);
    }

    #[test]
    fn a_container_that_a_unit_makes_without_a_name_is_that_units_affair() {
        let start = words(&["/usr/bin/docker", "run", "myqueue"]);
        let unit = Unit { starts: vec![start], since: at(30), ..service("queue.service") };
        let old = [worker("brave_bohr", 1), worker("calm_curie", 31)];
        let record = record(&[unit], &old);
        assert_eq!(record.containers[1].unit.as_deref(), Some("queue.service"));
        assert_eq!(started(&record, &old, &[]), ["brave_bohr"]);
    }
}
