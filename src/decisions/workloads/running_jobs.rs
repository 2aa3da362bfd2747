//! Finds running jobs that an update should wait for. A backup or deployment often stops a service
//! temporarily. If a reboot interrupted the job, the service would stay down, because the workload
//! record would not list it as running.

use jiff::Timestamp;
use lockkeeper_core::{
    cycle::verdict::{Verdict, VerdictCode},
    text,
};

use super::{
    record::WorkloadRecord,
    unit::{MAX_WAIT_FOR_JOB, SystemdUnit, Units},
};

/// Each attempt of a job gets the full wait, so only this many of them are waited for.
const MAX_AWAITED_ATTEMPTS: u32 = 3;

/// A job that has no unit of its own: one of cron's, or a Compose command that is changing containers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunningJob {
    pub name: String,
    pub started: Timestamp,
}

/// Returns a message for each activity that an update should wait for: services that are still
/// starting and, for a limited time, timers' jobs, `oneshot` services and `others`.
#[must_use]
pub fn describe_jobs_delaying_update(
    units: &Units,
    others: &[RunningJob],
    now: Timestamp,
) -> Vec<String> {
    let job = |name: &str, since: Timestamp| {
        let until = since.saturating_add(MAX_WAIT_FOR_JOB).unwrap_or(since);
        (now < until).then(|| {
            let (since, until) = (text::format_utc(since), text::format_utc(until));
            format!("{name} has been running since {since}; waiting for it until {until} at most")
        })
    };
    let unit = |unit: &SystemdUnit| match unit.since {
        Some(since) if unit.is_running_oneshot() || unit.is_timers_job() => {
            job(&unit.name, since).filter(|_| unit.restarts < MAX_AWAITED_ATTEMPTS)
        }
        _ => Some(unit.describe_state()),
    };
    let is_busy = |unit: &SystemdUnit| {
        unit.is_still_starting(Some(now)) || (unit.is_timers_job() && unit.sub == "running")
    };
    let units = units.values().filter(|unit| unit.is_workload() && is_busy(unit));
    units
        .filter_map(unit)
        .chain(others.iter().filter_map(|other| job(&other.name, other.started)))
        .collect()
}

/// Returns a message for each job of a timer or of `cron` that the reboot of the cycle with `record` should wait for. The
/// limit also applies to all of them together, and a job that has failed and is being retried does not count.
#[must_use]
pub fn describe_jobs_delaying_reboot(
    mut units: Units,
    cron: &[RunningJob],
    record: &WorkloadRecord,
    now: Timestamp,
) -> Vec<String> {
    let may_wait = now.duration_since(record.taken) < MAX_WAIT_FOR_JOB;
    units.retain(|name, unit| {
        may_wait && unit.sub == "running" && unit.restarts == 0 && !record.jobs.contains(name)
    });
    describe_jobs_delaying_update(&units, if may_wait { cron } else { &[] }, now)
}

