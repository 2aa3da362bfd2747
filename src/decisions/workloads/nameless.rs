//! Handles containers with engine-generated names. A unit or script that runs such a container
//! creates a new one at each boot, and the old one remains. Starting the old one as well would add
//! one more copy with each update.

use std::collections::BTreeMap;

use super::{
    engine_commands::{ContainerKey, is_generated_container_name},
    record::{Container, RecordedContainer, WorkloadRecord},
    workload_state::ContainerMap,
};

/// Maps each stopped unnamed container in the record to the name of its replacement. A replacement
/// is a running unnamed container with the same image and command that was created after the record
/// was taken.
#[must_use]
pub fn find_unnamed_container_replacements(
    record: &WorkloadRecord,
    observed: &ContainerMap,
    running: &[Container],
) -> BTreeMap<ContainerKey, String> {
    let mut others = record.newly_created(running);
    others.retain(|other| is_generated_container_name(&other.name));
    let mut found = BTreeMap::new();
    for recorded in
        record.containers.iter().filter(|container| is_unnamed_container_down(container, observed))
    {
        let same = |other: &&Container| {
            (other.engine, &other.image, &other.command)
                == (recorded.engine, &recorded.image, &recorded.command)
        };
        if let Some(at) = others.iter().position(same) {
            found.insert(recorded.key(), others.swap_remove(at).name.clone());
        }
    }
    found
}

/// Returns whether the recorded container has an engine-generated name and is not running.
#[must_use]
pub fn is_unnamed_container_down(recorded: &RecordedContainer, observed: &ContainerMap) -> bool {
    let now = observed.get(&recorded.key());
    is_generated_container_name(&recorded.name)
        && !now.is_some_and(|now| now.running || now.restarting)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        record::SystemdUnit,
        testing::{
            containers_by_name, record_taken_at, running_container, running_service,
            timestamp_at_second, to_strings,
        },
        workload_state::{ObservedWorkloads, WorkloadState},
    };

    /// Returns a queue worker container that was created and started at `second`.
    fn sample_worker_container(name: &str, second: i64) -> Container {
        Container {
            id: format!("{name}-id"),
            image: "myqueue".to_owned(),
            command: to_strings(&["work"]),
            created: timestamp_at_second(second),
            started: timestamp_at_second(second),
            ..running_container(name)
        }
    }

    /// Returns the containers that lockkeeper would start after a boot that left `old` stopped and
    /// created `new`.
    fn containers_to_start(
        record: &WorkloadRecord,
        old: &[Container],
        new: &[Container],
    ) -> Vec<String> {
        let stopped = |container: &Container| Container {
            running: false,
            status: "exited".to_owned(),
            ..container.clone()
        };
        let containers = containers_by_name(&old.iter().map(stopped).collect::<Vec<_>>());
        let followed = find_unnamed_container_replacements(record, &containers, new);
        let now = ObservedWorkloads {
            containers,
            replacements: followed,
            ..ObservedWorkloads::default()
        };
        let down =
            record.containers.iter().filter(|recorded| match now.container_state(recorded) {
                WorkloadState::Down(_) => true,
                WorkloadState::Gone(_) => false,
                other => panic!("{recorded}: {other:?}"),
            });
        down.map(|recorded| recorded.name.clone()).collect()
    }

    #[test]
    fn engine_generated_names_are_recognised() {
        for (name, expected) in [
            ("brave_bohr", true),
            ("brave_bohr3", true),
            ("queue", false),
            ("shop-db-1", false),
            ("shop_db_1", false),
            ("_x", false),
        ] {
            assert_eq!(is_generated_container_name(name), expected, "{name}");
        }
    }

    #[test]
    fn unnamed_container_is_not_started_if_it_was_replaced() {
        let old =
            [sample_worker_container("brave_bohr", 1), sample_worker_container("calm_curie", 2)];
        let record = record_taken_at(100, &[], &old);
        let other = Container {
            command: to_strings(&["serve"]),
            ..sample_worker_container("deft_dirac", 200)
        };
        let before = sample_worker_container("eager_euler", 50);
        let named = sample_worker_container("worker", 200);
        assert_eq!(
            containers_to_start(&record, &old, &[other, before, named]),
            ["brave_bohr", "calm_curie"]
        );
        assert_eq!(
            containers_to_start(&record, &old, &[sample_worker_container("fond_fermi", 200)]),
            ["calm_curie"]
        );
        let both = [
            sample_worker_container("fond_fermi", 200),
            sample_worker_container("glad_gauss", 201),
        ];
        assert_eq!(containers_to_start(&record, &old, &both), [""; 0]);
    }

    #[test]
    fn unnamed_container_created_by_a_unit_is_left_to_that_unit() {
        let start = to_strings(&["/usr/bin/docker", "run", "myqueue"]);
        let unit = SystemdUnit {
            exec_start: vec![start],
            since: timestamp_at_second(30),
            ..running_service("queue.service")
        };
        let old =
            [sample_worker_container("brave_bohr", 1), sample_worker_container("calm_curie", 31)];
        let record = record_taken_at(100, &[unit], &old);
        assert_eq!(record.containers[1].unit.as_deref(), Some("queue.service"));
        assert_eq!(containers_to_start(&record, &old, &[]), ["brave_bohr"]);
    }
}
