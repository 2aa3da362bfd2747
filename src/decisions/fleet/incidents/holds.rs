//! Tells of the halts and the entries of the quarantine that no failure has caused, and has the words that
//! they share with those of failures.

use lockkeeper_core::{
    lock::{author::Author, semaphore::GroupHalt},
    quarantine::QuarantineEntry,
    text::{abbreviated_list, counted_with_verb, shell_operand, shell_quote},
};

use super::incident::Incident;
use crate::{
    overview::Fleet,
    problems::{NextStep, Problem, halt_problem, quarantine_problem},
};

pub(super) fn all_halts(fleet: &Fleet) -> impl Iterator<Item = (&str, &GroupHalt)> {
    let groups = fleet.groups.iter();
    groups.flat_map(|(group, view)| view.slots.halts().map(move |halt| (group.as_str(), halt)))
}

pub(super) fn is_deliberate(halt: &GroupHalt) -> bool {
    halt.is_by_administrator() || halt.by.client().is_none()
}

/// Returns ` of group web`, or nothing on a single machine.
pub(super) fn of_groups(fleet: &Fleet, groups: &[&str]) -> String {
    let noun = if groups.len() == 1 { "group" } else { "groups" };
    if fleet.is_standalone {
        String::new()
    } else {
        format!(" of {noun} {}", abbreviated_list(groups.iter().copied(), 5))
    }
}

pub(super) fn resume_step(fleet: &Fleet, groups: &[&str], advice: &str) -> NextStep {
    let command = match groups {
        _ if fleet.is_standalone => "rebootctl resume".to_owned(),
        [only] => format!("rebootctl resume --group={}", shell_quote(only)),
        _ => "rebootctl resume --fleet".to_owned(),
    };
    NextStep::run(fleet, &[], advice, command).with_button("resume")
}

pub(super) fn lift_step(fleet: &Fleet, entry: &QuarantineEntry, advice: &str) -> NextStep {
    NextStep::run(fleet, &[], advice, entry.lift_command()).with_button("lift")
}

/// Returns the step if a machine has a version of `entry` that lockkeeper has kept back there.
pub(super) fn bypass_step(fleet: &Fleet, entry: &QuarantineEntry) -> Option<NextStep> {
    let own = fleet
        .machines
        .values()
        .filter_map(|one| Some((&*one.record.name, one.bypassing_package(entry)?)));
    let (names, packages): (Vec<_>, Vec<_>) = own.unzip();
    let package = packages.first()?;
    let advice = format!(
        "A person or a program has installed {package} with apt, which does not know the quarantine. \
         Lift it if that version works, or else install another. To list the versions"
    );
    let command = format!("apt-cache policy {}", shell_operand(&package.name));
    Some(NextStep::run(fleet, &names, &advice, command))
}

/// Returns the sentences about `entry`, whose `problem` lists the machines that wait for it.
pub(super) fn quarantine_effects(
    fleet: &Fleet,
    entry: &QuarantineEntry,
    problem: &Problem<'_>,
) -> Vec<String> {
    let who = match problem.machines.len() {
        _ if fleet.is_standalone => String::new(),
        0 | 1 => ", so no machine installs it".to_owned(),
        count => format!(", so {} it", counted_with_verb(count, "machine", ("skips", "skip"))),
    };
    let fixes = entry.security_fixes().filter(|_| !problem.machines.is_empty());
    // The incident tells by itself what has become of the machine that has failed.
    let others = fleet.machines.iter().filter(|(id, _)| Some(*id) != entry.node.as_ref());
    let (names, packages): (Vec<&str>, Vec<_>) = others
        .filter_map(|(_, one)| {
            Some((&*one.record.name, one.quarantine_status()?.installed.get(&entry.id)?))
        })
        .unzip();
    let installed = packages.first().map(|package| {
        format!("{package} is installed on {}.", abbreviated_list(names.into_iter(), 3))
    });
    [format!("The update is quarantined{who}.")]
        .into_iter()
        .chain(installed)
        .chain(fixes.map(|fixes| format!("This holds back {fixes}.")))
        .collect()
}

/// A halt of several groups is one incident.
pub(super) fn tell_deliberate_holds(fleet: &Fleet) -> impl Iterator<Item = Incident<'_>> {
    let mut halts: Vec<Vec<(&str, &GroupHalt)>> = Vec::new();
    for (group, halt) in all_halts(fleet).filter(|(_, halt)| is_deliberate(halt)) {
        match halts.iter_mut().find(|known| known[0].1.is_repeated_by(halt)) {
            Some(known) => known.push((group, halt)),
            None => halts.push(vec![(group, halt)]),
        }
    }
    let halts = halts.into_iter().map(|all| {
        let (halt, groups) = (all[0].1, all.iter().map(|(group, _)| *group).collect::<Vec<_>>());
        // A store that has lost data waits for every machine, also for one that only its backup still has.
        let is_after_loss = matches!(halt.by, Author::Hub | Author::Agents);
        let silent = fleet
            .machines
            .iter()
            .find(|(_, machine)| is_after_loss && machine.silent_secs.is_some());
        let step = match (silent, halt.expires) {
            (Some((id, own)), _) => NextStep::past_missing_machine(fleet, id, &own.record.name),
            _ if halt.by == Author::Hub => NextStep::run(
                fleet,
                &["the hub"],
                "To see which machines it waits for",
                "lockkeeper-hub status",
            ),
            (None, Some(at)) => NextStep::nothing(&format!("the halt ends at {at:.0}")),
            (None, None) => resume_step(fleet, &groups, "To let the updates go on"),
        };
        Incident {
            headline: format!("Updates{} are halted by {}", of_groups(fleet, &groups), halt.by),
            reasons: vec![(Vec::new(), halt.reason.clone())],
            step,
            halted_groups: groups,
            causes: all.iter().map(|(group, halt)| halt_problem(fleet, group, halt)).collect(),
            ..Incident::default()
        }
    });
    let entries =
        fleet.quarantine.entries.iter().filter(|entry| entry.node.is_none()).map(|entry| {
            let problem = quarantine_problem(fleet, entry);
            Incident {
                headline: format!("{} is quarantined by {}", entry.summary(), entry.by),
                reasons: vec![(Vec::new(), entry.reason.clone())],
                effects: quarantine_effects(fleet, entry, &problem).split_off(1),
                step: bypass_step(fleet, entry).unwrap_or_else(|| {
                    NextStep::nothing("a newer version is installed when it appears")
                }),
                entry: Some(entry),
                causes: vec![problem],
                ..Incident::default()
            }
        });
    halts.chain(entries)
}
