//! The digest of a single machine. It counts packages where a fleet's counts machines.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use lockkeeper_core::{
    cycle::verdict::VerdictCode,
    reboot::reason::name_reboot_reasons,
    text::{abbreviated_list, counted},
};

use crate::{
    incidents::Incident,
    overview::FleetMachine,
    record::{NodeUpdateStatus, SecurityWait, WaitCause, WaitGroup},
    update_log::{CycleKind, LoggedOutcome, UpdateLogEntry, format_secs},
};

const MAX_LINES: usize = 10;
const MAX_NAMES: usize = 12;
const MAX_CVES: usize = 4;

#[derive(Default)]
struct Digest {
    summary: Vec<String>,
    lines: Vec<String>,
}

/// Returns the subject after the machine's name, which is empty if there is nothing to tell, and the body.
/// `entries` are the cycles of the period, newest first.
pub(super) fn summary_and_body(
    machine: &FleetMachine,
    incidents: &[Incident<'_>],
    entries: &[UpdateLogEntry],
    now: Timestamp,
) -> (String, Vec<String>) {
    let (mut digest, unknown) = (Digest::default(), NodeUpdateStatus::default());
    let report = machine.report().unwrap_or(&unknown);
    digest.add_incidents(incidents);
    digest.add_pending(machine, report, incidents, now);
    digest.add_failures(entries, incidents);
    digest.add_installed(entries, report);
    digest.lines.pop();
    (digest.summary.join(", "), digest.lines)
}

fn list<'a>(names: impl IntoIterator<Item = &'a String>, most: usize) -> String {
    abbreviated_list(names.into_iter().map(String::as_str), most)
}

impl Digest {
    fn add_section(&mut self, title: &str, mut lines: Vec<String>) {
        if lines.is_empty() {
            return;
        }
        if let more @ 2.. = lines.len().saturating_sub(MAX_LINES - 1) {
            lines.truncate(MAX_LINES - 1);
            lines.push(format!("and {more} more"));
        }
        self.lines.push(format!("{title}:"));
        self.lines.extend(lines.into_iter().map(|line| format!("  {line}")));
        self.lines.push(String::new());
    }

    fn add_incidents(&mut self, incidents: &[Incident<'_>]) {
        let (urgent, others): (Vec<_>, Vec<_>) =
            incidents.iter().partition(|incident| incident.step.needs_person());
        let sections = [("To look into", "to look into", urgent), ("Needs nobody", "open", others)];
        for (title, words, all) in sections {
            let count = (!all.is_empty()).then(|| counted(all.len(), "problem"));
            self.summary.extend(count.map(|count| format!("{count} {words}")));
            let describe = |one: &&Incident<'_>| {
                let reason =
                    one.describe(1).first().map(|reason| format!(": {}", reason.summary()));
                [
                    format!("{}{}", one.headline, reason.unwrap_or_default()),
                    format!("  {}", one.step),
                ]
            };
            self.add_section(title, all.iter().flat_map(describe).collect());
        }
    }

