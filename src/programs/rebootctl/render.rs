//! Formats the agent's documents and the lock's state as text, for `status`, `explain`, `doctor`
//! and other commands. Performs no I/O.

use std::fmt::Write;

use jiff::Timestamp;
use lockkeeper_api::agent::{AcceptedFailuresDoc, AgentStatusDoc, LockGroupDoc};
use lockkeeper_core::{
    cycle::{explain::AgentExplanation, progress::UpdateTaskProgress, verdict::Verdict},
    lock::{author::Author, history::LockHistoryEntry},
    reboot::stale::{StaleUnitAction, StaleUnitsReport},
    text::{
        ControlCharReplacement, counted, format_time_ago, format_utc, sanitize_to_one_line,
        sanitized_prefix,
    },
};
use lockkeeper_doctor::{DoctorFinding, FindingSeverity};
use lockkeeper_workloads::{
    outlook::RebootOutlook,
    owner::{WorkloadAfterReboot, WorkloadOwner},
};

/// Formats a lock exactly as `locksmithctl status` does.
#[must_use]
pub fn format_locksmith_status(lock: &LockGroupDoc) -> String {
    let mut text = format!("Available: {}\nMax: {}\n", lock.available, lock.max);
    if !lock.holders.is_empty() {
        text.push_str("\nMACHINE ID\n");
        for holder in &lock.holders {
            text.push_str(&sanitize_to_one_line(&holder.node));
            text.push('\n');
        }
    }
    text
}

/// Returns whether the lock's state is unknown, because its server does not expose it.
fn is_lock_state_unknown(lock: &LockGroupDoc) -> bool {
    lock.seen.is_none() && lock.max == 0
}

/// Formats the first two lines of locksmith's status.
pub(super) fn format_slot_counts(lock: &LockGroupDoc) -> String {
    match (&lock.error, lock.seen) {
        (error, None) if error.is_some() || is_lock_state_unknown(lock) => {
            "Available: unknown\nMax: unknown\n".to_owned()
        }
        _ => format!("Available: {}\nMax: {}\n", lock.available, lock.max),
    }
}

/// Formats one group's lock for `status`: free slots, holders, queue and halts. `resume` is the
/// command to suggest for lifting a halt.
#[must_use]
pub fn format_group_lock(lock: &LockGroupDoc, now: Timestamp, resume: &str) -> String {
    let mut text = format_slot_counts(lock);
    if !lock.holders.is_empty() {
        let rows = lock.holders.iter().map(|h| {
            let overdue = if h.overdue { " (overdue)" } else { "" };
            let phase = format!("{}{overdue}", dash_if_empty(&h.phase));
            [&h.node, &h.name, &format_time_ago(h.since, now), &phase, &h.reason].map(String::clone)
        });
        text.push('\n');
        text.push_str(&format_table(["MACHINE ID", "NODE", "SINCE", "PHASE", "REASON"], rows));
    }
    if !lock.queue.is_empty() {
        let names: Vec<&str> = lock.queue.iter().map(|ticket| ticket.name.as_str()).collect();
        let _ = write!(text, "\nQueue: {}\n", sanitize_to_one_line(&names.join(", ")));
    }
    for halt in lock.halts() {
        let (by, reason) =
            (sanitize_to_one_line(&halt.by.to_string()), sanitize_to_one_line(&halt.reason));
        let _ = write!(text, "\nHALTED by {by} {}: {reason}\n", format_time_ago(halt.since, now));
        // Its reason says what ends it.
        if halt.by == Author::Hub {
            continue;
        }
        let until = halt.expires.map_or_default(|at| format!("{at} or "));
        let _ = if lock.more_halts.is_empty() {
            writeln!(text, "  no machine gets a slot until {until}`{resume}`")
        } else {
            writeln!(
                text,
                "  lasts until {until}`{resume}`, which lifts one halt at a time, administrators' halts first"
            )
        };
    }
    if let Some(error) = &lock.error {
        let since = error.since.map_or_default(|at| format!(" since {}", format_time_ago(at, now)));
        let seen = lock.seen.map_or("never".to_owned(), |at| format_time_ago(at, now));
        let _ = write!(
            text,
            "\nThe lock store cannot be reached{since}: {}\n  the state above may be out of date; last seen: {seen}\n",
            sanitize_to_one_line(&error.text)
        );
    }
    text
}

