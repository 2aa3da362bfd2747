//! The one ordered list of what is wrong. An incident has the [problems](crate::problems) of one cause, and
//! one next step. The terminal, `doctor`, the login message, the page and the messages only lay it out.

use std::{cmp::Reverse, collections::BTreeMap, time::Duration};

use jiff::Timestamp;
use lockkeeper_conditions::condition::Claim;
use lockkeeper_core::{cycle::verdict::VerdictCode, quarantine::QuarantineEntry, reason::Reason};
use serde::Serialize;

pub use self::incident::{Incident, MachineName};
use crate::{
    overview::Fleet,
    problems::{
        AffectedMachine, NextStep, Problem, ProblemKind, Severity, find_problems, waits::Wait,
    },
};

mod failures;
mod holds;
mod incident;

/// Returns the incidents of `fleet`, most urgent first. A machine counts as unchecked after
/// `unchecked_after`, or never.
#[must_use]
pub fn find_incidents(
    fleet: &Fleet,
    now: Timestamp,
    unchecked_after: Option<Duration>,
) -> Vec<Incident<'_>> {
    let mut problems = find_problems(fleet, now, unchecked_after);
    // These come from the lock and the quarantine themselves, one for each halt.
    problems.retain(|problem| problem.kind != ProblemKind::Halted && problem.subject.is_none());
    let mut incidents = failures::tell_failures(fleet, &mut problems);
    incidents.extend(holds::tell_deliberate_holds(fleet));

    // The last report of a silent machine may be out of date. So its silence is the cause, and all else follows.
    let rank = |problem: &Problem<'_>, machine: &AffectedMachine<'_>| {
        let is_silent =
            fleet.machines.get(machine.id).is_some_and(|known| known.silent_secs.is_some());
        match problem.kind {
            ProblemKind::NotReporting => 0,
            ProblemKind::NotBack => 1,
            ProblemKind::SecurityOverdue | ProblemKind::UpdateOverdue => 3,
            _ if problem.condition().may_follow => 2,
            _ => 2 * u8::from(is_silent),
        }
    };
    for pass in 0..=3 {
        let mut by_culprit = BTreeMap::new();
        for (index, incident) in
            incidents.iter().enumerate().rev().filter(|(_, incident)| !incident.is_dormant())
        {
            by_culprit.extend(incident.culprits.iter().map(|id| (*id, index)));
        }
        for problem in &problems {
            let mut parts = BTreeMap::<Option<usize>, Vec<_>>::new();
            for machine in problem.machines.iter().filter(|machine| rank(problem, machine) == pass)
            {
                let cause = (pass > 0)
                    .then(|| find_cause(fleet, &incidents, &by_culprit, problem, machine))
                    .flatten();
                parts.entry(cause).or_default().push(machine.clone());
            }
            for (cause, machines) in parts {
                let part = problem.narrowed_to(machines);
                match cause {
                    Some(index) => incidents[index].add_consequence(fleet, part),
                    None => incidents.push(Incident::from_problem(fleet, part)),
                }
            }
        }
    }
    incidents.sort_by_cached_key(|incident| {
        let (severity, needs_person) = (incident.severity(), incident.step.needs_person());
        let is_outage = incident.tells(VerdictCode::OutOfService.code());
        (
            Reverse((severity == Severity::Critical, needs_person, is_outage, severity)),
            incident.lead().map(|lead| lead.kind),
        )
    });
    incidents
}

/// Returns the incident that explains the `problem` of `machine`. `by_culprit` has the indexes of `incidents`.
fn find_cause(
    fleet: &Fleet,
    incidents: &[Incident<'_>],
    by_culprit: &BTreeMap<&str, usize>,
    problem: &Problem<'_>,
    machine: &AffectedMachine<'_>,
) -> Option<usize> {
    let own = by_culprit.get(machine.awaited.unwrap_or(machine.id)).copied();
    let record = fleet.machines.get(machine.id)?;
    let is_halted = |incident: &Incident<'_>| {
        record.groups().iter().any(|group| incident.halted_groups.contains(&group.as_str()))
    };
    let has_only_quarantined_fixes = |incident: &Incident<'_>| {
        // An administrator's entry does not know whether its versions are fixes.
        let is_cause = |entry: &QuarantineEntry| {
            record.waits_for(entry) && (entry.security_fixes().is_some() || entry.node.is_none())
        };
        incident.entry.is_some_and(is_cause)
            && record.report().is_some_and(|report| report.staged.security == 0)
    };
    if let Some(wait) = Wait::behind(problem, record) {
        let has_stopped = |index: &usize| {
            let mut causes = incidents[*index].causes.iter();
            record.silent_secs.is_some()
                || (wait.needs_cycle() && causes.any(|cause| cause.kind.stops_updates()))
        };
        let is_cause = |incident: &Incident<'_>| {
            // The machines are sorted by name, and may be thousands.
            let is_own = |other: &Problem<'_>| {
                other.machines.binary_search_by_key(&machine.name, |one| one.name).is_ok()
            };
            incident.problems().any(|other| wait.is_caused_by(other, record) && is_own(other))
        };
        let may_be_quarantined = matches!(wait, Wait::KeptBack(..) | Wait::Unknown | Wait::Cycle)
            && problem.verdict.is_none();
        return (incidents.iter().position(is_halted).filter(|_| wait.needs_cycle()))
            .or(own.filter(has_stopped))
            .or_else(|| incidents.iter().position(is_cause))
            .or_else(|| {
                incidents.iter().position(has_only_quarantined_fixes).filter(|_| may_be_quarantined)
            });
    }
    match problem.kind {
        // Only what keeps a machine in its cycle, or keeps its checks from working, explains these.
        ProblemKind::NotBack => {
            own.filter(|index| incidents[*index].is_pending || incidents[*index].is_alarm())
        }
        ProblemKind::Unchecked if record.silent_secs.is_none() => {
            incidents.iter().position(|incident| {
                let hides_updates =
                    |cause: &Problem<'_>| cause.condition().rules_out.contains(&Claim::Counted);
                incident.causes.iter().any(hides_updates) && incident.culprits.contains(&machine.id)
            })
        }
        _ => own,
    }
}

