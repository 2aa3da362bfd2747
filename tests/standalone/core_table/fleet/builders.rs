//! Builders for the fleets that the tests use.

use lockkeeper_core::lock::semaphore::{GroupHalt, LockGroupView, LockSlotHolder};
use lockkeeper_fleet::{
    overview::{Fleet, FleetMachine},
    record::{NodeRecord, NodeTimings, NodeUpdateStatus},
};
use support::builders::{NOON, wall};

/// Adds or replaces a machine in the group `web`. Unless `edit` changes that, the machine is up to
/// date and its cycle takes seven minutes.
pub fn add_machine(fleet: &mut Fleet, name: &str, edit: impl FnOnce(&mut NodeUpdateStatus)) {
    let mut report = NodeUpdateStatus {
        verdict: "up-to-date".into(),
        groups: vec!["web".into()],
        last_check: Some(wall(NOON)),
        timings: NodeTimings { median_cycle_secs: Some(420), ..NodeTimings::default() },
        ..NodeUpdateStatus::default()
    };
    edit(&mut report);
    let record = NodeRecord {
        name: name.into(),
        text: "its sentence".into(),
        service: "in-service".into(),
        report: Some(Box::new(report)),
        ..NodeRecord::default()
    };
    fleet.machines.insert(name.into(), FleetMachine::new_reporting(record));
}

pub fn web_group(fleet: &mut Fleet) -> &mut LockGroupView {
    fleet.groups.entry("web".into()).or_default()
}

pub fn holder(name: &str, overdue: bool) -> LockSlotHolder {
    LockSlotHolder {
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

pub fn halt(by: &str, since: i64) -> GroupHalt {
    GroupHalt {
        reason: "nginx is down".into(),
        by: by.into(),
        since: wall(since),
        release: None,
        expires: None,
        node: None,
    }
}
