//! Renders the transition table and compares it with the golden file `table.txt`. For each
//! situation, events with the same result share one entry.

use std::{fmt::Write, fs, path::PathBuf};

use lockkeeper_core::cycle::{
    resume::resume_from_stored_state,
    state::{Phase, PhaseEffectStatus, PreparationTask, State},
    step::{Step, step},
};
use support::builders::{boot, is_preparation};

use super::{
    events,
    situations::{self, Situation},
};

const TABLE_HEADER: &str = "\
# What each event leads to in each situation (see tests/standalone/core_table; BLESS=1 writes this file).
# situation
#     events with one result
#         => phase; orders, each with its number; what the phase waits for; what else changed
";

#[test]
fn table_matches_the_golden_file() {
    let path =
        PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/standalone/core_table/table.txt");
    let table = render_table();
    if std::env::var_os("BLESS").is_some() {
        fs::write(&path, &table).unwrap();
    }
    let recorded = fs::read_to_string(&path).unwrap_or_default();
    if let Some((n, (was, is))) =
        recorded.lines().zip(table.lines()).enumerate().find(|(_, (was, is))| was != is)
    {
        panic!("line {}: expected {was:?}, got {is:?}; set BLESS=1 to regenerate table.txt", n + 1);
    }
    assert_eq!(
        recorded.lines().count(),
        table.lines().count(),
        "set BLESS=1 to regenerate table.txt"
    );
}

fn render_table() -> String {
    let mut text = TABLE_HEADER.to_owned();
    for row in situations::all_situations() {
        write!(text, "\n{}\n", row.name).unwrap();
        let results = events::all_events(row.id).into_iter().map(|(name, event)| {
            (name, describe_result(&row, &step(&row.state, &row.policy, row.now, event)))
        });
        let restarts = [("restart", boot(1)), ("reboot", boot(2))].map(|(name, boot)| {
            (
                name,
                describe_result(
                    &row,
                    &resume_from_stored_state(row.state.clone(), &boot, &row.policy, row.now),
                ),
            )
        });
        for (names, result) in group_by_result(results.chain(restarts)) {
            for line in wrap_names(&names) {
                writeln!(text, "    {line}").unwrap();
            }
            writeln!(text, "        => {result}").unwrap();
        }
    }
    text
}