/// A problem as `problems.json` has it.
#[derive(Debug, Serialize)]
pub struct AdvisedProblem<'a> {
    #[serde(flatten)]
    pub problem: Problem<'a>,
    #[serde(flatten)]
    pub step: NextStep,
}

/// Returns the open problems, each with the next step of its incident.
#[must_use]
pub fn advise_on_problems(
    fleet: &Fleet,
    now: Timestamp,
    unchecked_after: Option<Duration>,
) -> Vec<AdvisedProblem<'_>> {
    let (incidents, mut steps) = (find_incidents(fleet, now, unchecked_after), BTreeMap::new());
    for incident in incidents.iter().rev() {
        steps.extend(incident.problems().map(|problem| (&problem.id, &incident.step)));
    }
    let advise = |problem| {
        let Problem { id, .. } = &problem;
        AdvisedProblem { step: steps.get(id).copied().cloned().unwrap_or_default(), problem }
    };
    find_problems(fleet, now, unchecked_after).into_iter().map(advise).collect()
}

impl<'a> Incident<'a> {
    fn from_problem(fleet: &'a Fleet, problem: Problem<'a>) -> Self {
        // The headline says this.
        let label = match problem.verdict {
            Some(VerdictCode::CheckFailed) => "the check failed: ".to_owned(),
            _ => format!("{}: ", problem.condition().label),
        };
        let mut by_text = BTreeMap::<&str, (Vec<MachineName<'a>>, Reason)>::new();
        for machine in &problem.machines {
            let reason =
                || machine.text.fitted(|line| line.strip_prefix(&label).unwrap_or(line).to_owned());
            let (names, _) = by_text.entry(&machine.text).or_insert_with(|| (Vec::new(), reason()));
            names.push((machine.id, machine.name));
        }
        let mut reasons: Vec<_> = by_text.into_values().collect();
        reasons.sort_by_key(|(names, _)| (Reverse(names.len()), names[0].1));
        let (first, text) = reasons.first().cloned().unwrap_or_default();
        let step = if matches!(problem.kind, ProblemKind::NotBack | ProblemKind::NotReporting) {
            let (id, name) = first.first().copied().unwrap_or_default();
            NextStep::past_missing_machine(fleet, id, name)
        } else {
            let step_of = |id: &str, text: &Reason, names: &[&str]| {
                let machine = fleet.machines.get(id);
                let wait =
                    machine.and_then(|machine| Some((Wait::behind(&problem, machine)?, machine)));
                wait.map_or_else(
                    || NextStep::for_condition(fleet, problem.condition(), names, text),
                    |(wait, machine)| wait.step(fleet, machine, names),
                )
            };
            let (id, _) = first.first().copied().unwrap_or_default();
            let command = step_of(id, &text, &[]).command;
            let all =
                reasons.iter().flat_map(|(names, text)| names.iter().map(move |one| (one, text)));
            let same = all.filter(|((id, _), text)| step_of(id, text, &[]).command == command);
            step_of(id, &text, &same.map(|((_, name), _)| *name).collect::<Vec<_>>())
        };
        if let [(names, _)] = &mut reasons[..]
            && names.len() <= 3
        {
            names.clear();
        }
        Self {
            headline: if fleet.is_standalone { problem.title() } else { problem.headline() },
            reasons,
            step,
            culprits: problem.machines.iter().map(|machine| machine.id).collect(),
            causes: vec![problem],
            ..Self::default()
        }
    }

    fn add_consequence(&mut self, fleet: &Fleet, problem: Problem<'a>) {
        if !fleet.is_standalone {
            self.effects.push(format!("{}.", problem.headline()));
        } else if problem.kind != ProblemKind::Unchecked {
            self.effects.push(format!("As a result: {}.", problem.condition().label));
        }
        if let Some(entry) =
            self.entry.filter(|_| problem.kind == ProblemKind::SecurityOverdue && self.is_dormant())
        {
            self.step = holds::lift_step(
                fleet,
                entry,
                "No newer version has come. To install this one after all",
            );
        }
        self.is_pending &= problem.kind != ProblemKind::NotBack;
        if let Some(one) = problem
            .machines
            .first()
            .filter(|_| problem.kind == ProblemKind::NotBack && !self.step.needs_person())
        {
            self.step = NextStep::past_missing_machine(fleet, one.id, one.name);
        }
        self.consequences.push(problem);
    }
}