/// Formats the locks of several groups, with a heading for each if there is more than one. `target`
/// is `None` for all of this machine's groups, and else holds any `--endpoint` options. Suggested
/// commands then name the group, and repeat those.
#[must_use]
pub fn format_group_locks(locks: &[LockGroupDoc], now: Timestamp, target: Option<&str>) -> String {
    let format_group = |group_lock: &LockGroupDoc| {
        let group = if locks.len() > 1 || target.is_some() {
            format!(" --group {}", sanitize_to_one_line(&group_lock.group))
        } else {
            String::new()
        };
        let target = target.unwrap_or_default();
        format_group_lock(group_lock, now, &format!("rebootctl resume{group}{target}"))
    };
    match locks {
        [] => "no group has been used yet\n".to_owned(),
        [group_lock] => format_group(group_lock),
        several => {
            let with_heading = |lock: &LockGroupDoc| {
                format!("Group: {}\n{}", sanitize_to_one_line(&lock.group), format_group(lock))
            };
            several.iter().map(with_heading).collect::<Vec<_>>().join("\n")
        }
    }
}

/// Formats the output of `rebootctl workloads`: what a reboot would do to each workload.
#[must_use]
pub(crate) fn format_workloads(outlook: &RebootOutlook) -> String {
    let rows = outlook.workloads.iter().map(|row| {
        let user = row.user.as_ref().map_or_default(|user| format!("{user}: "));
        let name = format!("{user}{}", row.name);
        let restore = match row.after_reboot {
            WorkloadAfterReboot::Lost => "-",
            _ => row.restore.name(),
        };
        let owner = row.owner.map_or("-", WorkloadOwner::name);
        [name.as_str(), owner, row.after_reboot.label(), &row.why, restore].map(str::to_owned)
    });
    let mut text = if outlook.workloads.is_empty() {
        "no running workload would be affected by a reboot\n".to_owned()
    } else {
        format_table(["WORKLOAD", "OWNER", "COMES BACK", "BY, OR WHY", "RESTORE"], rows)
    };
    if !outlook.images.is_empty() {
        let rows = outlook.images.iter().map(|row| {
            let updated = if row.updated { "yes" } else { "no" };
            [&row.name, &row.image, updated, &row.text].map(str::to_owned)
        });
        let _ = write!(
            text,
            "\n{}",
            format_table(["CONTAINER", "IMAGE", "UPDATED", "STATE, OR WHAT TO CHANGE"], rows)
        );
    }
    let baseline: Vec<String> =
        outlook.baseline.iter().map(|fact| format!("{}: {}", fact.name, fact.text)).collect();
    for (title, lines) in [
        ("Required again after an update (verify.ignore exempts these by name)", &baseline),
        ("Already failing, so not counted against an update", &outlook.failing),
        ("Checks that already fail, and are ignored when an update is verified", &outlook.checks),
        ("At risk in any reboot", &outlook.risks),
        ("Workload settings that could not be read, or do not apply", &outlook.warnings),
        ("Blocks updates from starting", &outlook.blocking),
    ] {
        if !lines.is_empty() {
            let _ = write!(text, "\n{title}:\n  {}\n", lines.join("\n  "));
        }
    }
    text
}

