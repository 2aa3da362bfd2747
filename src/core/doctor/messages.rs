//! `doctor` findings for notifications that cannot be delivered.

use super::finding::{DoctorFinding, warning_finding};

/// Adds a warning for each of the notification sender's delivery `problems`, keeping the worst
/// findings first.
pub fn add_notification_problem_findings(findings: &mut Vec<DoctorFinding>, problems: &[String]) {
    findings.extend(problems.iter().map(|problem| {
        let commands = vec![
            "rebootctl notify --test   # if the hub sends: lockkeeper-hub --notify-test".to_owned(),
        ];
        DoctorFinding {
            commands,
            ..warning_finding("notify-failed", format!("{problem}; delivery will be retried"))
        }
    }));
    findings.sort_by_key(|finding| std::cmp::Reverse(finding.severity));
}
