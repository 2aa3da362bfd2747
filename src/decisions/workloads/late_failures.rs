//! Finds the services that fail after their update was confirmed.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};

use super::{
    failures::is_daemon,
    record::{SystemdUnit, Units, WorkloadRecord},
    restore_policy::RestoreMode,
    stop_reason::{WorkloadEvent, WorkloadEventKind, stop_reasons},
    workload_state::describe_unit_failure,
};

/// A service that has failed this often in [`LOOP_WINDOW`] is in a loop, even if it runs just now.
const FAILURES_OF_LOOP: usize = 3;
const LOOP_WINDOW: SignedDuration = SignedDuration::from_mins(15);

/// Returns a message for each of `units` that worked when `record` was confirmed, and now has failed
/// or loops. `events` are those of the units in this boot.
#[must_use]
pub fn find_failing_services(
    units: &Units,
    events: &[WorkloadEvent],
    record: &WorkloadRecord,
    (confirmed, now): (Timestamp, Timestamp),
) -> BTreeMap<String, String> {
    let ended_well = stop_reasons(events, confirmed);
    let is_watched =
        |unit: &&SystemdUnit| match record.units.iter().find(|own| own.name == unit.name) {
            Some(own) => own.restore == RestoreMode::Required && !own.in_restart_loop,
            None => is_daemon(unit) && !record.failing.contains(&unit.name),
        };
    let describe = |unit: &SystemdUnit| {
        let recent = events.iter().filter(|event| {
            (&event.name, event.kind) == (&unit.name, WorkloadEventKind::Failed)
                && event.at > confirmed
                && now.duration_since(event.at) < LOOP_WINDOW
        });
        let message = match recent.count() {
            _ if ended_well.contains_key(&unit.name) => return None,
            _ if unit.active == "failed" => describe_unit_failure(unit),
            // A start by hand resets the count of restarts.
            count @ FAILURES_OF_LOOP.. if unit.restarts > 0 => {
                format!(
                    "{} has failed {count} times in {} minutes",
                    unit.name,
                    LOOP_WINDOW.as_mins()
                )
            }
            _ => return None,
        };
        Some((unit.name.clone(), message))
    };
    units
        .values()
        .filter(|unit| unit.kind() == "service")
        .filter(is_watched)
        .filter_map(describe)
        .collect()
}

#[cfg(test)]
mod tests {
    use WorkloadEventKind::{Failed, Stopped};

    use super::*;
    use crate::unit::testing::running_service;

    #[test]
    fn a_crash_or_a_loop_counts_but_not_a_stop_or_one_restart() {
        let at = |secs| Timestamp::from_second(secs).unwrap();
        let one = |unit: SystemdUnit| Units::from([(unit.name.clone(), unit)]);
        let web = running_service("web.service");
        let record = WorkloadRecord::new(String::new(), at(0), &one(web.clone()), &[]);
        for (active, events, counts) in [
            ("failed", &[(120, Failed)][..], true),
            ("failed", &[(120, Failed), (121, Stopped)], false),
            ("active", &[(900, Failed)], false),
            ("active", &[(700, Failed), (800, Failed), (900, Failed)], true),
            ("active", &[(70, Failed), (80, Failed), (900, Failed)], false),
        ] {
            let now = one(SystemdUnit { active: active.to_owned(), restarts: 1, ..web.clone() });
            let event = |&(secs, kind): &(i64, _)| WorkloadEvent {
                name: web.name.clone(),
                at: at(secs),
                kind,
            };
            let events: Vec<_> = events.iter().map(event).collect();
            assert_eq!(
                find_failing_services(&now, &events, &record, (at(60), at(1000))).len(),
                usize::from(counts),
                "{events:?}"
            );
        }
    }
}