    fn add_pending(
        &mut self,
        machine: &FleetMachine,
        report: &NodeUpdateStatus,
        incidents: &[Incident<'_>],
        now: Timestamp,
    ) {
        let mut lines = Vec::new();
        let is_overdue = incidents.iter().any(|one| one.tells(VerdictCode::RebootOverdue.code()));
        if !report.reboot.is_empty() {
            self.summary.push("a reboot is pending".to_owned());
            let age =
                report.reboot_since.map(|at| machine.own_time(now).duration_since(at).as_secs());
            let age = age.and_then(|secs| u64::try_from(secs).ok()).map(format_secs);
            let age = age.map_or_default(|age| format!(", for {age}"));
            lines.push(format!(
                "a reboot ({}){age}",
                list(&name_reboot_reasons(&report.reboot), MAX_NAMES)
            ));
            if report.pending_work.is_none() && !is_overdue && !report.is_off {
                lines.push("To reboot now, run: rebootctl reboot --now".to_owned());
            }
        }
        let fixes = report.security_wait();
        if let Some(SecurityWait { count, packages, groups, .. }) = &fixes {
            self.summary.push(format!("{} waiting", counted(count, "security update")));
            lines.extend(groups.is_empty().then(|| format!("security updates: {packages}")));
            let is_late =
                incidents.iter().any(|one| one.tells(VerdictCode::SecurityPending.code()));
            for WaitGroup { packages, cause } in groups.iter().skip(is_late.into()) {
                let why = match cause {
                    WaitCause::OldCode { .. } if !report.reboot.is_empty() => {
                        "in effect after the reboot"
                    }
                    // These have incidents.
                    WaitCause::KeptBack { code, .. }
                        if code.blocks_security_update() || code.is_trouble() =>
                    {
                        continue;
                    }
                    WaitCause::OldCode { text, .. } if text.is_empty() => {
                        "installed; it is unknown whether old code runs"
                    }
                    WaitCause::OldCode { text, .. } | WaitCause::KeptBack { text, .. } => text,
                    WaitCause::NotOffered | WaitCause::Planned => &machine.label().1,
                };
                lines.push(format!("the fix of {packages}: {why}"));
            }
        }
        if let others @ 1.. = report.staged.all.saturating_sub(report.staged.security) {
            let others = counted(others, if fixes.is_some() { "other update" } else { "update" });
            lines.push(format!("{others}: {}", machine.label().1));
            self.summary.push(format!("{others} waiting"));
        }
        lines.extend(report.container_updates.iter().cloned());
        if self.summary.is_empty() && !lines.is_empty() {
            self.summary.push("updates waiting".to_owned());
        }
        self.add_section("Pending", lines);
    }

    /// Adds the failures and rollbacks that no incident tells any more.
    fn add_failures(&mut self, entries: &[UpdateLogEntry], incidents: &[Incident<'_>]) {
        let is_told = |entry: &&UpdateLogEntry| {
            incidents.iter().filter_map(|one| one.entry).any(|one| one.plan == entry.plan)
        };
        let describe = |entry: &UpdateLogEntry| {
            let what = entry.summarize_packages();
            match (entry.outcome, entry.kind) {
                (LoggedOutcome::Done, CycleKind::Rollback) => {
                    Some(format!("{what}: rolled back on request"))
                }
                (
                    LoggedOutcome::Failed | LoggedOutcome::Accepted | LoggedOutcome::RolledBack,
                    _,
                ) => Some(format!("{what}: {} ({})", entry.label().1, entry.reason.summary())),
                _ => None,
            }
        };
        let lines: Vec<_> =
            entries.iter().rev().filter(|one| !is_told(one)).filter_map(describe).collect();
        self.summary.extend(
            (!lines.is_empty())
                .then(|| format!("{} failed or rolled back", counted(lines.len(), "update"))),
        );
        self.add_section("Failed or rolled back", lines);
    }

    fn add_installed(&mut self, entries: &[UpdateLogEntry], report: &NodeUpdateStatus) {
        let installed = || entries.iter().filter(|entry| entry.is_installed_update());
        let packages = || installed().flat_map(|entry| &entry.packages);
        let mut fixes = BTreeMap::<&String, BTreeSet<&String>>::new();
        // A fix is only "updated" while it is unknown what runs.
        for package in
            packages().filter(|one| one.security && report.runs_old_code(&one.name).is_some())
        {
            fixes.entry(&package.name).or_default().extend(&package.cves);
        }
        let others: BTreeSet<_> =
            packages().map(|one| &one.name).filter(|name| !fixes.contains_key(name)).collect();
        // A fix whose old code still runs is pending.
        fixes.retain(|name, _| report.runs_old_code(name) == Some(false));
        let mut by_cves = BTreeMap::<_, Vec<_>>::new();
        for (name, cves) in &fixes {
            by_cves.entry(list(cves.iter().rev().copied(), MAX_CVES)).or_default().push(*name);
        }
        let describe = |(cves, names): (String, Vec<&String>)| {
            format!("{}: {cves}", list(names, MAX_NAMES)).trim_end_matches([':', ' ']).to_owned()
        };
        let mut lines: Vec<_> = by_cves.into_iter().map(describe).collect();
        lines.sort();
        self.summary.extend(
            (!fixes.is_empty()).then(|| format!("{} fixed", counted(fixes.len(), "package"))),
        );
        self.add_section("Fixed", lines);

        // The published log lists only the first packages of a large update.
        let unnamed: usize = installed().map(|entry| entry.omitted_packages).sum();
        let images =
            installed().filter(|entry| entry.packages.is_empty() && entry.omitted_packages == 0);
        let mut lines: Vec<_> = images.map(|entry| entry.subject.clone()).collect();
        let count = others.len() + unnamed + lines.len();
        lines.extend((!others.is_empty()).then(|| list(others, MAX_NAMES)));
        lines.extend((unnamed > 0).then(|| format!("{unnamed} more, which `rebootctl log` lists")));
        let count_text =
            if fixes.is_empty() { counted(count, "package") } else { format!("{count} more") };
        self.summary.extend((count > 0).then(|| format!("{count_text} updated")));
        self.add_section("Updated", lines);

        let reboots =
            entries.iter().rev().filter(|one| one.rebooted && one.outcome == LoggedOutcome::Done);
        let down = |entry: &UpdateLogEntry| {
            let why =
                if entry.kind == CycleKind::Reboot { &entry.subject } else { "with an update" };
            let time = format_secs(entry.out_of_service_secs.unwrap_or(0));
            format!("out of service for {time} ({why})")
        };
        let lines: Vec<_> = reboots.map(down).collect();
        self.summary.extend((!lines.is_empty()).then(|| counted(lines.len(), "reboot")));
        self.add_section("Rebooted", lines);
    }
}
