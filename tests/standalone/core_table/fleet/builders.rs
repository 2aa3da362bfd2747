//! Builders for the fleets that the tests use.

use lockkeeper_core::{
    fleet::{
        overview::{Fleet, FleetMachine},
        record::{NodeRecord, NodeReport, NodeTimings},
    },
    lock::semaphore::{GroupView, Halt, Holder},
};
use support::builders::{NOON, wall};

/// Adds or replaces a machine in the group `web`. Unless `edit` changes that, the machine is up to
/// date and its cycle takes seven minutes.
pub fn add_machine(fleet: &mut Fleet, name: &str, edit: impl FnOnce(&mut NodeReport)) {
    let mut report = NodeReport {
        verdict: "up-to-date".into(),
        groups: vec!["web".into()],
        last_check: Some(wall(NOON)),
        timings: NodeTimings { median_cycle_secs: Some(420), ..NodeTimings::default() },
        ..NodeReport::default()
    };
    edit(&mut report);
    let record = NodeRecord {
        name: name.into(),
        text: "its sentence".into(),
        service: "in-service".into(),
        report: Some(Box::new(report)),
        ..NodeRecord::default()
    };
    fleet.machines.insert(name.into(), FleetMachine::reporting(record));
}

pub fn web_group(fleet: &mut Fleet) -> &mut GroupView {
    fleet.groups.entry("web".into()).or_default()
}

pub fn holder(name: &str, overdue: bool) -> Holder {
    Holder {
        node: name.into(),
        name: name.into(),
        nonce: "n".into(),
        since: wall(NOON - 60),
        reason: "update".into(),
        release: None,
        boot_id: String::new(),
        expected_secs: 60,
        overdue,
    }
}

pub fn halt(by: &str, since: i64) -> Halt {
    Halt {
        reason: "nginx is down".into(),
        by: by.into(),
        since: wall(since),
        release: None,
        expires: None,
    }
}
