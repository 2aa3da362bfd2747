//! The open problems of a fleet, as programs read them: each has an id that lasts as long as its cause.
//! People are told of them in [incidents](crate::incidents).

use std::{cell::LazyCell, cmp::Reverse, collections::BTreeMap, time::Duration};

use jiff::Timestamp;
pub use lockkeeper_conditions::condition::AFTER_REPAIR;
use lockkeeper_conditions::condition::Condition;
pub use lockkeeper_conditions::problems::{ProblemKind, Severity};
use lockkeeper_core::{
    cycle::{state::SERVICE_STATUS_IN_SERVICE, verdict::VerdictCode},
    lock::semaphore::{GroupHalt, LockSlotHolder},
    quarantine::QuarantineEntry,
    reason::Reason,
    text,
};
use serde::Serialize;

use self::machine::{Symptom, find_missing_channel, find_symptoms, has_vanished_in_cycle, symptom};
pub use self::step::NextStep;
use super::overview::Fleet;
use crate::availability::{IS_OUT_OF_SERVICE, Member, members_of};

mod machine;
mod step;
pub(crate) mod waits;

/// The default of `notify.unchecked_after`.
pub const DEFAULT_UNCHECKED_AFTER: Duration = Duration::from_hours(48);

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Problem<'a> {
    /// Stays the same from the start of the problem to its end: `down/NODE`, `halted/GROUP`,
    /// `blocked/VERDICT` or just the kind.
    pub id: String,
    pub kind: ProblemKind,
    pub severity: Severity,
    /// Whether the problem sets off the dead man's switch.
    pub alarm: bool,
    /// The halted group, or the one in which a machine is overdue.
    pub group: Option<&'a str>,
    /// Sorted by name. A halt lists the machine whose failure has caused it.
    pub machines: Vec<AffectedMachine<'a>>,
    pub since: Option<Timestamp>,
    /// Describes a halt or an entry of the quarantine; empty for the other kinds.
    pub text: Reason,
    /// The verdict that the machines report.
    #[serde(skip)]
    pub verdict: Option<VerdictCode>,
    /// Replaces the machines in the headline.
    #[serde(skip)]
    pub subject: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct AffectedMachine<'a> {
    pub id: &'a str,
    pub name: &'a str,
    pub severity: Severity,
    pub since: Option<Timestamp>,
    pub text: Reason,
    /// Its verdict has lasted for so long that `doctor` fails.
    #[serde(skip)]
    pub is_trouble: bool,
    /// The id of the machine that it waits for.
    #[serde(skip)]
    pub awaited: Option<&'a str>,
}

/// Returns the open problems, most urgent first. A machine counts as unchecked after
/// `unchecked_after`, or never.
#[must_use]
pub fn find_problems(
    fleet: &Fleet,
    now: Timestamp,
    unchecked_after: Option<Duration>,
) -> Vec<Problem<'_>> {
    let holders = fleet.holders();
    let out_of_service = LazyCell::new(|| {
        let mut members = members_of(fleet, now);
        members.retain(|member| member.availability.outage.is_some());
        members
    });
    let (mut found, channels) = (BTreeMap::new(), fleet.channels_by_group());
    for (id, machine) in &fleet.machines {
        let is_in_cycle = holders
            .get(id.as_str())
            .is_some_and(|(holder, _)| holder.overdue || !holder.is_manual());
        let own = find_symptoms(machine, is_in_cycle, now, unchecked_after);
        for symptom in own.into_iter().chain(find_missing_channel(machine, &channels)) {
            let awaited = match symptom.verdict {
                // The fleet's entries have problems of their own.
                Some(VerdictCode::Quarantined)
                    if fleet.quarantine.entries.iter().any(|entry| machine.waits_for(entry)) =>
                {
                    continue;
                }
                Some(VerdictCode::GroupDegraded)
                    if symptom.text.contains(IS_OUT_OF_SERVICE) && fleet.machines.len() > 1 =>
                {
                    let is_in_group = |member: &&Member| {
                        member.id != *id
                            && member.groups.iter().any(|group| machine.groups().contains(group))
                    };
                    // The verdict stays until the machine's next attempt, which may be in the next window.
                    let Some(missing) = out_of_service.iter().find(is_in_group) else { continue };
                    fleet.machines.get_key_value(&missing.id).map(|(id, _)| id.as_str())
                }
                Some(VerdictCode::FirstUse) => fleet.first_uses.keys().next().map(String::as_str),
                _ => None,
            };
            add_symptom(&mut found, (id, &machine.record.name), symptom, awaited);
        }
    }
    // A machine that is alone in its group may have nobody to mark it as overdue.
    let is_missed = |holder: &LockSlotHolder| {
        let silence = fleet.machines.get(&holder.node).and_then(|machine| machine.silent_secs);
        fleet.first_uses.contains_key(&holder.node)
            && holder.expected_secs > 0
            && silence > Some(holder.expected_secs)
    };
    let is_late = |holder: &LockSlotHolder| {
        holder.overdue
            || is_missed(holder)
            || fleet.machines.get(&holder.node).is_some_and(has_vanished_in_cycle)
    };
    for (holder, groups) in holders.values().filter(|(holder, _)| is_late(holder)) {
        add_overdue_holder(&mut found, fleet, holder, groups);
    }
    let halts = fleet.groups.iter().filter_map(|(group, view)| {
        // A failure must not hide behind a longer halt by an administrator.
        let failure = view.slots.halts().find(|halt| !halt.is_by_administrator());
        Some(halt_problem(fleet, group, failure.or(view.slots.halt.as_ref())?))
    });
    let quarantined = fleet.quarantine.entries.iter().map(|entry| quarantine_problem(fleet, entry));
    let mut problems: Vec<Problem<'_>> =
        found.into_values().chain(halts).chain(quarantined).collect();
    for problem in &mut problems {
        problem.machines.sort_by_key(|machine| machine.name);
    }
    problems.sort_by_key(|problem| (Reverse(problem.severity), problem.kind));
    problems
}

