//! The notifications that say when an [incident](crate::incidents) opens, gets worse, and is over.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use lockkeeper_core::{
    cycle::{state::SERVICE_STATUS_IN_SERVICE, verdict::VerdictCode},
    reason::Reason,
    text::{counted, sanitize_and_truncate_line},
};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::message::{Notification, NotifiedProblem, ProblemStatus};
use crate::{
    incidents::Incident,
    overview::Fleet,
    problems::{Problem, ProblemKind, Severity},
};

const PROBLEM_IS_GONE: &str = "The problem is gone.";

/// The incidents that have been notified, by the id of the problem with which they opened.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredReportedIncidents")]
pub(crate) struct ReportedIncidents {
    open: BTreeMap<String, ReportedIncident>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct ReportedIncident {
    kind: ProblemKind,
    severity: Severity,
    /// The machines or the group, as the last subject named them.
    names: String,
    /// Hashes of the machines' ids, which are short enough for 10,000 of them to fit into etcd.
    machines: BTreeSet<u32>,
    /// Tells a new halt of the same group from the reported one.
    halted_at: Option<Timestamp>,
    /// Identifies the incident while its problems change. Empty if a version before 0.4, which notified each
    /// problem, has stored it.
    #[serde(default)]
    causes: BTreeSet<String>,
    /// Hashes of the commands that were advised.
    #[serde(default)]
    commands: BTreeSet<u32>,
    #[serde(default)]
    alarm: bool,
    /// The incident was notified as over, and its remaining problems need no administrator.
    #[serde(default)]
    is_closed: bool,
}

/// The stored form, with the fields in which earlier versions kept four kinds of problem.
#[derive(Default, Deserialize)]
#[serde(default)]
struct StoredReportedIncidents {
    open: BTreeMap<String, ReportedIncident>,
    missing: BTreeMap<String, String>,
    halts: BTreeMap<String, Timestamp>,
    unchecked: BTreeSet<String>,
    stalled: BTreeSet<String>,
}

impl From<StoredReportedIncidents> for ReportedIncidents {
    fn from(stored: StoredReportedIncidents) -> Self {
        let StoredReportedIncidents { mut open, missing, halts, unchecked, stalled } = stored;
        let problem = |kind, names: &str, machines: BTreeSet<u32>| ReportedIncident {
            kind,
            severity: if kind == ProblemKind::NotBack {
                Severity::Critical
            } else {
                Severity::Warning
            },
            names: names.to_owned(),
            machines,
            halted_at: None,
            causes: BTreeSet::new(),
            commands: BTreeSet::new(),
            alarm: false,
            is_closed: false,
        };
        let late = missing.iter().map(|(node, name)| (ProblemKind::NotBack, node, name));
        for (kind, node, name) in
            late.chain(stalled.iter().map(|node| (ProblemKind::ScriptStalled, node, node)))
        {
            open.insert(
                format!("{}/{node}", kind.code()),
                problem(kind, name, [short_hash(node)].into()),
            );
        }
        for (group, since) in halts {
            let halt = problem(ProblemKind::Halted, &group, BTreeSet::new());
            open.insert(
                format!("halted/{group}"),
                ReportedIncident { halted_at: Some(since), ..halt },
            );
        }
        if !unchecked.is_empty() {
            let names = counted(unchecked.len(), "machine");
            let machines = unchecked.iter().map(|node| short_hash(node)).collect();
            open.insert("unchecked".to_owned(), problem(ProblemKind::Unchecked, &names, machines));
        }
        Self { open }
    }
}

fn short_hash(text: &str) -> u32 {
    let digest = Sha256::digest(text);
    u32::from_be_bytes([digest[0], digest[1], digest[2], digest[3]])
}

/// Returns the machines whose cycle, check or staging hides their other verdicts for the moment.
fn find_busy_machines(fleet: &Fleet) -> BTreeSet<u32> {
    let hiding = [VerdictCode::Checking.code(), VerdictCode::Staging.code()];
    let busy = fleet.machines.iter().filter(|(_, machine)| {
        machine.silent_secs.is_none()
            && (!["", "steady"].contains(&&*machine.record.phase)
                || hiding.contains(&machine.verdict()))
    });
    busy.map(|(id, _)| short_hash(id)).collect()
}

/// Returns what identifies the causes of `incident`. Each belongs to only one incident.
fn cause_keys(incident: &Incident<'_>) -> BTreeSet<String> {
    let keys = incident.causes.iter().flat_map(|problem| match (problem.kind, problem.since) {
        (ProblemKind::Halted, Some(since)) => vec![format!("{}/{since}", problem.id)],
        (ProblemKind::FailedLater, _) => {
            problem.machines.iter().map(|one| format!("{}/{}", problem.id, one.id)).collect()
        }
        _ => vec![problem.id.clone()],
    });
    keys.collect()
}

impl ReportedIncident {
    fn new(incident: &Incident<'_>, lead: &Problem<'_>) -> Self {
        // A halt and a quarantined version are notified once, however many machines they reach.
        let own = incident
            .causes
            .iter()
            .filter(|cause| cause.kind != ProblemKind::Halted && cause.subject.is_none());
        let machines =
            own.flat_map(|cause| &cause.machines).filter(|one| one.severity > Severity::Info);
        let step = Some(&incident.step).filter(|step| step.needs_person());
        Self {
            // Version 0.2 may be the fleet's next sender, and cannot read a kind that it does not know.
            kind: if lead.kind == ProblemKind::Quarantined {
                ProblemKind::Blocked
            } else {
                lead.kind
            },
            severity: lead.severity,
            names: match lead.kind {
                ProblemKind::Halted => incident.halted_groups.join(", "),
                ProblemKind::Blocked => lead.headline(),
                _ => lead.names(),
            },
            machines: machines.map(|machine| short_hash(machine.id)).collect(),
            halted_at: lead.since.filter(|_| lead.kind == ProblemKind::Halted),
            causes: cause_keys(incident),
            commands: step.map(|step| short_hash(&step.command)).into_iter().collect(),
            alarm: incident.is_alarm(),
            is_closed: false,
        }
    }

