//! Groups stopped workloads into batches for restoring, so that units and containers are started in
//! the same interleaved order as before the reboot.

use jiff::Timestamp;

use super::record::WorkloadRecord;

/// A batch of workloads that are started together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StartWave {
    /// The names of units to start together. systemd orders them itself.
    Units(Vec<String>),
    /// The indices of containers in the workload record.
    Containers(Vec<usize>),
}

/// Sorts `units` and `containers` (indices into the record) by their previous start time, and
/// groups consecutive workloads of the same kind into waves. Workloads without a known start time
/// come first, units before containers.
#[must_use]
pub fn group_into_waves(
    record: &WorkloadRecord,
    units: &[String],
    containers: &[usize],
) -> Vec<StartWave> {
    let started = |name: &str| record.unit(name)?.started;
    let units = units.iter().map(|name| (started(name), StartWave::Units(vec![name.clone()])));
    let containers = containers
        .iter()
        .map(|at| (record.containers[*at].started, StartWave::Containers(vec![*at])));
    let mut all: Vec<(Option<Timestamp>, StartWave)> = units.chain(containers).collect();
    all.sort_by_key(|(started, _)| *started);
    let mut waves = Vec::new();
    for (_, next) in all {
        match (waves.last_mut(), next) {
            (Some(StartWave::Units(wave)), StartWave::Units(next)) => wave.extend(next),
            (Some(StartWave::Containers(wave)), StartWave::Containers(next)) => wave.extend(next),
            (_, next) => waves.push(next),
        }
    }
    waves
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        record::{Container, SystemdUnit},
        testing::{record_of, running_container, running_service, timestamp_at_second, to_strings},
    };

    #[test]
    fn units_and_containers_are_started_in_their_previous_order() {
        let unit = |name, since| SystemdUnit { since, ..running_service(name) };
        let units = [
            unit("app.service", timestamp_at_second(30)),
            unit("old.service", timestamp_at_second(1)),
            unit("unknown.service", None),
            unit("web.service", timestamp_at_second(31)),
        ];
        let container = |name: &str, second| Container {
            started: timestamp_at_second(second),
            ..running_container(name)
        };
        let containers = [container("db", 10), container("cache", 20), container("proxy", 40)];
        let record = record_of(&units, &containers);
        let all = units.map(|unit| unit.name);
        assert_eq!(
            group_into_waves(&record, &all, &[0, 1, 2]),
            [
                StartWave::Units(to_strings(&["unknown.service", "old.service"])),
                StartWave::Containers(vec![0, 1]),
                StartWave::Units(to_strings(&["app.service", "web.service"])),
                StartWave::Containers(vec![2]),
            ]
        );
        assert_eq!(group_into_waves(&record, &[], &[1]), [StartWave::Containers(vec![1])]);
        assert!(group_into_waves(&record, &[], &[]).is_empty());
    }
}
