//! Joins what one failed update has caused into one incident: the machines that are out of service, the halts,
//! and the entries of the quarantine.

use lockkeeper_core::{
    cycle::{
        explain::read_failed_verdict, recovery::WayOut, state::SERVICE_STATUS_IN_SERVICE,
        verdict::VerdictCode,
    },
    lock::semaphore::GroupHalt,
    quarantine::{QuarantineEntry, status::RetryStep},
    reason::Reason,
    text::{abbreviated_list, shell_quote},
};

use super::{
    holds::{
        all_halts, bypass_step, is_deliberate, lift_step, of_groups, quarantine_effects,
        resume_step,
    },
    incident::Incident,
};
use crate::{
    outage::OutageKind,
    overview::{Fleet, FleetMachine},
    problems::{NextStep, Problem, ProblemKind, halt_problem, quarantine_problem},
};

const GO_BACK: &str = "To return to the previous versions";
const REBOOT: &str = "To make up for the reboot";

/// A machine on which the update has failed. A neighbour knows only its name, and perhaps its phase.
#[derive(Clone, Copy)]
struct Culprit<'a> {
    name: &'a str,
    record: Option<(&'a str, &'a FleetMachine)>,
    /// It still has the failure.
    is_failing: bool,
}

#[derive(Default)]
struct Failure<'a> {
    culprits: Vec<Culprit<'a>>,
    entries: Vec<&'a QuarantineEntry>,
    halts: Vec<(&'a str, &'a GroupHalt)>,
}

/// Returns the incidents of all failures, and takes their parts out of `problems`.
pub(super) fn tell_failures<'a>(
    fleet: &'a Fleet,
    problems: &mut [Problem<'a>],
) -> Vec<Incident<'a>> {
    let mut failures = find_failures(fleet, problems);
    // Of several failures of one machine, the current one gets its problems, or else the newest.
    failures.reverse();
    failures.sort_by_key(|failure| !failure.culprits.iter().any(|culprit| culprit.is_failing));
    let mut incidents: Vec<_> =
        failures.iter().map(|failure| failure.tell(fleet, problems)).collect();
    incidents.retain(|incident| !incident.causes.is_empty());
    incidents
}

fn is_outage(problem: &Problem<'_>) -> bool {
    matches!(problem.kind, ProblemKind::Down | ProblemKind::FailedLater)
}

