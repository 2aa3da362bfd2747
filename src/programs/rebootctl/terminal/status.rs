//! `rebootctl status` and `rebootctl explain` on a terminal.

use std::collections::BTreeSet;

use lockkeeper_api::agent::{AgentStatusDoc, LockGroupDoc};
use lockkeeper_core::{
    cycle::{
        state::SERVICE_STATUS_IN_SERVICE,
        verdict::{Verdict, VerdictCode},
    },
    packages::{kernel_name::is_kernel_package, plan::Plan},
    reason::Reason,
    text::{abbreviated_list, format_time_ago, sanitize_to_one_line},
};
use lockkeeper_fleet::{
    describe::count_packages,
    incidents::{Incident, find_incidents},
    overview::Fleet,
    record::ALWAYS_OPEN_WINDOW,
    update_log::UpdateLogEntry,
    wording::{Tone, label_verdict, name_next_window},
};

use super::screen::{DIM, Screen, plain, style_of};
use crate::{
    own_machine::OwnMachine,
    render::{format_progress_bar, format_slot_counts},
};

/// The lines of `status` say all that these verdicts say.
const SHOWN_BY_FIELDS: [VerdictCode; 5] = [
    VerdictCode::UpToDate,
    VerdictCode::WindowClosed,
    VerdictCode::Queued,
    VerdictCode::Spread,
    VerdictCode::RebootPending,
];

impl OwnMachine {
    /// Returns the names of the machines that have a slot, or are queued before this one.
    fn machines_ahead(&self) -> Vec<&str> {
        let own = &self.status.node;
        let ahead = |lock: &LockGroupDoc| lock.queue.iter().position(|ticket| ticket.node == *own);
        let mut names = Vec::new();
        for (lock, place) in self.status.locks.iter().filter_map(|lock| Some((lock, ahead(lock)?)))
        {
            names.extend(
                lock.holders
                    .iter()
                    .filter(|holder| holder.node != *own)
                    .map(|holder| holder.name.as_str()),
            );
            names.extend(lock.queue[..place].iter().map(|ticket| ticket.name.as_str()));
        }
        let mut seen = BTreeSet::new();
        names.retain(|name| seen.insert(*name));
        names
    }
}

/// Says `a reboot is expected (libc6, kernel)`, if one is.
pub(super) fn expected_reboot(plan: &Plan) -> Option<String> {
    let name = |package| if is_kernel_package(package) { "kernel" } else { package };
    let causes: BTreeSet<_> = plan.packages_needing_reboot().into_iter().map(name).collect();
    let causes = abbreviated_list(causes, 4);
    (!causes.is_empty()).then(|| format!("a reboot is expected ({causes})"))
}

fn describe_updates(status: &AgentStatusDoc, screen: &Screen) -> (Tone, String) {
    let (mut parts, mut security) = (Vec::new(), 0);
    let mut count = |all: String, for_security| {
        security += for_security;
        if for_security == 0 { all } else { format!("{all}, {for_security} for security") }
    };
    if let Some(plan) = &status.staged {
        let what =
            if plan.image.is_some() { plan.summary() } else { plan.packages.len().to_string() };
        parts.push(count(format!("{what} staged"), count_packages(plan).security));
        parts.extend(expected_reboot(plan));
    }
    if !status.container_updates.is_empty() {
        let names =
            abbreviated_list(status.container_updates.iter().map(|update| &*update.name), 3);
        parts.push(format!("new versions for {names}"));
    }
    if !status.kept_back.is_empty() {
        let for_security = status.kept_back.iter().filter(|kept| kept.security).count();
        parts.push(count(format!("{} kept back", status.kept_back.len()), for_security));
    }
    let text = match status.last_check {
        _ if !parts.is_empty() => parts.join("; "),
        Some(at) => format!("none staged; checked {}", format_time_ago(at, screen.now)),
        None => "unknown: no check has succeeded yet".to_owned(),
    };
    (if security > 0 { Tone::Warning } else { Tone::Plain }, text)
}

impl Screen {
    /// Writes the machine's name and state, and returns the verdicts that no incident tells: the main
    /// one, and the others.
    fn begin_machine<'a>(
        &mut self,
        own: &'a OwnMachine,
        fleet: &Fleet,
        incidents: &[Incident<'_>],
    ) -> (Vec<&'a Verdict>, Vec<&'a Verdict>) {
        let AgentStatusDoc { node, name, verdict, also, .. } = &own.status;
        // An incident that needs a person must not stand below "up to date".
        let (tone, label) = match (fleet.machines[node].label(), incidents.first()) {
            ((Tone::Good, _), Some(worst)) if !worst.is_dormant() => {
                (worst.urgency().0, "needs attention".to_owned())
            }
            // Nor is its headline said twice.
            ((tone, label), _)
                if incidents.iter().any(|one| one.headline.to_lowercase().starts_with(&label)) =>
            {
                let is_dormant = incidents.iter().all(Incident::is_dormant);
                (tone, if is_dormant { "waiting" } else { "needs attention" }.to_owned())
            }
            (label, _) => label,
        };
        self.headline(name, tone, &label);
        let is_told =
            |verdict: &&Verdict| incidents.iter().any(|incident| incident.tells(&verdict.code));
        let untold = [verdict].into_iter().chain(also).filter(|verdict| !is_told(verdict));
        untold.partition(|one| *one == verdict)
    }

    fn note(&mut self, label: &str, tone: Tone, reason: &Reason) {
        self.field(label, tone, &reason.summary());
        self.quote(reason);
    }

