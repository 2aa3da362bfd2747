//! Determines from journal and container engine events why a workload is not running. A workload
//! that a user stopped or removed since the boot, or that ran to completion, is neither reported as
//! missing nor started again.

use std::collections::BTreeMap;

use jiff::Timestamp;

/// An event in the life of a workload, from systemd's journal or a container engine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WorkloadEvent {
    /// The workload's display name, such as `web.service` or `container db (docker)`.
    pub name: String,
    pub at: Timestamp,
    pub kind: WorkloadEventKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WorkloadEventKind {
    Started,
    /// The workload was stopped on request.
    Stopped,
    /// The workload exited successfully on its own.
    Completed,
    /// The workload exited with an error on its own.
    Failed,
    /// It was told to read its configuration again.
    Reloaded,
    Removed,
}

/// A legitimate reason for a workload not to be running.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopReason {
    /// A user stopped the workload.
    Stopped,
    /// A user removed the workload.
    Removed,
    /// The workload ran to completion.
    Completed,
}

impl StopReason {
    /// Returns the phrase that follows the workload's name in a message.
    #[must_use]
    pub const fn description(self) -> &'static str {
        match self {
            Self::Stopped => "has since been stopped manually",
            Self::Removed => "has since been removed manually",
            Self::Completed => "has finished successfully",
        }
    }
}

/// Returns the time after which stops are attributed to users rather than to package scripts or a
/// shutdown.
///
/// `restored` is when the boot reached `basic.target`, or when the workloads stopped by packages
/// were restored. It is ignored unless it is later than `taken`, the time of the record, because it
/// then comes from another cycle or from a wrong clock.
#[must_use]
pub fn manual_stop_cutoff(taken: Timestamp, restored: Option<Timestamp>) -> Option<Timestamp> {
    restored.filter(|restored| *restored > taken)
}

/// Returns why and when each workload stopped, based on its last event after `since`.
#[must_use]
pub fn stop_reasons(
    events: &[WorkloadEvent],
    since: Timestamp,
) -> BTreeMap<String, (StopReason, Timestamp)> {
    let mut reasons = BTreeMap::new();
    for WorkloadEvent { name, at, kind: event } in events.iter().filter(|note| note.at > since) {
        let reason = match event {
            WorkloadEventKind::Stopped => StopReason::Stopped,
            WorkloadEventKind::Removed => StopReason::Removed,
            WorkloadEventKind::Completed => StopReason::Completed,
            WorkloadEventKind::Reloaded => continue,
            WorkloadEventKind::Started | WorkloadEventKind::Failed => {
                reasons.remove(name);
                continue;
            }
        };
        reasons.insert(name.clone(), (reason, *at));
    }
    reasons
}

/// Returns the names of the workloads whose last event up to `until` was a failure.
#[must_use]
pub fn workloads_failed_before(events: &[WorkloadEvent], until: Timestamp) -> Vec<String> {
    let last: BTreeMap<&str, WorkloadEventKind> = events
        .iter()
        .filter(|note| note.at <= until && note.kind != WorkloadEventKind::Reloaded)
        .map(|note| (note.name.as_str(), note.kind))
        .collect();
    let failed = last.into_iter().filter(|(_, event)| *event == WorkloadEventKind::Failed);
    failed.map(|(name, _)| name.to_owned()).collect()
}