fn find_failures<'a>(fleet: &'a Fleet, problems: &[Problem<'a>]) -> Vec<Failure<'a>> {
    let by_id =
        |id: &str| fleet.machines.get_key_value(id).map(|(id, machine)| (id.as_str(), machine));
    let mut failures: Vec<Failure<'_>> = Vec::new();
    let mut join = |culprit: Culprit<'a>, is_same: &dyn Fn(&Failure<'a>) -> bool, entry, halt| {
        let index = failures.iter().rposition(is_same).unwrap_or(failures.len());
        failures.extend((index == failures.len()).then(Failure::default));
        let failure = &mut failures[index];
        match failure.culprits.iter_mut().find(|known| known.name == culprit.name) {
            Some(known) => {
                *known = Culprit {
                    record: culprit.record.or(known.record),
                    is_failing: culprit.is_failing || known.is_failing,
                    ..culprit
                }
            }
            None => failure.culprits.push(culprit),
        }
        Option::into_iter(entry).for_each(|entry| failure.entries.push(entry));
        Option::into_iter(halt).for_each(|halt| failure.halts.push(halt));
    };
    for entry in &fleet.quarantine.entries {
        let Some(node) = &entry.node else { continue };
        let is_same = |other: &&QuarantineEntry| {
            (other.node == entry.node && entry.plan.is_some() && other.plan == entry.plan)
                || entry
                    .shown_versions()
                    .any(|version| other.shown_versions().any(|theirs| version == theirs))
        };
        let culprit = Culprit { name: &entry.by, record: by_id(node), is_failing: false };
        join(culprit, &|failure| failure.entries.iter().any(&is_same), Some(entry), None);
    }
    for (group, halt) in all_halts(fleet).filter(|(_, halt)| !is_deliberate(halt)) {
        let name = halt.by.client().unwrap_or_default();
        let id = fleet.machines.iter().find(|(_, machine)| machine.record.name == name);
        let record = id.and_then(|(id, _)| by_id(id));
        let is_named = |entry: &QuarantineEntry| {
            let has_same_plan = entry
                .plan
                .as_ref()
                .is_some_and(|plan| Some(plan.as_str()) == halt.release.as_deref());
            entry.by == name && (has_same_plan || entry.reason == halt.reason)
        };
        // The machine may have failed again since.
        let is_known = fleet.quarantine.entries.iter().any(is_named);
        let is_cause = |entry: &&QuarantineEntry| {
            is_named(entry)
                || (!is_known && record.is_some_and(|(_, machine)| machine.has_failed_with(entry)))
        };
        let is_same = |failure: &Failure<'_>| {
            failure.entries.iter().any(&is_cause)
                || failure.halts.iter().any(|(_, other)| other.is_repeated_by(halt))
        };
        let has_slot =
            fleet.holders().values().any(|(holder, _)| holder.name == name && !holder.is_manual());
        join(Culprit { name, record, is_failing: has_slot }, &is_same, None, Some((group, halt)));
    }
    let out =
        problems.iter().filter(|problem| is_outage(problem)).flat_map(|problem| &problem.machines);
    let recovering = fleet.machines.iter().filter(|(_, machine)| machine.recovery().is_some());
    let failing = out.map(|machine| machine.id).chain(recovering.map(|(id, _)| id.as_str()));
    for (id, machine) in failing.filter_map(by_id) {
        let name = machine.record.name.as_str();
        let is_cause = |entry: &&QuarantineEntry| match machine.recovery() {
            Some(_) => machine.has_failed_with(entry),
            // An agent before 0.4 does not name the entry.
            None => {
                entry.node.as_deref() == Some(id)
                    && (machine.record.phase != "failed"
                        || machine.record.text.is_empty()
                        || machine.record.text.contains(&*entry.reason))
            }
        };
        let is_same = |failure: &Failure<'_>| {
            failure.entries.iter().any(&is_cause)
                || failure.culprits.iter().any(|known| known.name == name && known.is_failing)
                || (machine.recovery().is_none()
                    && failure.halts.iter().any(|(_, halt)| halt.by.client() == Some(name)))
        };
        join(Culprit { name, record: Some((id, machine)), is_failing: true }, &is_same, None, None);
    }
    failures
}

impl Culprit<'_> {
    /// Returns `None` if only the machine itself knows.
    fn way_out(&self) -> Option<WayOut> {
        let Some((_, machine)) = self.record else { return Some(WayOut::Itself) };
        let report = machine.report()?;
        Some(match &report.recovery {
            Some(recovery) => recovery.way_out,
            None if machine.find_verdict(VerdictCode::FailedLater).is_some() => WayOut::RollBack,
            None if report.failed_since.is_none() && machine.record.phase != "failed" => {
                WayOut::Itself
            }
            None if read_failed_verdict(&machine.record.text).1 => WayOut::RollBack,
            None => WayOut::Repair,
        })
    }

    /// Returns the groups whose halt keeps it from beginning a rollback.
    fn halted_groups<'f>(&self, fleet: &'f Fleet) -> Vec<&'f str> {
        let waiting = self
            .record
            .filter(|(_, machine)| ["steady", "queued"].contains(&&*machine.record.phase));
        let is_own =
            |group: &&String| waiting.is_some_and(|(_, machine)| machine.groups().contains(group));
        let halted = fleet.groups.iter().filter(|(_, view)| view.slots.halt.is_some());
        halted.map(|(group, _)| group).filter(is_own).map(String::as_str).collect()
    }

    /// Returns why it is out of service, which may be more than its halt or entry says.
    fn own_reason(&self) -> Option<Reason> {
        let (_, machine) = self.record.filter(|_| self.is_failing)?;
        let outage = machine
            .report()?
            .availability
            .as_ref()
            .and_then(|availability| availability.outage.as_ref());
        match (machine.find_verdict(VerdictCode::FailedLater), outage) {
            (Some(_), Some(outage)) if outage.kind == OutageKind::LateFailure => {
                Some(Reason::from_stored_line(&outage.why))
            }
            (Some((text, _)), _) => Some(text.clone()),
            (None, _) => (machine.record.phase == "failed")
                .then(|| read_failed_verdict(&machine.record.text).0),
        }
    }
}