fn add_symptom<'a, 'm>(
    found: &'m mut BTreeMap<String, Problem<'a>>,
    (node, name): (&'a str, &'a str),
    Symptom { kind, verdict, severity, is_alarm, is_trouble, since, text }: Symptom,
    awaited: Option<&'a str>,
) -> &'m mut Problem<'a> {
    let detail = match (kind, verdict) {
        _ if kind.is_outage() => Some(node),
        (ProblemKind::Blocked | ProblemKind::Signatures, Some(verdict)) => Some(verdict.code()),
        _ => None,
    };
    let new = Problem { verdict, ..Problem::new(kind, detail, severity, since) };
    let problem = found.entry(new.id.clone()).or_insert(new);
    problem.severity = problem.severity.max(severity);
    problem.alarm |= is_alarm;
    problem.since = problem.since.into_iter().chain(since).min();
    match problem.machines.last_mut().filter(|last| last.id == node) {
        // A machine can have several verdicts with one code.
        Some(last) if verdict.is_some() => last.text = Reason::join([&last.text, &text]),
        Some(_) => {}
        None => problem.machines.push(AffectedMachine {
            id: node,
            name,
            severity,
            since,
            text,
            is_trouble,
            awaited,
        }),
    }
    problem
}

fn add_overdue_holder<'a>(
    found: &mut BTreeMap<String, Problem<'a>>,
    fleet: &Fleet,
    holder: &'a LockSlotHolder,
    groups: &[&'a str],
) {
    let last = fleet
        .machines
        .get(&holder.node)
        .map(|machine| machine.record.text.after("; last status: "));
    let first_use = fleet.first_uses.get(&holder.node).map(|versions| {
        format!("; it is the first to try {versions}, so all machines that need any of that wait")
    });
    let held = if fleet.is_standalone {
        "has been out of service for longer than expected".to_owned()
    } else if !holder.overdue && fleet.machines.get(&holder.node).is_some_and(has_vanished_in_cycle)
    {
        format!("has stopped reporting, and keeps its slot in {}", groups.join(" and "))
    } else {
        format!("has held its slot in {} for longer than expected", groups.join(" and "))
    };
    let text = Reason::from(held).and(first_use.unwrap_or_default()).and(last.unwrap_or_default());
    let symptom = symptom(ProblemKind::NotBack, Severity::Critical, Some(holder.since), text);
    add_symptom(found, (&holder.node, &holder.name), symptom, None).group = groups.first().copied();
}

