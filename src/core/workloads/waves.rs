//! Groups stopped workloads into batches for restoring, so that units and containers are started in
//! the same interleaved order as before the reboot.

use jiff::Timestamp;

use super::record::Record;

/// A batch of workloads that are started together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Wave {
    /// The names of units to start together. systemd orders them itself.
    Units(Vec<String>),
    /// The indices of containers in the workload record.
    Containers(Vec<usize>),
}

/// Sorts `units` and `containers` (indices into the record) by their previous start time, and
/// groups consecutive workloads of the same kind into waves. Workloads without a known start time
/// come first, units before containers.
#[must_use]
pub fn waves(record: &Record, units: &[String], containers: &[usize]) -> Vec<Wave> {
    enum One<'a> {
        Unit(&'a String),
        Container(usize),
    }
    let started = |name: &String| -> Option<Timestamp> {
        record.units.iter().find(|unit| unit.name == *name)?.started
    };
    let units = units.iter().map(|name| (started(name), One::Unit(name)));
    let containers =
        containers.iter().map(|at| (record.containers[*at].started, One::Container(*at)));
    let mut all: Vec<(Option<Timestamp>, One<'_>)> = units.chain(containers).collect();
    all.sort_by_key(|(started, _)| *started);
    let mut waves = Vec::new();
    for (_, one) in all {
        match (one, waves.last_mut()) {
            (One::Unit(name), Some(Wave::Units(names))) => names.push(name.clone()),
            (One::Unit(name), _) => waves.push(Wave::Units(vec![name.clone()])),
            (One::Container(at), Some(Wave::Containers(places))) => places.push(at),
            (One::Container(at), _) => waves.push(Wave::Containers(vec![at])),
        }
    }
    waves
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workloads::{
        container::{Container, testing::running},
        record::Units,
        unit::{Unit, testing::service},
    };

    #[test]
    fn units_and_containers_are_started_in_the_order_of_before() {
        let at = |second: i64| Timestamp::from_second(second).ok();
        let unit = |name: &str, second| (name.to_owned(), Unit { since: second, ..service(name) });
        let units = Units::from([
            unit("app.service", at(30)),
            unit("old.service", at(1)),
            unit("unknown.service", None),
            unit("web.service", at(31)),
        ]);
        let container = |name: &str, second| Container { started: at(second), ..running(name) };
        let containers = [container("db", 10), container("cache", 20), container("proxy", 40)];
        let record = Record::of(String::new(), Timestamp::UNIX_EPOCH, &units, &containers);
        let named =
            |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
        let all: Vec<String> = units.keys().cloned().collect();
        assert_eq!(
            waves(&record, &all, &[0, 1, 2]),
            [
                Wave::Units(named(&["unknown.service", "old.service"])),
                Wave::Containers(vec![0, 1]),
                Wave::Units(named(&["app.service", "web.service"])),
                Wave::Containers(vec![2]),
            ]
        );
        assert_eq!(waves(&record, &[], &[1]), [Wave::Containers(vec![1])]);
        assert!(waves(&record, &[], &[]).is_empty());
    }
}
