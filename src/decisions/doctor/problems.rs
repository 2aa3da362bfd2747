//! `doctor` findings for the [incidents](lockkeeper_fleet::incidents), and for the verdicts that are only notes.

use jiff::Timestamp;
use lockkeeper_conditions::{
    condition::{Condition, Ending, Level},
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
        finding(FindingCode::HubRights, text).with_commands([command])
    }));
}

/// Returns the finding for a `verdict` that comes from no agent.
#[must_use]
pub fn warning_finding(verdict: &Verdict) -> Option<DoctorFinding> {
    Some(verdict_finding(verdict.known_code()?, &verdict.text, None))
}

/// Returns the finding for a verdict that needs an administrator, but is too minor to be an incident.
pub(super) fn note_finding(verdict: &Verdict) -> Option<DoctorFinding> {
    let code = verdict.known_code()?;
    if code == VerdictCode::DownWithoutSlot {
        let better = "rebootctl reboot --now  # next time, instead of `reboot`";
        return Some(finding(FindingCode::DownWithoutSlot, &verdict.text).with_commands([better]));
    }
    let Condition { level: Level::Note, ending: Ending::Person(advice, command), .. } =
        code.condition()
    else {
        return None;
    };
    let found = verdict_finding(code, &verdict.text, verdict.since);
    Some(
        DoctorFinding { severity: FindingSeverity::Note, ..found }
            .with_commands([format!("{command}  # {advice}")]),
    )
}

/// Returns a finding with the code of the verdict. A failed check or staging has the code `no-updates`.
fn verdict_finding(code: VerdictCode, text: &Reason, since: Option<Timestamp>) -> DoctorFinding {
    let since = since.map_or_default(|since| format!(", since {since}"));
    let found = finding(FindingCode::NoUpdates, text.clone().and(since));
    match code {
        VerdictCode::CheckFailed | VerdictCode::StageFailed => found,
        _ => DoctorFinding { code: code.code().to_owned(), ..found },
    }
}

/// Returns the severity of `incident` for `doctor` on the machine with the id `own`.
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

/// Returns whether `found`, a finding about the lock or the configuration, says the same as `problem`.
fn is_same_problem(found: &DoctorFinding, problem: &Problem<'_>) -> bool {
    let names_machine =
        || problem.machines.iter().any(|one| found.text.contains(&format!(" ({}) ", one.id)));
    match problem.kind {
        ProblemKind::Halted => {
            found.code == FindingCode::Halted.code()
                && problem
                    .group
                    .is_some_and(|group| found.text.starts_with(&format!("group {group} ")))
                && problem.text.split_once("halted by ").is_some_and(|(_, by)| {
                    found.text.contains(by.split([':', ' ']).next().unwrap_or_default())
                })
        }
        ProblemKind::Down | ProblemKind::NotBack => {
            found.code.starts_with("holder-") && names_machine()
        }
        ProblemKind::Blocked => {
            problem.verdict == Some(VerdictCode::ConfigurationPending)
                && found.code == FindingCode::ConfigurationBad.code()
        }
        ProblemKind::NotReporting => {
            found.code == FindingCode::NodeSilent.code() && names_machine()
        }
        _ => false,
    }
}

/// Returns the finding for a `problem` that has no more specific one. `detail` describes it.
fn problem_finding(problem: &Problem<'_>, detail: &Reason) -> DoctorFinding {
    let code = match problem.kind {
        ProblemKind::Halted => FindingCode::Halted,
        _ => FindingCode::FleetProblem,
    };
    let since = problem.since.map_or_default(|since| format!(" since {since}"));
    finding(code, detail.after(format!("{}{since}: ", problem.headline())))
}

/// Puts a finding for each problem of the `incidents` before the `findings`, unless one of them covers it
/// already. A verdict of the machine with the id `own` keeps its code.
pub fn add_incident_findings(
    findings: &mut Vec<DoctorFinding>,
    incidents: &[Incident<'_>],
    own: Option<&str>,
) {
    if incidents.iter().any(|incident| incident.culprits.iter().any(|id| Some(*id) == own)) {
        findings.retain(|found| found.code != FindingCode::MachineWell.code());
    }
    // The verdict only says to run `doctor`, while the finding has the repair.
    let has_alarm = findings.iter().any(|found| found.code.starts_with(FindingCode::Alarm.code()));
    let is_news =
        |problem: &&Problem<'_>| !has_alarm || problem.verdict != Some(VerdictCode::EtcdAlarm);
    let mut added = Vec::new();
    for incident in incidents {
        let (severity, step) = (severity_of(incident, own), &incident.step);
        let commands = Vec::from_iter(
            step.needs_person()
                .then(|| format!("{}  # {}", step.command, step.advice.trim_end_matches(", run"))),
        );
        let told =
            |found| DoctorFinding { severity, commands: commands.clone(), is_told: true, ..found };
        for problem in incident.problems().filter(is_news) {
            let mut is_reported = false;
            for found in findings.iter_mut().filter(|found| is_same_problem(found, problem)) {
                (found.is_told, is_reported) = (true, true);
                if problem.kind == ProblemKind::Halted && step.action != Some("resume") {
                    found.commands.clone_from(&commands);
                }
            }
            let (mine, others): (Vec<_>, Vec<_>) =
                problem.machines.iter().partition(|one| Some(one.id) == own);
            let verdict =
                problem.verdict.or(problem.subject.is_some().then_some(VerdictCode::Quarantined));
            let text = |fallback: &Reason| {
                if problem.text.is_empty() { fallback.clone() } else { problem.text.clone() }
            };
            if let (Some(verdict), [mine]) = (verdict, &mine[..]) {
                added.push(told(verdict_finding(verdict, &text(&mine.text), mine.since)));
                is_reported |= others.is_empty();
            }
            if !is_reported {
                let first = others.first().or(mine.first()).map_or_default(|one| one.text.clone());
                added.push(told(problem_finding(problem, &text(&first))));
            }
        }
    }
    findings.splice(..0, added);
}