/// Formats the output of `rebootctl queue`.
#[must_use]
pub fn format_lock_queues(locks: &[LockGroupDoc]) -> String {
    if locks.iter().all(|lock| lock.queue.is_empty()) {
        let is_unseen = !locks.is_empty() && locks.iter().all(is_lock_state_unknown);
        let text = if is_unseen {
            "the lock server does not expose its queue"
        } else {
            "no machine is waiting"
        };
        return format!("{text}\n");
    }
    let rows = locks.iter().flat_map(|lock| {
        lock.queue.iter().enumerate().map(move |(index, ticket)| {
            [&lock.group, &(index + 1).to_string(), &ticket.node, &ticket.name, &ticket.reason]
                .map(String::clone)
        })
    });
    format_table(["GROUP", "PLACE", "MACHINE ID", "NODE", "REASON"], rows)
}

/// Formats the output of `rebootctl history`.
#[must_use]
pub fn format_lock_history(entries: &[LockHistoryEntry]) -> String {
    if entries.is_empty() {
        return "nothing has happened yet\n".to_owned();
    }
    let rows = entries.iter().map(|entry| {
        let at = format_utc(entry.at);
        let release = entry.release.as_deref().map(|id| id.get(..12).unwrap_or(id));
        let why = match release {
            Some(release) if entry.reason.is_empty() => release.to_owned(),
            Some(release) => format!("{} ({release})", entry.reason),
            None => entry.reason.to_string(),
        };
        [&at, entry.action.name(), dash_if_empty(&entry.name), dash_if_empty(&entry.by), &why]
            .map(str::to_owned)
    });
    format_table(["WHEN", "WHAT", "NODE", "BY", "WHY"], rows)
}

/// Formats the complete output of `rebootctl status`: the locks, then this node's state.
#[must_use]
pub fn format_status(doc: &AgentStatusDoc, now: Timestamp) -> String {
    let mut text = format_group_locks(&doc.locks, now, None);
    let _ = write!(
        text,
        "\nThis node: {} (group {}, strategy {}), {}: {}\n",
        doc.name,
        doc.groups.join("+"),
        doc.strategy,
        doc.phase,
        format_verdict(&doc.verdict, now)
    );
    for lock in &doc.locks {
        if let Some(place) = lock.queue.iter().position(|ticket| ticket.node == doc.node) {
            let _ = writeln!(text, "  place in the queue of {}: {}", lock.group, place + 1);
        }
    }
    let staged = doc.staged.as_ref().map_or("nothing staged".to_owned(), |plan| {
        format!("staged {} ({})", plan.id.short(), plan.summary())
    });
    let reboot = match doc.reboot_needed.as_slice() {
        [] if doc.reboot_requested => "reboot requested".to_owned(),
        [] => "no reboot pending".to_owned(),
        reasons => {
            let since = doc.reboot_since.map(|at| format!(" (since {})", format_time_ago(at, now)));
            format!("reboot pending: {}{}", reasons.join(", "), since.unwrap_or_default())
        }
    };
    let checked = doc.last_check.map_or("never".to_owned(), |at| format_time_ago(at, now));
    let _ = writeln!(text, "  {staged}; {reboot}; last check: {checked}");
    if let Some(progress) = &doc.progress {
        let _ = writeln!(text, "  {}", format_progress_bar(progress));
    }
    if !doc.kept_back.is_empty() {
        let count = counted(doc.kept_back.len(), "package");
        let _ = writeln!(text, "  kept back: {count}; `rebootctl plan` shows why");
    }
    if !doc.esm_fixes.is_empty() {
        let _ = writeln!(text, "  ESM: {}", doc.esm_fixes);
    }
    let _ = writeln!(text, "  window: {}", doc.window);
    for also in &doc.also {
        let _ = writeln!(text, "  note: {}: {}", also.code, format_verdict(also, now));
    }
    text
}

/// Formats the result of `rebootctl accept`: the accepted failures, and whether the slot is
/// released and groups are resumed.
#[must_use]
pub fn format_accepted_failures(doc: &AcceptedFailuresDoc) -> String {
    let mut text = String::new();
    for failure in &doc.accepted {
        let _ = writeln!(text, "accepted: {failure}");
    }
    if !doc.missing.is_empty() {
        let missing = doc.missing.join(", ");
        let _ = writeln!(
            text,
            "still missing{}: {missing}",
            if doc.was_idle { "" } else { ", so this machine stays out of service" }
        );
        return text;
    }
    text.push_str("this machine counts as in service again\n");
    if !doc.resumed.is_empty() {
        text.push_str("updates are no longer halted\n");
    }
    text
}

