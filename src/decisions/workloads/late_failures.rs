//! Finds the services and containers that fail after their update was confirmed.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};

use super::{
    failures::{is_daemon, was_idle},
    record::{SystemdUnit, Units, WorkloadRecord},
    restore_policy::RestoreMode,
    stop_reason::{WorkloadEvent, WorkloadEventKind, stop_reasons},
    workload_state::describe_unit_failure,
};
use crate::{
    container::{Container, ContainerHealth},
    restart_loop::is_in_restart_loop,
};

/// A service that has failed this often in [`LOOP_WINDOW`] is in a loop, even if it runs just now.
const FAILURES_OF_LOOP: usize = 3;
const LOOP_WINDOW: SignedDuration = SignedDuration::from_mins(15);
/// A loop has ended once the service has run for this long, and for three times as long as between its failures.
const SHORTEST_RUN_AFTER_LOOP: SignedDuration = SignedDuration::from_mins(2);
pub const AUTOMATIC_ROLLBACK_PERIOD: SignedDuration = SignedDuration::from_hours(1);

/// Returns a message for each of `units` that worked when `record` was confirmed, and now has failed
/// or loops. `events` are those of the units in this boot.
#[must_use]
pub fn find_failing_services(
    units: &Units,
    events: &[WorkloadEvent],
    record: &WorkloadRecord,
    (confirmed, now): (Timestamp, Timestamp),
) -> BTreeMap<String, String> {
    let is_watched = |unit: &&SystemdUnit| match record.unit(&unit.name) {
        Some(recorded) => recorded.restore == RestoreMode::Required && !recorded.in_restart_loop,
        None => {
            is_daemon(unit)
                && !unit.is_init_script_without_daemon()
                && !record.failing.contains(&unit.name)
                && !was_idle(unit, record)
        }
    };
    let describe = |unit: &SystemdUnit| {
        Some((unit.name.clone(), describe_failure(unit, events, (confirmed, now))?))
    };
    units
        .values()
        .filter(|unit| unit.kind() == "service")
        .filter(is_watched)
        .filter_map(describe)
        .collect()
}

/// Describes the failure or the loop of `unit`, as far as the `events` after `since` show one.
pub(crate) fn describe_failure(
    unit: &SystemdUnit,
    events: &[WorkloadEvent],
    (since, now): (Timestamp, Timestamp),
) -> Option<String> {
    let mut recent: Vec<Timestamp> = failure_times(unit, events, since).collect();
    recent.retain(|at| now.duration_since(*at) < LOOP_WINDOW);
    let longest_run = recent.array_windows().map(|[one, next]| next.duration_since(*one)).max();
    let proof = SHORTEST_RUN_AFTER_LOOP.max(longest_run.unwrap_or_default() * 3);
    if unit.active == "active" && recent.last().is_some_and(|at| now.duration_since(*at) > proof) {
        recent.clear();
    }
    // A start by hand resets the count of restarts, and the failures before it are over.
    let since_start = unit.restarts as usize + usize::from(unit.is_awaiting_restart());
    let message = match recent.len().min(since_start) {
        // It stays failed when a person masks or deletes it.
        _ if matches!(unit.load.as_str(), "masked" | "not-found") => return None,
        _ if unit.active == "failed" => describe_unit_failure(unit),
        // The callers count this only for a service that has been seen with a process.
        _ if unit.is_init_script_without_daemon() => {
            format!("{} is active, but its daemon has ended", unit.name)
        }
        count @ FAILURES_OF_LOOP.. => {
            format!("{} has failed {count} times in {} minutes", unit.name, LOOP_WINDOW.as_mins())
        }
        _ => return None,
    };
    (!stop_reasons(events, since).contains_key(&unit.name)).then_some(message)
}