    fn is_worse_than(&self, known: &Self) -> bool {
        self.severity > known.severity
            || (self.alarm && !known.alarm)
            || !self.machines.is_subset(&known.machines)
            || !self.commands.is_subset(&known.commands)
    }

    /// Returns those of the problem's machines that may still have it, because they are `busy`.
    fn undecided<'a>(&'a self, busy: &'a BTreeSet<u32>) -> impl Iterator<Item = &'a u32> {
        self.machines.intersection(busy).filter(|_| !self.kind.is_outage())
    }
}

impl ReportedIncidents {
    /// Returns the notifications that are due, and notes their incidents as reported.
    pub fn take_due_notifications(
        &mut self,
        fleet: &Fleet,
        incidents: &[Incident<'_>],
        now: Timestamp,
    ) -> Vec<Notification> {
        let (mut due, mut before) = (Vec::new(), std::mem::take(&mut self.open));
        let busy = find_busy_machines(fleet);
        let take_known = |incident| {
            let causes = cause_keys(incident);
            let (id, _) = before.iter().find(|(_, known)| !known.causes.is_disjoint(&causes))?;
            before.remove_entry(&id.clone())
        };
        let known: Vec<_> = incidents.iter().map(take_known).collect();
        let mut taken: BTreeSet<_> = known.iter().flatten().map(|(id, _)| id.clone()).collect();
        for (incident, known) in incidents.iter().zip(known) {
            let Some(lead) = incident.lead() else { continue };
            let mut current = ReportedIncident::new(incident, lead);
            // Unless it is critical, wait for the result of a running rollback.
            let is_due = lead.severity == Severity::Critical
                || (lead.severity > Severity::Info && !incident.is_pending);
            let Some((id, mut known)) = known else {
                let is_reported_by_old_version = |problem: &Problem<'_>| {
                    before.get(&problem.id).is_some_and(|old| {
                        old.causes.is_empty()
                            && old.halted_at.is_none_or(|at| Some(at) == problem.since)
                            && current.severity <= old.severity
                    })
                };
                if is_due && !incident.problems().any(is_reported_by_old_version) {
                    let id = if taken.insert(lead.id.clone()) {
                        lead.id.clone()
                    } else {
                        format!("{}/{}", lead.id, short_hash(&incident.headline))
                    };
                    due.push(opening_notification(incident, lead, &id, now));
                    before.remove(&id);
                    self.open.insert(id, current);
                }
                continue;
            };
            current.machines.extend(known.undecided(&busy));
            known.causes.clone_from(&current.causes);
            let needed_person = !known.commands.is_empty() || known.alarm;
            if incident.is_dormant() && needed_person && known.undecided(&busy).next().is_none() {
                if let Some(mut closing) = closing_notification(fleet, &id, &known, now) {
                    closing.lines.extend(
                        [format!("{}.", incident.headline), incident.step.to_string()]
                            .map(|line| sanitize_and_truncate_line(&line, 500)),
                    );
                    due.push(closing);
                    known = ReportedIncident {
                        severity: Severity::Warning,
                        is_closed: true,
                        ..current
                    };
                }
            } else if is_due && current.is_worse_than(&known) {
                due.push(opening_notification(incident, lead, &id, now));
                current.commands.append(&mut known.commands);
                // Keep the highest severity, so that the closing message reaches the same destinations.
                if known.is_closed || current.severity >= known.severity {
                    known = current;
                } else {
                    known.machines = current.machines;
                    known.commands = current.commands;
                }
            } else if is_due {
                known.machines = current.machines;
            }
            self.open.insert(id, known);
        }
        for (id, reported) in before.into_iter().filter(|(_, reported)| !reported.is_closed) {
            let is_open =
                incidents.iter().flat_map(Incident::problems).any(|problem| problem.id == id);
            let is_over = !is_open && reported.undecided(&busy).next().is_none();
            match closing_notification(fleet, &id, &reported, now).filter(|_| is_over) {
                Some(notification) => due.push(notification),
                None => drop(self.open.insert(id, reported)),
            }
        }
        due
    }