/// Formats the output of `rebootctl explain`.
#[must_use]
pub fn format_explanation(doc: &AgentExplanation, now: Timestamp) -> String {
    let mut text = format!("{}: {}\n", doc.verdict.code, format_verdict(&doc.verdict, now));
    for also in &doc.also {
        let _ = writeln!(text, "also {}: {}", also.code, format_verdict(also, now));
    }
    text
}

/// Formats the output of `rebootctl stale`.
#[must_use]
pub fn format_stale_process_report(report: &StaleUnitsReport) -> String {
    let mut text = if report.units.is_empty() {
        "no process uses deleted or replaced files\n".to_owned()
    } else {
        let rows = report.units.iter().map(|unit| {
            let action = match unit.action {
                StaleUnitAction::Restart => "restart",
                StaleUnitAction::Reexecute => "re-execute",
                StaleUnitAction::Reboot => "reboot",
                StaleUnitAction::Leave => "-",
            };
            let file = match unit.files.as_slice() {
                [] => String::new(),
                [only] => only.clone(),
                [first, more @ ..] => format!("{first} (+{})", more.len()),
            };
            let processes = unit.processes.len().to_string();
            [unit.name.clone(), processes, action.to_owned(), file, unit.why.clone()]
        });
        format_table(["UNIT", "PROCESSES", "NEEDS", "OLD FILE", "WHY"], rows)
    };
    if report.elsewhere > 0 {
        let _ = writeln!(text, "skipped {} in containers", counted(report.elsewhere, "process"));
    }
    if report.hidden > 0 {
        let _ = writeln!(
            text,
            "{} cannot be inspected: run this command as root",
            counted(report.hidden, "process")
        );
    }
    text
}

/// Formats a progress bar of at most 79 columns: `[#####---------------]  25 %  installing:
/// Unpacking bash (amd64)`.
#[must_use]
pub(crate) fn format_progress_bar(progress: &UpdateTaskProgress) -> String {
    let UpdateTaskProgress { doing, percent, step } = progress;
    let full = usize::from((*percent).min(100)) / 5;
    let bar = format!("[{}{}]", "#".repeat(full), "-".repeat(20 - full));
    let line = format!("{bar} {percent:>3} %  {doing}: {step}");
    sanitized_prefix(&line, ControlCharReplacement::Nothing, 79)
}

/// Formats the output of `rebootctl doctor`: each finding, followed by the commands that fix it.
#[must_use]
pub fn format_doctor_findings(findings: &[DoctorFinding]) -> String {
    let mut text = String::new();
    for DoctorFinding { severity, code, text: message, commands, .. } in findings {
        let label = match severity {
            FindingSeverity::Trouble => "TROUBLE",
            FindingSeverity::Warning => "warning",
            FindingSeverity::Note => "note   ",
            FindingSeverity::Ok => "ok     ",
        };
        let _ = writeln!(text, "{label}  {code}: {}", sanitize_to_one_line(message));
        for command in commands {
            let _ = writeln!(text, "           {}", sanitize_to_one_line(command));
        }
    }
    text
}

pub(super) fn format_verdict(verdict: &Verdict, now: Timestamp) -> String {
    let text = sanitize_to_one_line(&verdict.text);
    match verdict.since {
        Some(at) => format!("{text} (since {})", format_time_ago(at, now)),
        None => text,
    }
}

fn dash_if_empty(text: &str) -> &str {
    if text.is_empty() { "-" } else { text }
}