/// Returns whether the last run of the workload `name` that has ended by itself has succeeded.
#[must_use]
pub fn has_last_run_succeeded(events: &[WorkloadEvent], name: &str) -> bool {
    use WorkloadEventKind::{Completed, Failed};
    let mut kinds = events.iter().filter(|event| event.name == name).map(|event| event.kind);
    kinds.rfind(|kind| matches!(kind, Completed | Failed)) == Some(Completed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        container::{Container, RestartPolicy},
        owner::WorkloadStarter,
        record::{RecordedUnit, SystemdUnit},
        testing::{
            record_of, running_container, running_service, timestamp_at_second, web_service_events,
        },
        workload_state::{ObservedWorkloads, WorkloadState},
    };

    fn sample_web_workload_events(events: &[WorkloadEventKind]) -> Vec<WorkloadEvent> {
        web_service_events(&(1..).zip(events.iter().copied()).collect::<Vec<_>>())
    }

    #[test]
    fn last_event_since_boot_determines_the_stop_reason() {
        use WorkloadEventKind::{Completed, Failed, Removed, Started, Stopped};
        for (events, expected) in [
            (vec![], None),
            (vec![Started], None),
            (vec![Started, Completed, Stopped], Some(StopReason::Stopped)),
            (vec![Started, Failed, Stopped], Some(StopReason::Stopped)),
            (vec![Started, Completed], Some(StopReason::Completed)),
            (vec![Started, Failed], None),
            (vec![Started, Stopped, Started], None),
            (vec![Started, Stopped, Removed], Some(StopReason::Removed)),
        ] {
            let reason_since = |since| {
                let since = Timestamp::from_second(since).unwrap();
                stop_reasons(&sample_web_workload_events(&events), since)
                    .remove("web.service")
                    .map(|(end, _)| end)
            };
            assert_eq!(reason_since(0), expected, "{events:?}");
            assert_eq!(reason_since(10), None, "{events:?}: before the boot");
        }
    }

    #[test]
    fn restore_time_from_an_earlier_cycle_is_ignored() {
        let at = |second: i64| Timestamp::from_second(second).unwrap();
        for (restored, expected) in [(None, None), (Some(50), None), (Some(150), Some(at(150)))] {
            assert_eq!(manual_stop_cutoff(at(100), restored.map(at)), expected, "{restored:?}");
        }
    }

    #[test]
    fn last_event_before_the_record_determines_earlier_failure() {
        use WorkloadEventKind::{Failed, Started};
        for (events, until, failed) in [
            (vec![Started, Failed], 9, true),
            (vec![Started, Failed], 1, false),
            (vec![Failed, Started], 9, false),
            (vec![], 9, false),
        ] {
            let names = workloads_failed_before(
                &sample_web_workload_events(&events),
                Timestamp::from_second(until).unwrap(),
            );
            assert_eq!(!names.is_empty(), failed, "{events:?}");
        }
    }

    #[test]
    fn legitimately_stopped_workload_is_not_missing() {
        let down = SystemdUnit { active: "inactive".to_owned(), ..running_service("a.service") };
        let now = |unit: &SystemdUnit, end: Option<StopReason>| ObservedWorkloads {
            units: [(unit.name.clone(), unit.clone())].into(),
            stop_reasons: end.map(|end| (unit.name.clone(), end)).into_iter().collect(),
            ..ObservedWorkloads::default()
        };
        let record = |starter| {
            let record = record_of(&[running_service("a.service")], &[]);
            RecordedUnit { starter: Some(starter), ..record.units[0].clone() }
        };
        let needed = SystemdUnit { stop_when_unneeded: true, ..down.clone() };
        for (unit, end, starter, missed) in [
            (&down, None, WorkloadStarter::Nobody, true),
            (&down, Some(StopReason::Stopped), WorkloadStarter::Boot, false),
            (&down, Some(StopReason::Completed), WorkloadStarter::Nobody, false),
            // A unit that starts at boot is expected to keep running.
            (&down, Some(StopReason::Completed), WorkloadStarter::Boot, true),
            (&needed, None, WorkloadStarter::Nobody, false),
        ] {
            let state = now(unit, end).unit_state(&record(starter));
            let is_down = matches!(state, WorkloadState::Down(_));
            assert_eq!(is_down, missed, "{end:?} {starter:?}: {state:?}");
        }
        let exited = Container {
            running: false,
            status: "exited".to_owned(),
            started: timestamp_at_second(100),
            ..running_container("job")
        };
        let bad = |exit_code| Container { exit_code, ..exited.clone() };
        let always = Container { policy: RestartPolicy::Always, ..exited.clone() };
        let refused = Container { error: "address already in use".to_owned(), ..exited.clone() };
        let record = record_of(&[], &[running_container("job")]);
        for (container, since, end, text) in [
            (&exited, 50, None, None),
            // The container was stopped by the shutdown.
            (&exited, 150, None, Some("container job (docker) is exited (exit status 0)")),
            (&bad(1), 50, None, Some("container job (docker) is exited (exit status 1)")),
            (&bad(137), 50, Some(StopReason::Stopped), None),
            (&always, 50, None, None),
            (
                &refused,
                50,
                None,
                Some("container job (docker) is not running: address already in use"),
            ),
        ] {
            let recorded = &record.containers[0];
            let seen = ObservedWorkloads {
                containers: [(recorded.key(), container.clone())].into(),
                stop_reasons: end.map(|end| (recorded.to_string(), end)).into_iter().collect(),
                engine_history_start: timestamp_at_second(since)
                    .map(|since| (recorded.engine, since))
                    .into_iter()
                    .collect(),
                ..ObservedWorkloads::default()
            };
            let expected: Vec<&str> = text.into_iter().collect();
            assert_eq!(seen.failure_messages(&record), expected, "{container:?}");
        }
    }
}
