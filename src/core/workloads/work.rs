//! Finds running jobs that an update should wait for. A backup or deployment often stops a service
//! temporarily. If a reboot interrupted the job, the service would stay down, because the workload
//! record would not list it as running.

use jiff::{SignedDuration, Timestamp};

use super::unit::{Unit, Units};
use crate::text;

/// How long after its start a oneshot job or a Compose command is waited for. The limit exists
/// because some never finish.
const PATIENCE: SignedDuration = SignedDuration::from_hours(2);

/// A running Compose command that is changing containers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Process {
    /// The program and its arguments.
    pub command: Vec<String>,
    pub started: Timestamp,
}

/// Returns a message for each activity that an update should wait for: services that are still
/// starting and, for a limited time, `oneshot` jobs and Compose deployments.
#[must_use]
pub fn at_work(units: &Units, deployments: &[Process], now: Timestamp) -> Vec<String> {
    let job = |what: &str, since: Timestamp| {
        let until = since.saturating_add(PATIENCE).unwrap_or(since);
        (now < until).then(|| {
            let (since, until) = (text::utc(since), text::utc(until));
            format!("{what} has been running since {since}; waiting for it until {until} at most")
        })
    };
    let unit = |unit: &Unit| match unit.since {
        Some(since) if unit.is_job() => job(&unit.name, since),
        _ => Some(unit.state()),
    };
    let units = units.values().filter(|unit| unit.is_workload() && unit.still_starting(Some(now)));
    // One deployment often has two processes: Compose itself and the Docker CLI that launched it.
    let first = deployments.iter().min_by_key(|process| process.started);
    let compose =
        first.and_then(|first| job(&text::line(&first.command.join(" "), 120), first.started));
    units.filter_map(unit).chain(compose).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workloads::unit::testing::{service, words};

    #[test]
    fn a_job_is_waited_for_for_a_limited_time_and_what_is_starting_for_as_long_as_systemd_does() {
        let at = |second| Timestamp::from_second(second).unwrap();
        let starting = |name: &str, kind: &str| Unit {
            active: "activating".to_owned(),
            sub: "start".to_owned(),
            service_type: kind.to_owned(),
            since: Some(at(0)),
            ..service(name)
        };
        let units: Units = [
            starting("backup.service", "oneshot"),
            starting("db.service", "notify"),
            starting("lockkeeper-check.service", "oneshot"),
            service("web.service"),
        ]
        .map(|unit| (unit.name.clone(), unit))
        .into();
        let compose = |second| Process {
            command: words(&["docker", "compose", "up", "-d"]),
            started: at(second),
        };
        let of = |now| at_work(&units, &[compose(3601), compose(3600)], at(now));
        let db = "db.service is activating (start)";
        let until = |what: &str, since: &str, until: &str| {
            format!(
                "{what} has been running since 1970-01-01T{since}Z; waiting for it until 1970-01-01T{until}Z at most"
            )
        };
        let compose = until("docker compose up -d", "01:00:00", "03:00:00");
        assert_eq!(
            of(7199),
            [until("backup.service", "00:00:00", "02:00:00"), db.to_owned(), compose.clone()]
        );
        assert_eq!(of(7200), [db.to_owned(), compose]);
        assert_eq!(of(3 * 3600), [db]);

        let command = words(&["docker", "compose", "up", "a\n\u{1b}[2J", &"b".repeat(9000)]);
        let text = at_work(&Units::new(), &[Process { command, started: at(0) }], at(1)).concat();
        assert!(text.len() < 300 && !text.contains(char::is_control), "{text:?}");
    }
}