/// Formats a table with left-aligned columns, two spaces apart, without trailing spaces. Each row
/// stays on one line.
pub(super) fn format_table<const N: usize>(
    header: [&str; N],
    rows: impl Iterator<Item = [String; N]>,
) -> String {
    let rows = rows.map(|row| row.map(|cell| sanitize_to_one_line(&cell)));
    let rows: Vec<[String; N]> = std::iter::once(header.map(str::to_owned)).chain(rows).collect();
    let width =
        |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
    let widths: Vec<usize> = (0..N).map(width).collect();
    rows.iter().fold(String::new(), |mut text, row| {
        // A column without a heading is left out.
        let columns = (0..N).filter(|column| !header[*column].is_empty());
        let cells: Vec<String> = columns
            .map(|column| format!("{:<width$}", row[column], width = widths[column]))
            .collect();
        text.push_str(cells.join("  ").trim_end());
        text.push('\n');
        text
    })
}

#[cfg(test)]
mod tests {
    use lockkeeper_api::agent::{LockHolderDoc, LockStoreReadFailure};
    use lockkeeper_core::{lock::semaphore::GroupHalt, reboot::stale::StaleUnit};
    use lockkeeper_workloads::{outlook::WorkloadRebootPrediction, restore_policy::RestoreMode};

    use super::*;

    /// Returns the time that many minutes after the slots were taken.
    fn at_minute(minute: u8) -> Timestamp {
        format!("2026-11-23T10:{minute:02}:00Z").parse().unwrap()
    }

    fn lock_with_two_holders() -> LockGroupDoc {
        let holder = |node: &str, name: &str| LockHolderDoc {
            node: node.to_owned(),
            name: name.to_owned(),
            since: at_minute(0),
            reason: "kernel".to_owned(),
            phase: "verifying".to_owned(),
            release: None,
            overdue: false,
            manual: false,
        };
        LockGroupDoc {
            available: 0,
            max: 2,
            holders: vec![
                holder("0e9f8f6e0f5b4a3b9c1d2e3f4a5b6c7d", "web-2"),
                holder("69d27b356a94476da859461d3a3bc6fd", "web-10"),
            ],
            seen: Some(at_minute(3)),
            ..LockGroupDoc::default()
        }
    }

    #[test]
    fn workloads_are_shown_as_a_table_with_problems_below() {
        let row = |user: Option<&str>, name: &str, comes, why: &str| WorkloadRebootPrediction {
            user: user.map(str::to_owned),
            name: name.to_owned(),
            owner: Some(WorkloadOwner::Person),
            after_reboot: comes,
            why: why.to_owned(),
            at_risk: false,
            restore: RestoreMode::Required,
        };
        let doc = RebootOutlook {
            workloads: vec![
                row(None, "web.service", WorkloadAfterReboot::ByItself, "multi-user.target"),
                row(
                    Some("alice"),
                    "container db (podman)",
                    WorkloadAfterReboot::StartedByLockkeeper,
                    "restart policy no",
                ),
                row(None, "run-u7.service", WorkloadAfterReboot::Lost, "made by systemd-run"),
            ],
            blocking: vec!["docker does not answer".to_owned()],
            ..RebootOutlook::default()
        };
        assert_eq!(
            format_workloads(&doc),
            "WORKLOAD                      OWNER   COMES BACK  BY, OR WHY           RESTORE\n\
             web.service                   person  by itself   multi-user.target    required\n\
             alice: container db (podman)  person  lockkeeper  restart policy no    required\n\
             run-u7.service                person  LOST        made by systemd-run  -\n\n\
             Blocks updates from starting:\n  docker does not answer\n"
        );
        let nothing = "no running workload would be affected by a reboot\n";
        assert_eq!(format_workloads(&RebootOutlook::default()), nothing);
    }

    #[test]
    fn locksmith_format_is_byte_exact() {
        assert_eq!(
            format_locksmith_status(&lock_with_two_holders()),
            "Available: 0\nMax: 2\n\nMACHINE ID\n0e9f8f6e0f5b4a3b9c1d2e3f4a5b6c7d\n69d27b356a94476da859461d3a3bc6fd\n"
        );
        let free = LockGroupDoc { available: 1, max: 1, ..LockGroupDoc::default() };
        assert_eq!(format_locksmith_status(&free), "Available: 1\nMax: 1\n");
    }

