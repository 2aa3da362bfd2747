//! `doctor` findings for machines that share a machine id.

use lockkeeper_conditions::findings::FindingCode;
use lockkeeper_core::cycle::verdict::VerdictCode;
use lockkeeper_fleet::{duplicates, overview::Fleet};

use super::finding::{DoctorFinding, finding};

/// Returns the commands that fix a duplicate machine id.
fn machine_id_fix_commands() -> Vec<String> {
    vec![
        format!(
            "{}  # as root on each clone, while it holds no slot",
            duplicates::NEW_MACHINE_ID_COMMAND
        ),
        "rebootctl reboot --now  # on that clone".to_owned(),
    ]
}

/// Adds a finding for each machine id that several machines of `fleet` share, keeping the worst findings first.
pub fn add_duplicate_machine_id_findings(findings: &mut Vec<DoctorFinding>, fleet: &Fleet) {
    let found: Vec<DoctorFinding> = (fleet.machines.values())
        .filter_map(|machine| {
            duplicates::duplicate_machine_id_message(&duplicates::hosts_sharing_machine_id(
                &machine.record,
            ))
        })
        .map(|text| {
            finding(FindingCode::DuplicateMachineId, text).with_commands(machine_id_fix_commands())
        })
        .collect();
    if found.is_empty() {
        return;
    }
    // The fleet's records are newer than the agent's own verdict.
    findings.retain(|old| {
        old.code != VerdictCode::DuplicateMachineId.code() && old.code != "lock-well"
    });
    findings.splice(..0, found);
}
