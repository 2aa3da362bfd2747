//! Determines from journal and container engine events why a workload is not running. A workload
//! that a user stopped or removed since the boot, or that ran to completion, is neither reported as
//! missing nor started again.

use std::collections::BTreeMap;

use jiff::Timestamp;

/// An event in the life of a workload, from systemd's journal or a container engine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Note {
    /// The workload's display name, such as `web.service` or `container db (docker)`.
    pub name: String,
    pub at: Timestamp,
    pub event: Event,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    Started,
    /// The workload was stopped on request.
    Stopped,
    /// The workload exited successfully on its own.
    Done,
    /// The workload exited with an error on its own.
    Failed,
    Removed,
}

/// A legitimate reason for a workload not to be running.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// A user stopped the workload.
    Stopped,
    /// A user removed the workload.
    Removed,
    /// The workload ran to completion.
    Done,
}

impl End {
    /// Returns the phrase that follows the workload's name in a message.
    #[must_use]
    pub const fn words(self) -> &'static str {
        match self {
            Self::Stopped => "has since been stopped manually",
            Self::Removed => "has since been removed manually",
            Self::Done => "has finished successfully",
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
pub fn since(taken: Timestamp, restored: Option<Timestamp>) -> Option<Timestamp> {
    restored.filter(|restored| *restored > taken)
}

/// Returns why and when each workload stopped, based on its last event after `since`.
#[must_use]
pub fn ends(notes: &[Note], since: Timestamp) -> BTreeMap<String, (End, Timestamp)> {
    let mut ends = BTreeMap::new();
    for Note { name, at, event } in notes.iter().filter(|note| note.at > since) {
        let end = match event {
            Event::Stopped => End::Stopped,
            Event::Removed => End::Removed,
            Event::Done => End::Done,
            Event::Started | Event::Failed => {
                ends.remove(name);
                continue;
            }
        };
        ends.insert(name.clone(), (end, *at));
    }
    ends
}

/// Returns the names of the workloads whose last event up to `until` was a failure.
#[must_use]
pub fn failed_before(notes: &[Note], until: Timestamp) -> Vec<String> {
    let last: BTreeMap<&str, Event> = notes
        .iter()
        .filter(|note| note.at <= until)
        .map(|note| (note.name.as_str(), note.event))
        .collect();
    let failed = last.into_iter().filter(|(_, event)| *event == Event::Failed);
    failed.map(|(name, _)| name.to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workloads::{
        container::{Container, Policy, testing::running},
        owner::Starter,
        record::{Record, RecordedUnit, Units},
        unit::{Unit, testing::service},
        workload_state::{Observed, WorkloadState},
    };

    fn notes(events: &[Event]) -> Vec<Note> {
        let note = |(second, event): (i64, &Event)| Note {
            name: "web.service".to_owned(),
            at: Timestamp::from_second(second).unwrap(),
            event: *event,
        };
        (1..).zip(events).map(note).collect()
    }

    #[test]
    fn the_last_that_happened_since_the_boot_says_why_something_does_not_run() {
        use Event::{Done, Failed, Removed, Started, Stopped};
        for (events, expected) in [
            (vec![], None),
            (vec![Started], None),
            (vec![Started, Done, Stopped], Some(End::Stopped)),
            (vec![Started, Failed, Stopped], Some(End::Stopped)),
            (vec![Started, Done], Some(End::Done)),
            (vec![Started, Failed], None),
            (vec![Started, Stopped, Started], None),
            (vec![Started, Stopped, Removed], Some(End::Removed)),
        ] {
            let told = |since| {
                let since = Timestamp::from_second(since).unwrap();
                ends(&notes(&events), since).remove("web.service").map(|(end, _)| end)
            };
            assert_eq!(told(0), expected, "{events:?}");
            assert_eq!(told(10), None, "{events:?}: before the boot");
        }
    }

    #[test]
    fn what_packages_stop_in_a_later_cycle_is_nobodys_wish() {
        let at = |second: i64| Timestamp::from_second(second).unwrap();
        for (restored, expected) in [(None, None), (Some(50), None), (Some(150), Some(at(150)))] {
            assert_eq!(since(at(100), restored.map(at)), expected, "{restored:?}");
        }
    }

    #[test]
    fn what_failed_when_the_record_was_taken_is_told_by_its_last_event_before() {
        use Event::{Failed, Started};
        for (events, until, failed) in [
            (vec![Started, Failed], 9, true),
            (vec![Started, Failed], 1, false),
            (vec![Failed, Started], 9, false),
            (vec![], 9, false),
        ] {
            let names = failed_before(&notes(&events), Timestamp::from_second(until).unwrap());
            assert_eq!(!names.is_empty(), failed, "{events:?}");
        }
    }

    #[test]
    fn what_is_right_not_to_run_is_neither_missed_nor_started() {
        let at = |second: i64| Timestamp::from_second(second).ok();
        let down = Unit { active: "inactive".to_owned(), ..service("a.service") };
        let now = |unit: &Unit, end: Option<End>| Observed {
            units: [(unit.name.clone(), unit.clone())].into(),
            ends: end.map(|end| (unit.name.clone(), end)).into_iter().collect(),
            ..Observed::default()
        };
        let record = |starter| {
            let units = [(down.name.clone(), service("a.service"))].into();
            let record = Record::of(String::new(), Timestamp::UNIX_EPOCH, &units, &[]);
            RecordedUnit { starter: Some(starter), ..record.units[0].clone() }
        };
        let needed = Unit { while_needed: true, ..down.clone() };
        for (unit, end, starter, missed) in [
            (&down, None, Starter::Nobody, true),
            (&down, Some(End::Stopped), Starter::Boot, false),
            (&down, Some(End::Done), Starter::Nobody, false),
            // A unit that starts at boot is expected to keep running.
            (&down, Some(End::Done), Starter::Boot, true),
            (&needed, None, Starter::Nobody, false),
        ] {
            let standing = now(unit, end).unit(&record(starter));
            let is_down = matches!(standing, WorkloadState::Down(_));
            assert_eq!(is_down, missed, "{end:?} {starter:?}: {standing:?}");
        }
        let exited = Container {
            running: false,
            status: "exited".to_owned(),
            started: at(100),
            ..running("job")
        };
        let bad = |exit_code| Container { exit_code, ..exited.clone() };
        let always = Container { policy: Policy::Always, ..exited.clone() };
        let refused = Container { error: "address already in use".to_owned(), ..exited.clone() };
        let record =
            Record::of(String::new(), Timestamp::UNIX_EPOCH, &Units::new(), &[running("job")]);
        for (container, since, end, text) in [
            (&exited, 50, None, None),
            // The container was stopped by the shutdown.
            (&exited, 150, None, Some("container job (docker) is exited (exit status 0)")),
            (&bad(1), 50, None, Some("container job (docker) is exited (exit status 1)")),
            (&bad(137), 50, Some(End::Stopped), None),
            (&always, 50, None, None),
            (
                &refused,
                50,
                None,
                Some("container job (docker) is not running: address already in use"),
            ),
        ] {
            let own = &record.containers[0];
            let seen = Observed {
                containers: [((own.engine, own.name.clone()), container.clone())].into(),
                ends: end.map(|end| (own.to_string(), end)).into_iter().collect(),
                since: at(since).map(|since| (own.engine, since)).into_iter().collect(),
                ..Observed::default()
            };
            let expected: Vec<&str> = text.into_iter().collect();
            assert_eq!(seen.failing(&record), expected, "{container:?}");
        }
    }
}
