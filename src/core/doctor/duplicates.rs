//! `doctor` findings for machines that share a machine id.

use super::finding::{Finding, trouble};
use crate::{
    cycle::verdict::Word,
    fleet::{duplicates, overview::Fleet},
};

/// Returns the commands that fix a duplicate machine id.
pub(super) fn fixes() -> Vec<String> {
    vec![
        format!("{}  # as root on each clone, while it holds no slot", duplicates::NEW_MACHINE_ID),
        "rebootctl reboot --now  # on that clone".to_owned(),
    ]
}

/// Adds a finding for each machine id that several machines of `fleet` share, keeping the worst findings first.
pub fn add(findings: &mut Vec<Finding>, fleet: &Fleet) {
    let found: Vec<Finding> = (fleet.machines.values())
        .filter_map(|machine| duplicates::sentence(&duplicates::names(&machine.record)))
        .map(|text| trouble("duplicate-machine-id", text).fix(fixes()))
        .collect();
    if found.is_empty() {
        return;
    }
    // The fleet's records are newer than the agent's own verdict.
    findings.retain(|old| old.code != Word::DuplicateMachineId.code() && old.code != "lock-well");
    findings.splice(..0, found);
}