    #[test]
    fn status_starts_with_locksmith_header_and_aligns_columns() {
        let text = format_group_lock(&lock_with_two_holders(), at_minute(3), "");
        assert_eq!(
            text,
            "Available: 0\nMax: 2\n\n\
             MACHINE ID                        NODE    SINCE   PHASE      REASON\n\
             0e9f8f6e0f5b4a3b9c1d2e3f4a5b6c7d  web-2   3m ago  verifying  kernel\n\
             69d27b356a94476da859461d3a3bc6fd  web-10  3m ago  verifying  kernel\n"
        );
    }

    #[test]
    fn halt_shows_the_exact_resume_command() {
        let halted = |group: &str| LockGroupDoc {
            group: group.to_owned(),
            halt: Some(GroupHalt {
                reason: "a sale".into(),
                by: "an admin".into(),
                since: at_minute(0),
                release: None,
                expires: None,
                node: None,
            }),
            ..lock_with_two_holders()
        };
        let output =
            |groups: &[LockGroupDoc], target| format_group_locks(groups, at_minute(3), target);
        assert!(output(&[halted("db")], None).contains("until `rebootctl resume`\n"));
        let both = output(&[halted("db"), halted("rack-a")], None);
        assert!(both.contains("until `rebootctl resume --group rack-a`\n"), "{both}");
        let remote = output(&[halted("db")], Some(" --endpoint http://192.0.2.1:2379"));
        let command = "`rebootctl resume --group db --endpoint http://192.0.2.1:2379`";
        assert!(remote.contains(command), "{remote}");
    }

    #[test]
    fn unreachable_store_is_shown_with_the_age_of_its_data() {
        let error =
            LockStoreReadFailure { text: "no leader".to_owned(), since: Some(at_minute(1)) };
        let text = format_group_lock(
            &LockGroupDoc { error: Some(error), ..lock_with_two_holders() },
            at_minute(3),
            "",
        );
        assert!(text.contains("cannot be reached since 2m ago: no leader"), "{text}");
        assert!(text.contains("last seen: just now"), "{text}");
        let error = LockStoreReadFailure { text: "refused".to_owned(), since: None };
        let never = LockGroupDoc { error: Some(error), ..LockGroupDoc::default() };
        assert!(format_group_lock(&never, at_minute(3), "").starts_with("Available: unknown\n"));
    }

    #[test]
    fn stale_report_lists_each_unit_with_its_action() {
        let unit = |name: &str, fate, files: &[&str], why: &str| StaleUnit {
            name: name.to_owned(),
            processes: vec![7; files.len()],
            files: files.iter().map(|file| (*file).to_owned()).collect(),
            action: fate,
            why: why.to_owned(),
        };
        let units = vec![
            unit("dbus.service", StaleUnitAction::Reboot, &["/lib/a"], "everybody is on it"),
            unit("init.scope", StaleUnitAction::Reexecute, &["/lib/a"], ""),
            unit("web.service", StaleUnitAction::Restart, &["/lib/a", "/lib/b"], ""),
        ];
        let report =
            StaleUnitsReport { units, elsewhere: 3, hidden: 1, ..StaleUnitsReport::default() };
        assert_eq!(
            format_stale_process_report(&report),
            "UNIT          PROCESSES  NEEDS       OLD FILE     WHY\n\
             dbus.service  1          reboot      /lib/a       everybody is on it\n\
             init.scope    1          re-execute  /lib/a\n\
             web.service   2          restart     /lib/a (+1)\n\
             skipped 3 processes in containers\n\
             1 process cannot be inspected: run this command as root\n"
        );
        let nothing = format_stale_process_report(&StaleUnitsReport::default());
        assert_eq!(nothing, "no process uses deleted or replaced files\n");
    }
}