/// Says how `container` has failed since its update was `confirmed`, if it has: `keeps restarting`. What a
/// stop or a reboot leaves behind does not count. A failing health check often has a cause elsewhere, so it
/// counts only soon after the update, or if the container `was_failing` already.
#[must_use]
pub fn describe_crash(
    container: &Container,
    was_failing: bool,
    (confirmed, booted, now): (Timestamp, Timestamp, Timestamp),
) -> Option<String> {
    let Container { started, finished, exit_code, .. } = *container;
    let uptime = started.map_or_default(|at| now.duration_since(at).unsigned_abs());
    if !container.is_started() {
        let has_crashed = !container.is_kept_up()
            && (![0, 137, 143, 255].contains(&exit_code) || container.was_ended_by_force())
            && finished.is_some_and(|at| at > confirmed && (was_failing || at > booted));
        return has_crashed.then(|| format!("has exited with status {exit_code}"));
    }
    if keeps_restarting(container, now) {
        return Some("keeps restarting".to_owned());
    }
    let counts = was_failing || now.duration_since(confirmed) <= AUTOMATIC_ROLLBACK_PERIOD;
    (counts
        && container.health == ContainerHealth::Unhealthy
        && !container.is_still_starting(uptime))
    .then(|| "is unhealthy".to_owned())
}

pub(crate) fn keeps_restarting(container: &Container, now: Timestamp) -> bool {
    container.restarts as usize >= FAILURES_OF_LOOP
        && (container.restarting || is_in_restart_loop(container.restarts, container.started, now))
}

fn failure_times(
    unit: &SystemdUnit,
    events: &[WorkloadEvent],
    since: Timestamp,
) -> impl Iterator<Item = Timestamp> {
    let is_failure = move |event: &&WorkloadEvent| {
        (&event.name, event.kind) == (&unit.name, WorkloadEventKind::Failed) && event.at > since
    };
    events.iter().filter(is_failure).map(|event| event.at)
}

/// Returns whether the failure of `unit` is like a failed health check: it came soon after the update was
/// `confirmed`, and since then no person has started or stopped the unit. Until the `latest` change was
/// confirmed, lockkeeper itself has started what had failed.
#[must_use]
pub fn has_failed_by_itself(
    unit: &SystemdUnit,
    events: &[WorkloadEvent],
    (confirmed, latest, now): (Timestamp, Timestamp, Timestamp),
) -> bool {
    let mut starts = 0;
    for event in events.iter().filter(|event| event.name == unit.name && event.at > confirmed) {
        match event.kind {
            WorkloadEventKind::Started => starts += u32::from(event.at > latest),
            // certbot and logrotate reload services. An edit is found by its file.
            WorkloadEventKind::Reloaded | WorkloadEventKind::Failed => {}
            // A restart by hand first ends the service cleanly.
            WorkloadEventKind::Completed
            | WorkloadEventKind::Stopped
            | WorkloadEventKind::Removed => return false,
        }
    }
    let is_soon = |at: Timestamp| at.duration_since(confirmed) <= AUTOMATIC_ROLLBACK_PERIOD;
    // One crash that systemd has made up for says nothing about a failure on the next day.
    let failed = failure_times(unit, events, confirmed).last();
    starts <= unit.restarts
        && failed.or(unit.is_init_script_without_daemon().then_some(now)).is_some_and(is_soon)
}

#[cfg(test)]
mod tests {
    use WorkloadEventKind::{Failed, Reloaded, Started, Stopped};

    use super::*;
    use crate::{
        container::RestartPolicy,
        testing::{
            record_of, running_container, running_service, units_by_name, web_service_events,
        },
    };

    #[test]
    fn only_an_untouched_service_that_fails_in_the_first_hour_has_failed_by_itself() {
        for (restarts, events, expected) in [
            (0, &[(120, Failed)][..], true),
            (
                2,
                &[(120, Failed), (121, Started), (130, Failed), (131, Started), (140, Failed)],
                true,
            ),
            (0, &[(30, Stopped), (31, Started), (120, Failed)], true),
            (0, &[(3700, Failed)], false),
            (0, &[(100, Stopped), (101, Started), (120, Failed)], false),
            (0, &[(100, Reloaded), (120, Failed)], true),
            (0, &[(120, Failed), (200, Started), (210, Failed)], false),
            // The cycle of a later change has started it.
            (0, &[(70, Failed), (80, Started), (120, Failed)], true),
            (0, &[], false),
        ] {
            let at = |secs| Timestamp::from_second(secs).unwrap();
            let unit = SystemdUnit { restarts, ..running_service("web.service") };
            let events = web_service_events(events);
            assert_eq!(
                has_failed_by_itself(&unit, &events, (at(60), at(90), at(4000))),
                expected,
                "{events:?}"
            );
        }
    }