    /// Returns whether `node` has been notified as down or overdue, and not as back.
    pub fn is_reported_away(&self, node: &str) -> bool {
        self.open
            .values()
            .any(|known| known.kind.is_outage() && known.machines.contains(&short_hash(node)))
    }
}

fn opening_notification(
    incident: &Incident<'_>,
    lead: &Problem<'_>,
    id: &str,
    now: Timestamp,
) -> Notification {
    let lay_out = |reason: Reason| {
        let output = reason.output().into_iter().map(|line| format!("> {line}"));
        [reason.summary()]
            .into_iter()
            .chain(output)
            .chain(reason.log().map(|log| format!("Log: {log}")))
    };
    let reasons = incident.describe(10).into_iter().flat_map(lay_out);
    let since = incident.since().map(|since| format!("Since {since:.0}"));
    let lines =
        reasons.chain(incident.effects.clone()).chain(since).chain([incident.step.to_string()]);
    let about =
        NotifiedProblem { id: id.to_owned(), severity: lead.severity, status: ProblemStatus::Open };
    let headline = &incident.headline;
    let subject = match lead.machines.first() {
        Some(first) if incident.entry.is_none() && !headline.contains(first.name) => {
            format!("{headline}: {}", first.name)
        }
        _ => headline.clone(),
    };
    Notification {
        problem: Some(about),
        ..Notification::new(lead.kind.code(), now, &subject, lines)
    }
}

/// Returns `None` for a machine that is no longer listed as down or overdue, but is not back either:
/// an administrator has released its slot, or it has taken another.
fn closing_notification(
    fleet: &Fleet,
    id: &str,
    reported: &ReportedIncident,
    now: Timestamp,
) -> Option<Notification> {
    let ReportedIncident { kind, names, severity, machines, .. } = reported;
    let is_own = |node: &str| machines.contains(&short_hash(node));
    let own: Vec<_> = fleet
        .machines
        .iter()
        .filter(|(node, _)| is_own(node))
        .map(|(_, machine)| machine)
        .collect();
    let (event, subject, line) = match kind {
        ProblemKind::Down | ProblemKind::NotBack => {
            if fleet.holders().into_keys().any(is_own)
                || own.iter().any(|machine| machine.service() != SERVICE_STATUS_IN_SERVICE)
            {
                return None;
            }
            let (title, status) = match own[..] {
                [] => ("No longer overdue", "its slot is free again; it publishes no status"),
                _ => ("Back", "in service again"),
            };
            ("back", format!("{title}: {names}"), format!("{names}: {status}"))
        }
        ProblemKind::NotReporting if own.len() < machines.len() => {
            let line =
                "A machine has left the fleet without reporting again. Nobody watches its updates.";
            ("resolved", format!("Forgotten: {names}"), line.to_owned())
        }
        ProblemKind::Halted => {
            let groups = if fleet.is_standalone { "updates" } else { names };
            ("resolved", format!("Resumed: {groups}"), "Updates are no longer halted.".to_owned())
        }
        ProblemKind::Blocked if id.starts_with(ProblemKind::Quarantined.code()) => {
            let has_ended = fleet.quarantine.entries.iter().all(|entry| !id.ends_with(&entry.id));
            let (title, line) = if has_ended {
                ("No longer quarantined", "It was lifted, or a newer version is installed.")
            } else {
                ("Resolved", "Nobody has to act any more.")
            };
            ("resolved", format!("{title}: {names}"), line.to_owned())
        }
        ProblemKind::Blocked => {
            ("resolved", format!("Resolved: {names}"), PROBLEM_IS_GONE.to_owned())
        }
        _ => {
            let title = kind.condition().title();
            ("resolved", format!("Resolved: {title}: {names}"), PROBLEM_IS_GONE.to_owned())
        }
    };
    let about =
        NotifiedProblem { id: id.to_owned(), severity: *severity, status: ProblemStatus::Closed };
    Some(Notification { problem: Some(about), ..Notification::new(event, now, &subject, [line]) })
}
