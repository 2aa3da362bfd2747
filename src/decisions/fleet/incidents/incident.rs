//! One incident, and the questions that the surfaces ask of it.

use jiff::Timestamp;
use lockkeeper_core::{
    cycle::verdict::VerdictCode,
    quarantine::QuarantineEntry,
    reason::Reason,
    text::{abbreviated_list, sanitize_to_one_line},
};

use crate::{
    problems::{NextStep, Problem, ProblemKind, Severity},
    wording::Tone,
};

/// The node id and the host name of a machine.
pub type MachineName<'a> = (&'a str, &'a str);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Incident<'a> {
    /// Names the failure, its machines, and lockkeeper's response.
    pub headline: String,
    /// Each reason, with the machines that have it unless the headline names them.
    pub reasons: Vec<(Vec<MachineName<'a>>, Reason)>,
    /// Sentences about what this means for the fleet.
    pub effects: Vec<String>,
    pub step: NextStep,
    /// A machine is recovering, and the result follows within minutes.
    pub is_pending: bool,
    /// The ids of the machines that have the cause.
    pub culprits: Vec<&'a str>,
    pub halted_groups: Vec<&'a str>,
    pub entry: Option<&'a QuarantineEntry>,
    /// The problems that are the cause, and those that follow from it.
    pub causes: Vec<Problem<'a>>,
    pub consequences: Vec<Problem<'a>>,
}

impl<'a> Incident<'a> {
    /// Returns whether it only waits for lockkeeper's next window or for a newer version, and is no alarm.
    #[must_use]
    pub fn is_dormant(&self) -> bool {
        !self.is_pending && !self.step.needs_person() && !self.is_alarm()
    }

    pub fn problems(&self) -> impl DoubleEndedIterator<Item = &Problem<'a>> {
        self.causes.iter().chain(&self.consequences)
    }

    /// Returns the first of its worst problems, whose id and kind its messages have.
    #[must_use]
    pub fn lead(&self) -> Option<&Problem<'a>> {
        self.problems().rev().max_by_key(|problem| (problem.severity, problem.alarm))
    }

    #[must_use]
    pub fn severity(&self) -> Severity {
        self.lead().map_or(Severity::Info, |lead| lead.severity)
    }

    #[must_use]
    pub fn is_alarm(&self) -> bool {
        self.problems().any(|problem| problem.alarm)
    }

    #[must_use]
    pub fn since(&self) -> Option<Timestamp> {
        self.causes.iter().filter_map(|problem| problem.since).min()
    }

    /// Returns how the incident is marked, with the words for that.
    #[must_use]
    pub fn urgency(&self) -> (Tone, &'static str) {
        match self.severity() {
            Severity::Critical => (Tone::Bad, "critical"),
            _ if self.step.needs_person() => (Tone::Warning, "needs you"),
            _ if self.is_pending => (Tone::Warning, "under way"),
            _ => (Tone::Plain, "needs nobody"),
        }
    }

    /// Returns the ids of the affected machines, those with the cause first. One may come several times.
    pub fn machines(&self) -> impl Iterator<Item = &'a str> {
        let others =
            self.problems().flat_map(|problem| &problem.machines).map(|machine| machine.id);
        self.culprits.iter().copied().chain(others)
    }

    /// Returns whether it affects the machine `id`, or halts one of its `groups`.
    #[must_use]
    pub fn concerns(&self, id: &str, groups: &[String]) -> bool {
        self.machines().any(|machine| machine == id)
            || groups.iter().any(|group| self.halted_groups.contains(&group.as_str()))
    }

    /// Returns whether a verdict with this `code` would only repeat the incident.
    #[must_use]
    pub fn tells(&self, code: &str) -> bool {
        match VerdictCode::parse(code) {
            Some(VerdictCode::Halted) if !self.halted_groups.is_empty() => true,
            Some(VerdictCode::Quarantined) if self.entry.is_some() => true,
            Some(VerdictCode::Failed | VerdictCode::Undoing) if self.is_pending => true,
            Some(
                VerdictCode::SecurityPending | VerdictCode::AgeWaits | VerdictCode::CanaryWaits,
            ) => self.causes.iter().any(|problem| problem.kind == ProblemKind::SecurityOverdue),
            code => code.is_some() && self.problems().any(|problem| problem.verdict == code),
        }
    }

    /// Returns the first reasons, each after the names of its machines.
    #[must_use]
    pub fn describe(&self, most: usize) -> Vec<Reason> {
        let name = |machines: &[MachineName<'_>]| {
            abbreviated_list(machines.iter().map(|(_, name)| *name), 8)
        };
        let first = self.reasons.iter().take(most).map(|(machines, reason)| match name(machines) {
            none if none.is_empty() => reason.clone(),
            names => reason.after(format!("{names}: ")),
        });
        let others: Vec<_> =
            self.reasons.iter().skip(most).flat_map(|(machines, _)| machines.clone()).collect();
        let others = (!others.is_empty()).then(|| format!("also {}", name(&others)).into());
        first.chain(others).map(|reason| reason.fitted(sanitize_to_one_line)).collect()
    }
}
