//! Generates the reference of verdicts, findings and routes from the comments at their declarations,
//! and that of the metrics from their output.

use std::{fmt::Write as _, fs};

use jiff::Timestamp;
use lockkeeper_conditions::{condition::Ending, verdicts::VerdictCode};
use lockkeeper_core::lock::semaphore::LockGroupView;
use lockkeeper_fleet::{
    metrics::{render_fleet_metrics, render_machine_metrics},
    overview::Fleet,
};
use regex::Regex;
use serde_json::{from_value, json};

use super::{assert_generated, repo_root};

/// Returns the lines of a source file after the one that contains `start`, up to `end`.
fn read_between(file: &str, start: &str, end: &str) -> String {
    let text = fs::read_to_string(repo_root().join("src").join(file)).unwrap();
    let (_, rest) = text.split_once(start).unwrap().1.split_once('\n').unwrap();
    rest.split_once(end).unwrap().0.to_owned()
}

/// Renders a row for each declaration, with the first paragraph of its comment. A comment that begins
/// with `#` is a heading. `name_of` returns the name that a line declares, if it has a row.
fn render_declarations(source: &str, column: &str, name_of: fn(&str) -> Option<String>) -> String {
    let (mut page, mut comment) = (String::new(), Vec::new());
    for line in source.lines().map(str::trim) {
        if let Some(heading) = line.strip_prefix("// # ") {
            write!(page, "\n### {heading}\n\n").unwrap();
        } else if line.starts_with("//") {
            comment.push(line.trim_start_matches('/').trim());
        } else if let Some(name) = name_of(line) {
            if !page.ends_with("|\n") {
                write!(page, "| {column} | meaning |\n|---|---|\n").unwrap();
            }
            let meaning = comment.split(|line| line.is_empty()).next().unwrap().join(" ");
            assert!(!meaning.is_empty(), "{name} needs a description");
            writeln!(page, "| `{name}` | {meaning} |").unwrap();
            comment.clear();
        }
    }
    page
}

fn string_literal(line: &str) -> Option<String> {
    line.split('"').nth(1).map(str::to_owned)
}

/// A row of a table of conditions may have further lines.
fn declared_code(line: &str) -> Option<String> {
    string_literal(line).filter(|_| line.contains(" = \""))
}

/// Lists the delays and the next step of each verdict that can be a problem.
fn render_conditions() -> String {
    let mut table =
        "| code | listed | message | trouble | next step |\n|---|---|---|---|---|\n".to_owned();
    let after = |minutes| match minutes {
        None => "never".to_owned(),
        Some(0) => "at once".to_owned(),
        Some(minutes @ ..60) => format!("{minutes} min"),
        Some(minutes) => format!("{} h", minutes / 60),
    };
    for code in VerdictCode::ALL {
        let (condition, code) = (code.condition(), code.code());
        let delays = condition.level.delays();
        let (trouble, step) = match condition.ending {
            Ending::Itself(how) => (None, format!("Nothing: {how}.")),
            Ending::Person(advice, command) => (delays.trouble, format!("{advice}: `{command}`")),
        };
        if delays.listed.is_some() && !["failed", "failed-later", "halted"].contains(&code) {
            let [listed, message, trouble] = [delays.listed, delays.message, trouble].map(after);
            writeln!(table, "| `{code}` | {listed} | {message} | {trouble} | {step} |").unwrap();
        }
    }
    table
}

fn variant_in_kebab_case(line: &str) -> Option<String> {
    let word_start = Regex::new("([a-z])([A-Z])").unwrap();
    Some(word_start.replace_all(line.strip_suffix(',')?, "$1-$2").to_lowercase())
}

#[test]
fn the_verdicts_are_documented() {
    let verdicts = read_between("decisions/conditions/verdicts.rs", "\nverdict_codes! {", "\n}");
    let reasons = "decisions/core/packages/kept_back/code.rs";
    let reasons = read_between(reasons, "pub enum KeepBackCode", "#[serde(skip)]");
    let parts = [
        render_declarations(&verdicts, "code", declared_code),
        render_conditions(),
        render_declarations(&reasons, "code", variant_in_kebab_case),
    ];
    assert_generated("docs/verdicts.md", &parts);
}

#[test]
fn the_findings_are_documented() {
    let findings = read_between("decisions/conditions/findings.rs", "finding_codes! {", "\n}");
    assert_generated("docs/doctor.md", &[render_declarations(&findings, "code", declared_code)]);
}

#[test]
fn the_routes_are_documented() {
    let lock = "network/lock/fleetlock/wire.rs";
    let lock = read_between(lock, "use serde::", "pub const PROTOCOL_HEADER");
    let page = read_between("programs/hub/view/exports.rs", "const EXPORT_PATHS", "];");
    let parts = [page, lock].map(|source| render_declarations(&source, "path", string_literal));
    assert_generated("docs/routes.md", &parts);
}

fn render_metrics(exposition: &str, is_wanted: fn(&str) -> bool) -> String {
    let metric = Regex::new(r"# HELP lockkeeper_(\w+) (.*)\n# TYPE .*\n(\w.*)?").unwrap();
    let label = Regex::new(r#"(\w+)=""#).unwrap();
    let mut table = "| metric | labels | meaning |\n|---|---|---|\n".to_owned();
    for found in metric.captures_iter(exposition).filter(|found| is_wanted(&found[1])) {
        let (name, help, sample) = (&found[1], &found[2], &found[3]);
        let labels: Vec<_> = label.captures_iter(sample).map(|l| format!("`{}`", &l[1])).collect();
        writeln!(table, "| `{name}` | {} | {help} |", labels.join(", ")).unwrap();
    }
    table
}

#[test]
fn the_metrics_are_documented() {
    let now = Timestamp::UNIX_EPOCH;
    let record = json!({"name": "", "phase": "", "text": "", "service": "", "report": {}});
    let machine = render_machine_metrics(
        &Fleet::of_one(("", from_value(record).unwrap()), [].into(), [].iter()),
        now,
        None,
    );
    // With an overdue holder, each metric has a sample that shows its labels.
    let holder = json!({"node": "a", "name": "a", "nonce": "", "since": now, "reason": "",
        "boot_id": "", "overdue": true});
    let (mut fleet, mut group) = (Fleet::default(), LockGroupView::default());
    group.slots.holders.push(from_value(holder).unwrap());
    fleet.groups.insert("default".to_owned(), group);
    let fleet = render_fleet_metrics(Some(&fleet), &[], now, None);
    let parts = [
        render_metrics(&machine, |name| !name.starts_with("problem")),
        render_metrics(&fleet, |name| !name.starts_with("problem")),
        render_metrics(&fleet, |name| name.starts_with("problem")),
    ];
    assert_generated("docs/metrics.md", &parts);
}