/// Returns a verdict for each service that keeps every update waiting, and that no timeout will end.
pub fn endless_start_verdicts(units: &Units, now: Timestamp) -> impl Iterator<Item = Verdict> {
    let is_endless = move |unit: &&SystemdUnit| {
        unit.is_workload()
            && unit.has_no_start_timeout
            && unit.active == "activating"
            && unit.is_still_starting(Some(now))
            && !unit.is_running_oneshot()
            && !unit.is_timers_job()
    };
    units.values().filter(is_endless).map(|SystemdUnit { name, .. }| {
        let text = format!(
            "no update begins while {name} is starting, and it has no time limit: see what it \
             waits for (`systemctl status {}`), stop it, or add it to workloads.ignore",
            text::shell_quote(name)
        );
        Verdict::new(VerdictCode::UpdateWaits, text)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{
        record_taken_at, running_service, timestamp_at_second, to_strings, unit_in_state,
        units_by_name,
    };

    #[test]
    fn only_a_service_that_no_limit_ends_is_reported_at_once() {
        let starting = |name: &str, kind: &str, has_no_start_timeout| SystemdUnit {
            service_type: kind.to_owned(),
            has_no_start_timeout,
            ..unit_in_state(name, "activating", "start")
        };
        let units = units_by_name(&[
            starting("backup.service", "oneshot", true),
            starting("db.service", "notify", false),
            starting("share.service", "notify", true),
        ]);
        let verdicts: Vec<Verdict> =
            endless_start_verdicts(&units, Timestamp::UNIX_EPOCH).collect();
        assert!(
            matches!(&verdicts[..], [only] if only.text.contains("share.service") && only.since.is_none()),
            "{verdicts:?}"
        );
    }

    #[test]
    fn a_daemon_that_also_has_a_timer_delays_no_update() {
        let now = Timestamp::UNIX_EPOCH;
        for (wanted_by, restart, is_job) in [
            (&["multi-user.target"][..], "always", false),
            (&["multi-user.target"], "on-failure", true),
            (&["multi-user.target"], "no", true),
            (&[], "always", true),
        ] {
            let units = units_by_name(&[SystemdUnit {
                wanted_by: to_strings(wanted_by),
                restart: restart.to_owned(),
                triggered_by: to_strings(&["web.timer"]),
                since: Some(now),
                ..running_service("web.service")
            }]);
            let delays = describe_jobs_delaying_update(&units, &[], now);
            assert_eq!(delays.len(), usize::from(is_job), "{units:?}");
        }
    }

    #[test]
    fn a_job_that_keeps_restarting_stops_delaying_the_update() {
        let now = Timestamp::UNIX_EPOCH;
        for (restarts, waits) in [(0, true), (2, true), (3, false)] {
            let units = units_by_name(&[SystemdUnit {
                triggered_by: to_strings(&["backup.timer"]),
                since: Some(now),
                restarts,
                ..running_service("backup.service")
            }]);
            let delays = describe_jobs_delaying_update(&units, &[], now);
            assert_eq!(delays.len(), usize::from(waits), "{restarts}");
        }
    }

    #[test]
    fn a_reboot_waits_for_a_timers_job_within_limits() {
        let job = |since| SystemdUnit {
            triggered_by: to_strings(&["backup.timer"]),
            since: timestamp_at_second(since),
            ..running_service("backup.service")
        };
        // The record is taken at second 10,000.
        for (case, before, unit, now, waits) in [
            ("began during the installation", None, job(10_050), 10_100, true),
            ("began during the drain", Some(job(9990)), job(9990), 10_100, true),
            ("never ends, and was restarted", Some(job(0)), job(10_050), 10_100, false),
            ("is retried", None, SystemdUnit { restarts: 1, ..job(10_050) }, 10_100, false),
            ("follows other jobs", None, job(17_000), 17_200, false),
        ] {
            let record = record_taken_at(10_000, before.as_slice(), &[]);
            let now = timestamp_at_second(now).unwrap();
            let delays = describe_jobs_delaying_reboot(units_by_name(&[unit]), &[], &record, now);
            assert_eq!(delays.len(), usize::from(waits), "{case}");
        }
    }

    #[test]
    fn waiting_is_limited_for_jobs_but_not_for_starting_services() {
        let at = |second| Timestamp::from_second(second).unwrap();
        let starting = |name: &str, kind: &str| SystemdUnit {
            service_type: kind.to_owned(),
            since: Some(at(0)),
            ..unit_in_state(name, "activating", "start")
        };
        let units = units_by_name(&[
            starting("backup.service", "oneshot"),
            starting("db.service", "notify"),
            starting("lockkeeper-check.service", "oneshot"),
            SystemdUnit {
                triggered_by: to_strings(&["copy.timer"]),
                since: Some(at(0)),
                ..running_service("copy.service")
            },
            running_service("web.service"),
        ]);
        let compose = [RunningJob { name: "docker compose up -d".to_owned(), started: at(3600) }];
        let messages_at = |now| describe_jobs_delaying_update(&units, &compose, at(now));
        let db = "db.service is activating (start)";
        let until = |name: &str, since: &str, until: &str| {
            format!(
                "{name} has been running since 1970-01-01T{since}Z; waiting for it until 1970-01-01T{until}Z at most"
            )
        };
        let compose = until("docker compose up -d", "01:00:00", "03:00:00");
        assert_eq!(
            messages_at(7199),
            [
                until("backup.service", "00:00:00", "02:00:00"),
                until("copy.service", "00:00:00", "02:00:00"),
                db.to_owned(),
                compose.clone()
            ]
        );
        assert_eq!(messages_at(7200), [db.to_owned(), compose]);
        assert_eq!(messages_at(3 * 3600), [db]);
    }
}