    #[test]
    fn a_crash_or_a_loop_counts_but_not_a_stop_or_one_restart() {
        let at = |secs| Timestamp::from_second(secs).unwrap();
        let web = || running_service("web.service");
        let record = record_of(&[web()], &[]);
        let three = [(700, Failed), (800, Failed), (900, Failed)];
        for ((active, sub), restarts, events, counts) in [
            (("failed", "failed"), 0, &[(120, Failed)][..], true),
            (("failed", "failed"), 0, &[(120, Failed), (121, Stopped)], false),
            (("active", "running"), 1, &[(900, Failed)], false),
            (("active", "running"), 3, &three, true),
            (("activating", "auto-restart"), 2, &three, true),
            (("active", "running"), 3, &[(70, Failed), (80, Failed), (900, Failed)], false),
            // Its file was repaired, and systemd's next attempt has worked.
            (("active", "running"), 3, &[(700, Failed), (705, Failed), (710, Failed)], false),
            // A person has repaired and started it before its last crash.
            (("active", "running"), 1, &three, false),
        ] {
            let (active, sub) = (active.to_owned(), sub.to_owned());
            let now = units_by_name(&[SystemdUnit { active, sub, restarts, ..web() }]);
            let events = web_service_events(events);
            assert_eq!(
                find_failing_services(&now, &events, &record, (at(60), at(1000))).len(),
                usize::from(counts),
                "{events:?}"
            );
        }
    }

    #[test]
    fn a_container_has_crashed_only_if_no_stop_reboot_or_slow_start_explains_it() {
        let at = |minutes: i64| Timestamp::from_second(minutes * 60).unwrap();
        let running = || running_container("web");
        let exited = |exit_code, minutes| Container {
            running: false,
            status: "exited".to_owned(),
            exit_code,
            finished: Some(at(minutes)),
            ..running()
        };
        let restarted =
            |restarts, minutes| Container { restarts, started: Some(at(minutes)), ..running() };
        let unhealthy = || Container { health: ContainerHealth::Unhealthy, ..running() };
        // The update was confirmed at minute 10, and the machine has booted at minute 20.
        for (container, was_failing, now, expected) in [
            (exited(1, 30), false, 40, Some("has exited with status 1")),
            (exited(1, 19), false, 40, None),
            (exited(1, 19), true, 40, Some("has exited with status 1")),
            (exited(0, 30), false, 40, None),
            (exited(143, 30), false, 40, None),
            (exited(255, 30), false, 40, None),
            (
                Container { was_out_of_memory: true, ..exited(137, 30) },
                false,
                40,
                Some("has exited with status 137"),
            ),
            (Container { health: ContainerHealth::Unhealthy, ..exited(0, 30) }, false, 40, None),
            (
                Container {
                    engine: crate::container::ContainerEngine::Podman,
                    health: ContainerHealth::Unhealthy,
                    ..exited(0, 30)
                },
                false,
                40,
                Some("has exited with status 0"),
            ),
            (Container { policy: RestartPolicy::Always, ..exited(1, 30) }, false, 40, None),
            (restarted(3, 40), false, 40, Some("keeps restarting")),
            (restarted(2, 40), false, 40, None),
            (restarted(9, 21), false, 400, None),
            (unhealthy(), false, 70, Some("is unhealthy")),
            (unhealthy(), false, 71, None),
            (unhealthy(), true, 71, Some("is unhealthy")),
        ] {
            assert_eq!(
                describe_crash(&container, was_failing, (at(10), at(20), at(now))).as_deref(),
                expected,
                "{container:?}"
            );
        }
    }
}