impl<'a> Failure<'a> {
    fn tell(&self, fleet: &'a Fleet, problems: &mut [Problem<'a>]) -> Incident<'a> {
        let ids: Vec<_> =
            self.culprits.iter().filter_map(|culprit| Some(culprit.record?.0)).collect();
        let mut take = |is_wanted: fn(&Problem<'_>) -> bool| -> Vec<Problem<'a>> {
            let parts =
                problems.iter_mut().filter(|problem| is_wanted(problem)).filter_map(|problem| {
                    let own: Vec<_> = problem
                        .machines
                        .extract_if(.., |machine| ids.contains(&machine.id))
                        .collect();
                    (!own.is_empty()).then(|| problem.narrowed_to(own))
                });
            parts.collect()
        };
        let mut causes = if self.culprits.iter().any(|culprit| culprit.is_failing) {
            take(is_outage)
        } else {
            Vec::new()
        };
        let is_out = !causes.is_empty();
        causes.extend(self.halts.iter().map(|(group, halt)| halt_problem(fleet, group, halt)));
        let mut halted_groups: Vec<_> = self.halts.iter().map(|(group, _)| *group).collect();
        halted_groups.dedup();
        let halted = format!("Updates{} are halted.", of_groups(fleet, &halted_groups));
        let mut effects = Vec::from_iter((!halted_groups.is_empty()).then_some(halted));
        for entry in &self.entries {
            let problem = quarantine_problem(fleet, entry);
            let new = quarantine_effects(fleet, entry, &problem);
            effects.extend(new.into_iter().skip(usize::from(*entry != self.entries[0])));
            causes.push(problem);
        }
        let is_repeated = |problem: &Problem<'_>| {
            matches!(problem.verdict, Some(VerdictCode::Denied | VerdictCode::KernelFailed))
        };
        let consequences = if causes.is_empty() { Vec::new() } else { take(is_repeated) };
        let own = self.culprits.iter().find_map(Culprit::own_reason).filter(|_| is_out);
        let stored = self
            .halts
            .iter()
            .map(|(_, halt)| &halt.reason)
            .chain(self.entries.iter().map(|entry| &entry.reason));
        let status =
            self.culprits.iter().filter_map(|culprit| Some(&culprit.record?.1.record.text));
        let reason = own.or_else(|| stored.chain(status).next().cloned()).unwrap_or_default();
        let (step, is_pending) = self.next_step(fleet, &halted_groups);
        Incident {
            headline: self.headline(is_out, is_pending),
            reasons: vec![(Vec::new(), reason)],
            effects,
            step,
            is_pending,
            culprits: ids,
            halted_groups,
            entry: self.entries.first().copied(),
            causes,
            consequences,
        }
    }

    fn headline(&self, is_out: bool, is_pending: bool) -> String {
        let names = |culprits: &mut dyn Iterator<Item = &Culprit<'_>>| {
            abbreviated_list(culprits.map(|culprit| culprit.name), 3)
        };
        let (all, failing) = (
            names(&mut self.culprits.iter()),
            names(&mut self.culprits.iter().filter(|one| one.is_failing)),
        );
        let is = if failing.contains(", ") { "are" } else { "is" };
        let who = if failing == all { ", which".to_owned() } else { format!("; {failing}") };
        let is_rolled_back = |culprit: &Culprit<'_>| {
            culprit.record.is_some_and(|(_, machine)| {
                machine.service() == SERVICE_STATUS_IN_SERVICE
                    && self.entries.iter().any(|entry| machine.waits_for(entry))
            })
        };
        let outcome = match (is_out, is_pending) {
            (true, _) => format!("{who} {is} out of service"),
            (false, true) => format!("{who} {is} recovering"),
            _ if self.culprits.iter().all(is_rolled_back) => ", and was rolled back".to_owned(),
            _ => String::new(),
        };
        let is_update = self.halts.iter().all(|(_, halt)| halt.release.is_some());
        let what = self
            .entries
            .first()
            .map_or(if is_update { "An update" } else { "A cycle" }.to_owned(), |entry| {
                entry.summary()
            });
        format!("{what} failed on {all}{outcome}")
    }

    /// Returns the step, and whether it is to wait for a machine that is recovering.
    fn next_step(&self, fleet: &Fleet, halted_groups: &[&str]) -> (NextStep, bool) {
        if let Some(step) = self.entries.iter().find_map(|entry| bypass_step(fleet, entry)) {
            return (step, false);
        }
        let failing = || self.culprits.iter().filter(|culprit| culprit.is_failing);
        let Some(first) = failing().min_by_key(|culprit| culprit.way_out() == Some(WayOut::Itself))
        else {
            return (self.step_after_recovery(fleet, halted_groups), false);
        };
        let names: Vec<_> = failing()
            .filter(|other| other.way_out() == first.way_out())
            .map(|one| one.name)
            .collect();
        let obstacles = first.halted_groups(fleet);
        let ends_own_halt = first.record.is_some_and(|(_, machine)| {
            machine.recovery().is_some_and(|recovery| recovery.ends_own_halt)
        });
        let ends_halt = obstacles.is_empty() && (halted_groups.is_empty() || ends_own_halt);
        let run = |advice, command: &str| NextStep::run(fleet, &names, advice, command);
        let step = match first.way_out() {
            None => run("To see its next step", "rebootctl status"),
            Some(WayOut::Itself) if !obstacles.is_empty() => {
                resume_step(fleet, &obstacles, "To let its rollback begin")
            }
            Some(WayOut::Itself) => {
                let advice = format!("Wait for the result: {} is recovering by itself", first.name);
                return (NextStep { advice, ..NextStep::default() }, true);
            }
            Some(WayOut::Update) if halted_groups.is_empty() => {
                let advice = format!(
                    "Repair that, or wait: {} installs a newer version in its next window",
                    first.name
                );
                NextStep { advice, ..NextStep::default() }
            }
            Some(WayOut::Update) => resume_step(
                fleet,
                halted_groups,
                "A newer version is staged. To let it be installed",
            ),
            Some(WayOut::Repair) => {
                run("Repair that. To go on although it stays so", "rebootctl accept")
            }
            Some(WayOut::RollBack) if ends_halt => {
                run(GO_BACK, "rebootctl rollback --now").with_button("rollback")
            }
            Some(WayOut::RollBack) => run(GO_BACK, "rebootctl rollback --now && rebootctl resume"),
            Some(WayOut::Reboot) if ends_halt => run(REBOOT, "systemctl reboot"),
            Some(WayOut::Reboot) => run(REBOOT, "rebootctl resume && systemctl reboot"),
        };
        (step, false)
    }

    fn step_after_recovery(&self, fleet: &Fleet, halted_groups: &[&str]) -> NextStep {
        if !halted_groups.is_empty() {
            return resume_step(fleet, halted_groups, "To let the other updates go on");
        }
        let retry = self.culprits.iter().find_map(|culprit| {
            let (_, machine) = culprit.record?;
            let retries = &machine.quarantine_status()?.retries;
            self.entries.iter().find_map(|entry| Some((machine, *entry, retries.get(&entry.id)?)))
        });
        let Some((machine, entry, retry)) = retry else {
            let is_known = self.culprits.iter().all(|culprit| culprit.record.is_some());
            let also = if is_known { "" } else { ", or this one once it has worked there" };
            return NextStep::nothing(&format!(
                "a newer version is installed when it appears{also}"
            ));
        };
        let what = format!("{} {}", machine.record.name, retry.text);
        let run = |advice: &str, command: &str| {
            NextStep::run(fleet, &[&machine.record.name], &format!("{what}. {advice}"), command)
        };
        let lift = |advice: &str| lift_step(fleet, entry, &format!("{what}. {advice}"));
        match &retry.step {
            RetryStep::Accept => {
                run("Repair that. To go on although it stays so", "rebootctl accept")
            }
            RetryStep::RollBack => {
                run("Repair that. To return to the previous versions", "rebootctl rollback --now")
            }
            RetryStep::Check => {
                run("Repair the cause. To have that noticed at once", "rebootctl check")
            }
            RetryStep::Restart { units } => {
                let units =
                    units.iter().map(|unit| shell_quote(unit)).collect::<Vec<_>>().join(" ");
                run(
                    "If that fails, `rebootctl rollback --now` goes back. To try it",
                    &format!("systemctl restart -- {units} && rebootctl check"),
                )
            }
            RetryStep::Lift => lift("To let all machines try it"),
            _ if retry.needs_repair => lift("Repair that. To install it without that proof"),
            step => {
                let opening = machine.report().and_then(|report| report.next_opening);
                let opening =
                    opening.filter(|_| *step == RetryStep::Window).map(|at| format!(" ({at:.0})"));
                NextStep::nothing(&format!("{what}{}", opening.unwrap_or_default()))
            }
        }
    }
}