/// Groups event names by their result, in the order in which the results first occur.
fn group_by_result(
    rows: impl Iterator<Item = (&'static str, String)>,
) -> Vec<(Vec<&'static str>, String)> {
    let mut groups: Vec<(Vec<&str>, String)> = Vec::new();
    for (name, result) in rows {
        match groups.iter_mut().find(|(_, known)| *known == result) {
            Some((names, _)) => names.push(name),
            None => groups.push((vec![name], result)),
        }
    }
    groups
}

fn wrap_names(names: &[&str]) -> Vec<String> {
    let mut lines = vec![String::new()];
    for name in names {
        let line = lines.last_mut().unwrap();
        if line.is_empty() {
            line.push_str(name);
        } else if line.len() + name.len() < 90 {
            write!(line, ", {name}").unwrap();
        } else {
            line.push(',');
            lines.push((*name).to_owned());
        }
    }
    lines
}

fn describe_result(row: &Situation, step: &Step) -> String {
    let orders = step.effects.iter().map(|(id, effect)| {
        let cycle_marker = if is_preparation(effect) { "" } else { "*" };
        format!("orders {}{cycle_marker} {}", effect.name(), id.0)
    });
    let mut parts = vec![describe_phase(&step.state.phase)];
    parts.extend(orders);
    parts.push(describe_task(row, &step.state));
    parts.extend(describe_changes(row, &step.state));
    if let Some(reason) = &step.ignored {
        let reason =
            if reason.contains("unexpected result") { "unexpected result" } else { reason };
        parts.push(format!("ignored: {reason}"));
    }
    parts.retain(|part| !part.is_empty());
    parts.join("; ")
}

fn describe_phase(phase: &Phase) -> String {
    let word = phase.name();
    match phase {
        Phase::Applying { job, attempts: orders } if job.at_boot => {
            format!("{word} (at boot, {orders} ordered)")
        }
        Phase::Applying { attempts: orders, .. } => format!("{word} ({orders} ordered)"),
        Phase::Undoing { attempts: orders, halted, .. } => {
            let halted = if *halted { "halted" } else { "not halted" };
            format!("{word} ({orders} ordered, {halted})")
        }
        Phase::Rebooting { job, requests, .. } if job.at_boot => {
            format!("{word} (to install, {requests} requested)")
        }
        Phase::Rebooting { requests, .. } => format!("{word} ({requests} requested)"),
        Phase::Verifying { healthy_since: Some(_), .. } => format!("{word} (healthy)"),
        Phase::Verifying { failing, .. } if !failing.is_empty() => format!("{word} (failing)"),
        Phase::Returning { ended, .. } | Phase::Releasing { ended, .. } => {
            format!("{word} ({ended:?})")
        }
        Phase::Failed { cause, halted, healthy_since, .. } => {
            let halted = if *halted { "halted" } else { "not halted" };
            let healthy = if healthy_since.is_some() { ", healthy" } else { "" };
            format!("{word} ({cause:?}, {halted}{healthy})")
        }
        _ => word.to_owned(),
    }
}

fn describe_task(row: &Situation, state: &State) -> String {
    match &state.task {
        PhaseEffectStatus::Due => String::new(),
        PhaseEffectStatus::Running { id, tries: 0, .. } => format!("awaits {}", id.0),
        PhaseEffectStatus::Running { id, tries, .. } => format!("awaits {} (failed {tries})", id.0),
        PhaseEffectStatus::Later { at, tries, error, .. } => {
            let secs = at.since(row.now.mono).as_secs_f64();
            let error =
                if error.contains("unexpected result") { "unexpected result" } else { error };
            let error = if error.is_empty() { String::new() } else { format!(": {error}") };
            let failed = if *tries == 0 { String::new() } else { format!(" (failed {tries})") };
            format!("again in {secs} s{failed}{error}")
        }
    }
}

/// Describes the state changes of a step, other than those to the phase and its task.
fn describe_changes(row: &Situation, after: &State) -> Vec<String> {
    let before = &row.state;
    let some_or_none = |option: bool| if option { "some" } else { "none" };
    let mut parts = Vec::new();
    let mut note = |changed: bool, text: String| {
        if changed {
            parts.push(text);
        }
    };
    let supply = match &after.preparation.task {
        PreparationTask::Idle => "idle".to_owned(),
        PreparationTask::Checking { id } => format!("checking {}", id.0),
        PreparationTask::Staging { id, .. } => format!("staging {}", id.0),
    };
    note(before.preparation.task != after.preparation.task, format!("supply {supply}"));
    let next = after.preparation.next_check.since(row.now.mono).as_secs();
    note(
        before.preparation.next_check != after.preparation.next_check,
        format!("next check in {next} s"),
    );
    note(
        !before.preparation.requested && after.preparation.requested,
        "check requested".to_owned(),
    );
    let problem =
        after.preparation.problem.as_ref().map_or("none", |problem| problem.code.as_str());
    note(before.preparation.problem != after.preparation.problem, format!("problem: {problem}"));
    let packages = after.staged.as_ref().map_or(0, |staged| staged.plan.packages.len());
    note(before.staged != after.staged, format!("staged: {packages} package(s)"));
    let needed = format!("{:?}", after.reboot_needed);
    let needed = needed.split_whitespace().next().unwrap_or_default();
    note(before.reboot_needed != after.reboot_needed, format!("reboot needed: {needed}"));
    let rebooted = after.rebooted_for.join(", ");
    note(before.rebooted_for != after.rebooted_for, format!("rebooted for: [{rebooted}]"));
    note(
        before.request != after.request,
        format!("request: {}", some_or_none(after.request.is_some())),
    );
    let rollback = after.rollback.as_ref();
    let rollback = rollback
        .map_or("none", |request| if request.is_pending() { "requested" } else { "refused" });
    note(before.rollback != after.rollback, format!("rollback: {rollback}"));
    note(before.denied != after.denied, format!("denied: {}", after.denied.len()));
    let hold_off = after.hold_off.as_ref().map_or("none", |hold_off| hold_off.why.code.as_str());
    note(before.hold_off != after.hold_off, format!("held off: {hold_off}"));
    let last = after.last.as_ref().map(|last| last.ended);
    note(before.last != after.last, format!("last: {last:?}"));
    parts
}
