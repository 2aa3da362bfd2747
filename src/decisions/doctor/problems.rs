//! `doctor` findings for the [incidents](lockkeeper_fleet::incidents), and for the verdicts that are only notes.

use lockkeeper_conditions::{
    condition::{Ending, Level},
    findings::{FindingCode, FindingSeverity},
};
use lockkeeper_core::{
    cycle::verdict::{Verdict, VerdictCode},
    reason::Reason,
};
use lockkeeper_fleet::{
    incidents::Incident,
    overview::HubWarning,
    problems::{Problem, ProblemKind, Severity},
};

use super::finding::{DoctorFinding, finding};

/// Adds what the hub has said about its clients' rights.
pub fn add_hub_findings(findings: &mut Vec<DoctorFinding>, warnings: &[HubWarning]) {
    findings.extend(warnings.iter().map(|HubWarning { text, command }| {
        finding(FindingCode::HubRights, text).with_commands([command.clone()])
    }));
}

pub(super) fn note_finding(verdict: &Verdict) -> Option<DoctorFinding> {
    let code = verdict.known_code()?;
    if code == VerdictCode::DownWithoutSlot {
        let better = "rebootctl reboot --now  # next time, instead of `reboot`".to_owned();
        return Some(finding(FindingCode::DownWithoutSlot, &verdict.text).with_commands([better]));
    }
    let (Level::Note, Ending::Person(advice, command)) =
        (code.condition().level, code.condition().ending)
    else {
        return None;
    };
    let found = verdict_finding(code, &verdict.text, verdict.since);
    Some(
        DoctorFinding { severity: FindingSeverity::Note, ..found }
            .with_commands([format!("{command}  # {advice}")]),
    )
}

fn verdict_finding(
    code: VerdictCode,
    text: &Reason,
    since: Option<jiff::Timestamp>,
) -> DoctorFinding {
    let found = finding(
        FindingCode::NoUpdates,
        text.clone().and(since.map(|since| format!(", since {since}")).unwrap_or_default()),
    );
    let has_own_code = !matches!(code, VerdictCode::CheckFailed | VerdictCode::StageFailed);
    DoctorFinding {
        code: if has_own_code { code.code().to_owned() } else { found.code.clone() },
        ..found
    }
}

/// Returns how bad `incident` is for `doctor` on the machine `own`. What needs nobody is never trouble.
#[must_use]
pub fn severity_of(incident: &Incident<'_>, own: Option<&str>) -> FindingSeverity {
    let mut machines = incident.problems().flat_map(|problem| &problem.machines);
    let is_stuck =
        incident.step.needs_person() && machines.any(|one| one.is_trouble && Some(one.id) == own);
    if is_stuck || incident.is_alarm() {
        FindingSeverity::Trouble
    } else if incident.step.needs_person() || incident.severity() > Severity::Info {
        FindingSeverity::Warning
    } else {
        FindingSeverity::Note
    }
}

/// Returns whether `found`, which a look at the lock has yielded, says the same as `problem`.
fn is_about(found: &DoctorFinding, problem: &Problem<'_>) -> bool {
    let names = || problem.machines.iter().any(|machine| found.text.contains(machine.name));
    match problem.kind {
        ProblemKind::Halted => {
            found.code == "halted"
                && problem
                    .group
                    .is_some_and(|group| found.text.starts_with(&format!("group {group} ")))
                && problem.text.split_once("halted by ").is_some_and(|(_, by)| {
                    found.text.contains(by.split([':', ' ']).next().unwrap_or_default())
                })
        }
        ProblemKind::Down | ProblemKind::NotBack => found.code.starts_with("holder-") && names(),
        ProblemKind::Blocked => {
            problem.verdict == Some(VerdictCode::ConfigurationPending)
                && found.code == FindingCode::ConfigurationBad.code()
        }
        ProblemKind::NotReporting => found.code == "node-silent" && names(),
        _ => false,
    }
}

/// Adds the `incidents`. The verdicts of the machine `own`, and halts, have findings with their own codes.
pub fn add_incident_findings(
    findings: &mut Vec<DoctorFinding>,
    incidents: &[Incident<'_>],
    own: Option<&str>,
) {
    if incidents.iter().any(|incident| incident.culprits.iter().any(|id| Some(*id) == own)) {
        findings.retain(|found| found.code != FindingCode::MachineWell.code());
    }
    let mut added = Vec::new();
    for incident in incidents {
        let (severity, step) = (severity_of(incident, own), &incident.step);
        let commands = Vec::from_iter(
            step.needs_person().then(|| format!("{}  # {}", step.command, step.advice)),
        );
        let told =
            |found| DoctorFinding { severity, commands: commands.clone(), is_told: true, ..found };
        for problem in incident.problems() {
            let mut is_reported = false;
            for found in findings.iter_mut().filter(|found| is_about(found, problem)) {
                (found.is_told, is_reported) = (true, true);
                if problem.kind == ProblemKind::Halted && step.action != Some("resume") {
                    found.commands.clone_from(&commands);
                }
            }
            let (mine, others): (Vec<_>, Vec<_>) =
                problem.machines.iter().partition(|one| Some(one.id) == own);
            let verdict =
                problem.verdict.or((problem.subject.is_some()).then_some(VerdictCode::Quarantined));
            let text = |own: &Reason| {
                if problem.text.is_empty() { own.clone() } else { problem.text.clone() }
            };
            if let (Some(verdict), [mine]) = (verdict, &mine[..]) {
                added.push(told(verdict_finding(verdict, &text(&mine.text), mine.since)));
                is_reported |= others.is_empty();
            }
            if !is_reported {
                let code = if problem.kind == ProblemKind::Halted {
                    FindingCode::Halted
                } else {
                    FindingCode::FleetProblem
                };
                let since =
                    problem.since.map(|since| format!(" since {since}")).unwrap_or_default();
                let first =
                    others.first().or(mine.first()).map(|one| one.text.clone()).unwrap_or_default();
                added.push(told(finding(
                    code,
                    text(&first).after(format!("{}{since}: ", problem.headline())),
                )));
            }
        }
    }
    findings.splice(..0, added);
}