pub(crate) fn halt_problem<'a>(fleet: &'a Fleet, group: &'a str, halt: &GroupHalt) -> Problem<'a> {
    let failed =
        fleet.machines.iter().find(|(_, machine)| halt.by.client() == Some(&machine.record.name));
    let failed = failed.filter(|_| !halt.is_by_administrator()).map(|(id, machine)| {
        let is_rolling_back = machine.report().is_some_and(|report| report.failed_since.is_none());
        let text = match machine.service() {
            SERVICE_STATUS_IN_SERVICE => "is back in service",
            _ if is_rolling_back && machine.silent_secs.is_none() => "is being rolled back",
            _ => "is still out of service",
        };
        AffectedMachine::new((id, &machine.record.name), halt.since, text)
    });
    let until = halt.expires.map_or_default(|at| format!(" until {at}"));
    Problem {
        alarm: !halt.is_by_administrator(),
        group: Some(group),
        machines: failed.into_iter().collect(),
        text: halt.reason.after(format!("{group}: halted by {}{until}: ", halt.by)),
        ..Problem::new(ProblemKind::Halted, Some(group), Severity::Warning, Some(halt.since))
    }
}

/// An entry causes no message until a machine waits for it.
pub(crate) fn quarantine_problem<'a>(fleet: &'a Fleet, entry: &QuarantineEntry) -> Problem<'a> {
    let waiting = fleet.machines.iter().filter(|(_, machine)| machine.waits_for(entry));
    let machines: Vec<_> = waiting
        .map(|(id, machine)| {
            AffectedMachine::new(
                (id, &machine.record.name),
                entry.since,
                "waiting for a newer version",
            )
        })
        .collect();
    let is_bypassed = fleet.machines.values().any(|one| one.bypassing_package(entry).is_some());
    let severity =
        if machines.is_empty() && !is_bypassed { Severity::Info } else { Severity::Warning };
    Problem {
        machines,
        subject: Some(entry.summary()),
        text: entry.describe(),
        ..Problem::new(ProblemKind::Quarantined, Some(&entry.id), severity, Some(entry.since))
    }
}

impl<'a> AffectedMachine<'a> {
    fn new((id, name): (&'a str, &'a str), since: Timestamp, text: &str) -> Self {
        Self {
            id,
            name,
            severity: Severity::Warning,
            since: Some(since),
            text: text.into(),
            is_trouble: false,
            awaited: None,
        }
    }
}

impl<'fleet> Problem<'fleet> {
    fn new(
        kind: ProblemKind,
        detail: Option<&str>,
        severity: Severity,
        since: Option<Timestamp>,
    ) -> Self {
        let id =
            detail.map_or(kind.code().to_owned(), |detail| format!("{}/{detail}", kind.code()));
        let (group, machines, text, verdict, subject) = Default::default();
        Self { id, kind, severity, alarm: false, group, machines, since, text, verdict, subject }
    }

    /// Returns the same problem for some of its machines.
    pub(crate) fn narrowed_to(&self, machines: Vec<AffectedMachine<'fleet>>) -> Self {
        let severity =
            machines.iter().map(|machine| machine.severity).max().unwrap_or(self.severity);
        let since = machines.iter().filter_map(|machine| machine.since).min();
        Self {
            alarm: self.alarm && severity > Severity::Info,
            group: self.group,
            machines,
            verdict: self.verdict,
            id: self.id.clone(),
            ..Self::new(self.kind, None, severity, since)
        }
    }

    #[must_use]
    pub fn condition(&self) -> Condition {
        self.verdict.map_or(self.kind.condition(), VerdictCode::condition)
    }

    /// Returns the start of the headline: `Not back`.
    #[must_use]
    pub fn title(&self) -> String {
        let condition = if self.kind == ProblemKind::Blocked {
            self.condition()
        } else {
            self.kind.condition()
        };
        condition.title()
    }

    /// Names the affected machines in a few words, the quarantined versions, or the halted group and its
    /// failed machine.
    #[must_use]
    pub fn names(&self) -> String {
        let names = text::abbreviated_list(self.machines.iter().map(|machine| machine.name), 3);
        match self.group.filter(|_| self.kind == ProblemKind::Halted) {
            None => self.subject.clone().unwrap_or(names),
            Some(group) if names.is_empty() => group.to_owned(),
            Some(group) => format!("{group}, by {names}"),
        }
    }

    /// Returns the one-line form: `Not back: db-1`.
    #[must_use]
    pub fn headline(&self) -> String {
        format!("{}: {}", self.title(), self.names())
    }
}