    /// Writes `rebootctl status`.
    pub fn status(&mut self, own: &OwnMachine, last_update: Option<&UpdateLogEntry>) {
        let (status, fleet) = (&own.status, own.as_fleet());
        let incidents = find_incidents(&fleet, self.now, own.unchecked_after);
        let (main, others) = self.begin_machine(own, &fleet, &incidents);
        for verdict in main
            .iter()
            .filter(|verdict| !SHOWN_BY_FIELDS.iter().any(|code| verdict.has_code(*code)))
        {
            self.note("Now", Tone::Plain, &verdict.text);
        }
        if let Some(progress) = &status.progress {
            self.field("", Tone::Plain, &format_progress_bar(progress));
        }
        // What a failed machine has staged is the update that has failed, and may be installed.
        if status.phase != "failed" {
            let (tone, updates) = describe_updates(status, self);
            self.field("Updates", tone, &updates);
        }
        if !status.esm_fixes.is_empty() {
            self.field("ESM", Tone::Plain, &status.esm_fixes.to_string());
        }
        if let Some(reboot) = own.describe_pending_reboot(self.now, &self.zone) {
            self.field("Reboot", Tone::Warning, &reboot);
        }
        self.next_turn(own);
        if let Some(last) = last_update {
            let (tone, outcome) = last.label();
            let tone = if tone == Tone::Good { Tone::Plain } else { tone };
            self.field(
                "Last",
                tone,
                &format!("{}: {}, {outcome}", self.time(last.began), last.headline()),
            );
        }
        let matters = |verdict: &&Verdict| {
            verdict.may_block_updates() || verdict.has_code(VerdictCode::SecurityPending)
        };
        for verdict in others.into_iter().filter(matters) {
            self.note("Note", label_verdict(&verdict.code).0, &verdict.text);
        }

        for incident in &incidents {
            self.incident(incident);
        }

        let has_manual_slot = |lock: &&LockGroupDoc| {
            lock.holders.iter().any(|holder| holder.manual || status.phase == "steady")
        };
        for lock in status.locks.iter().filter(|lock| status.shares_lock() || has_manual_slot(lock))
        {
            self.lock(lock, status.locks.len() > 1);
        }
    }

    fn next_turn(&mut self, own: &OwnMachine) {
        let Some(report) = own.record.report.as_ref().filter(|_| own.status.strategy != "off")
        else {
            return;
        };
        if own.record.service != SERVICE_STATUS_IN_SERVICE {
            return;
        }
        let window = name_next_window(report, self.now, &self.zone);
        let is_halted = own.status.locks.iter().any(|lock| lock.halt.is_some());
        let Some(work) = report.pending_work.as_ref().filter(|work| !is_halted && !work.blocked)
        else {
            return self.field("Window", Tone::Plain, &window);
        };
        let when = if work.openings == [ALWAYS_OPEN_WINDOW] { "now" } else { &window };
        let ahead = abbreviated_list(own.machines_ahead(), 3);
        let after = if ahead.is_empty() { "" } else { ", after " };
        self.field("Next", Tone::Plain, &format!("{when}{after}{ahead}"));
    }

    /// Writes locksmith's block. The halts are incidents.
    fn lock(&mut self, lock: &LockGroupDoc, names_group: bool) {
        let group = if names_group {
            format!("Group: {}\n", sanitize_to_one_line(&lock.group))
        } else {
            String::new()
        };
        self.verbatim(&(group + &format_slot_counts(lock)));
        let rows = lock.holders.iter().map(|holder| {
            let phase = if holder.overdue {
                (style_of(Tone::Bad), format!("{} (overdue)", holder.phase))
            } else {
                plain(&holder.phase)
            };
            vec![
                plain(&holder.name),
                plain(format_time_ago(holder.since, self.now)),
                phase,
                plain(&holder.reason),
            ]
        });
        self.table(&["machine", "since", "phase", "reason"], rows.collect());
        if !lock.queue.is_empty() {
            self.gap();
            self.field(
                "Queue",
                Tone::Plain,
                &abbreviated_list(lock.queue.iter().map(|ticket| &*ticket.name), 10),
            );
        }
        if lock.error.is_some() {
            let seen = lock.seen.map_or("never".to_owned(), |at| format_time_ago(at, self.now));
            self.paragraph(
                style_of(Tone::Bad),
                &format!("The lock cannot be read; last seen: {seen}"),
            );
        }
    }

    /// Writes `rebootctl explain`.
    pub fn explain(&mut self, own: &OwnMachine) {
        let fleet = own.as_fleet();
        let incidents = find_incidents(&fleet, self.now, own.unchecked_after);
        let (main, others) = self.begin_machine(own, &fleet, &incidents);
        for verdict in main {
            self.sentence(&verdict.text);
        }
        for incident in &incidents {
            self.incident(incident);
        }
        let (warnings, mut facts): (Vec<_>, Vec<_>) =
            others.into_iter().partition(|verdict| verdict.may_block_updates());
        // The reasons of the reboot name these services.
        let is_reboot_told = [VerdictCode::RebootPending, VerdictCode::RebootOverdue]
            .into_iter()
            .any(|code| own.find_verdict(code).is_some());
        facts.retain(|verdict| !(is_reboot_told && verdict.has_code(VerdictCode::StaleReboot)));
        for verdict in warnings {
            let (tone, label) = label_verdict(&verdict.code);
            let since = verdict.since.map_or_default(|at| format!(" (since {})", self.time(at)));
            self.headline("", tone, &format!("Also: {label}{since}"));
            self.sentence(&verdict.text);
        }
        self.gap();
        for verdict in facts {
            let since = verdict.since.map_or_default(|at| format!("{}: ", self.time(at)));
            self.bullet(&verdict.text.after(since));
        }
        self.gap();
        let codes =
            [&own.status.verdict].into_iter().chain(&own.status.also).map(|verdict| &*verdict.code);
        self.paragraph(DIM, &format!("Verdicts: {}", abbreviated_list(codes, 10)));
    }
}
