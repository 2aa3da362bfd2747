//! `doctor` findings for notifications that are not set up, or cannot be delivered.

use lockkeeper_conditions::findings::FindingCode;

use super::finding::{DoctorFinding, finding};

/// Adds a warning for each of the notification sender's delivery `problems`.
pub fn add_notification_problem_findings(findings: &mut Vec<DoctorFinding>, problems: &[String]) {
    let command = "rebootctl notify --test   # if the hub sends: lockkeeper-hub --notify-test";
    findings.extend(problems.iter().map(|problem| {
        finding(FindingCode::NotifyFailed, format!("{problem}; delivery will be retried"))
            .with_commands([command])
    }));
}

/// Adds a warning that nobody is told when this machine's update fails.
pub fn add_no_messages_finding(findings: &mut Vec<DoctorFinding>) {
    let text = "no messages are set up, so alarms go only to the login message, the journal and root's mail";
    let command =
        "rebootctl init --mail ADDRESS  # or --webhook URL; with a hub, set [notify] in hub.toml";
    findings.push(finding(FindingCode::NoMessages, text).with_commands([command]));
}
