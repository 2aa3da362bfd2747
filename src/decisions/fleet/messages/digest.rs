//! The daily or weekly digest notification: which machines were updated, which are waiting and why,
//! and the forecast.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use jiff::{Span, Timestamp, civil::Time, tz::TimeZone};
use lockkeeper_core::{reboot::reason::name_reboot_reasons, text};

use super::{digest_of_one, message::Notification};
use crate::{
    documents::DocumentId,
    forecast::{DAY, forecast_fleet_outages},
    incidents::find_incidents,
    overview::{Fleet, FleetMachine},
    update_log::{CycleKind, LoggedOutcome, PublishedLog, UpdateLogEntry},
};

/// Further lines of a section are merged, so that all sections fit into one notification.
const MAX_SECTION_LINES: usize = 10;

/// The schedule on which digest notifications are sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DigestSchedule {
    /// Send the digest on Mondays rather than every day.
    pub weekly: bool,
    /// The local time of day at which the digest is sent.
    pub at: Time,
    /// Send the digest even if there is nothing to report.
    pub always: bool,
}

impl DigestSchedule {
    /// Returns whether a digest has become due since the last one was sent at `last`.
    #[must_use]
    pub fn is_due(self, last: Timestamp, now: Timestamp, zone: &TimeZone) -> bool {
        let period = |at: Timestamp| {
            let local = zone.to_datetime(at);
            let day =
                local.date().saturating_sub(Span::new().days(i64::from(local.time() < self.at)));
            let back = if self.weekly { day.weekday().to_monday_zero_offset() } else { 0 };
            day.saturating_sub(Span::new().days(i64::from(back)))
        };
        period(now) > period(last)
    }
}

/// Whether to send a digest that has nothing to report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EmptyDigestPolicy {
    Skip,
    /// Send a digest that says that there is nothing to report.
    Send,
}

/// The sections of a digest, in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Section {
    Problems,
    Watched,
    RebootPending,
    Failed,
    RolledBack,
    Security,
    Updated,
    Rebooted,
    Waiting,
}

impl Section {
    const fn title(self) -> &'static str {
        match self {
            Self::Problems => "To look into",
            Self::Watched => "Open",
            Self::RebootPending => "To reboot",
            Self::Failed => "Failed",
            Self::RolledBack => "Rolled back",
            Self::Security => "Updated for security",
            Self::Updated => "Updated",
            Self::Rebooted => "Rebooted",
            Self::Waiting => "Waiting",
        }
    }

    fn of(entry: &UpdateLogEntry) -> Option<Self> {
        match entry.outcome {
            LoggedOutcome::Running | LoggedOutcome::Aborted => None,
            LoggedOutcome::Failed | LoggedOutcome::Accepted => Some(Self::Failed),
            LoggedOutcome::RolledBack => Some(Self::RolledBack),
            LoggedOutcome::Done if entry.has_security_update() => Some(Self::Security),
            LoggedOutcome::Done => Some(match entry.kind {
                CycleKind::Reboot => Self::Rebooted,
                CycleKind::Rollback => Self::RolledBack,
                CycleKind::Update | CycleKind::Image => Self::Updated,
                CycleKind::Command => return None,
            }),
        }
    }
}

/// The cycles in a digest's period, which are collected from the machines' published logs.
#[derive(Debug)]
pub struct DigestCycles {
    since: Timestamp,
    pub(super) until: Timestamp,
    /// The logs to read, each with the start of the period by its machine's clock.
    unread: BTreeMap<DocumentId, Timestamp>,
    read: BTreeMap<DocumentId, Vec<(Section, String)>>,
    /// The whole entries, newest first, if the fleet is one machine.
    of_only_machine: Option<Vec<UpdateLogEntry>>,
}

impl DigestCycles {
    #[must_use]
    pub fn new(fleet: &Fleet, since: Timestamp, until: Timestamp) -> Self {
        let (unread, read) = Default::default();
        let of_only_machine = (fleet.machines.len() == 1).then(Vec::new);
        let mut cycles = Self { since, until, unread, read, of_only_machine };
        let log = |machine: &FleetMachine| {
            Some((machine.report()?.documents.log?, cycles.start_for(machine)))
        };
        cycles.unread = fleet.machines.values().filter_map(log).collect();
        cycles
    }

    fn start_for(&self, machine: &FleetMachine) -> Timestamp {
        self.since
            .checked_add(machine.own_time(self.until).duration_since(self.until))
            .unwrap_or(self.since)
    }

    #[must_use]
    pub fn logs_to_read(&self) -> Vec<DocumentId> {
        self.unread.keys().copied().collect()
    }

    pub fn add_log(&mut self, id: DocumentId, document: &str) {
        let Some((since, log)) = self.unread.remove(&id).zip(PublishedLog::parse(document)) else {
            return;
        };
        let recent = log.entries.iter().filter(|entry| entry.ended.unwrap_or(entry.began) > since);
        if let Some(entries) = &mut self.of_only_machine {
            entries.extend(recent.clone().cloned());
        }
        self.read.insert(
            id,
            recent
                .filter_map(|entry| Some((Section::of(entry)?, entry.summarize_packages())))
                .collect(),
        );
    }

    /// Returns the cycles of `machine`; without its log, only the last one.
    fn of<'a>(&'a self, machine: &'a FleetMachine) -> Vec<(Section, &'a str)> {
        let Some(report) = machine.report() else { return Vec::new() };
        if let Some(cycles) = report.documents.log.and_then(|log| self.read.get(&log)) {
            return cycles.iter().map(|(section, what)| (*section, what.as_str())).collect();
        }
        let last = report.last_cycle.iter().filter(|cycle| cycle.at > self.start_for(machine));
        last.map(|cycle| {
            (
                if cycle.rolled_back { Section::RolledBack } else { Section::Updated },
                &*cycle.subject,
            )
        })
        .collect()
    }
}

/// Builds the digest for the period of `cycles`. Returns `None` for an empty digest that should be
/// skipped.
#[must_use]
pub fn build_digest_notification(
    fleet: &Fleet,
    cycles: &DigestCycles,
    unchecked_after: Option<Duration>,
    if_empty: EmptyDigestPolicy,
) -> Option<Notification> {
    let now = cycles.until;
    let incidents = find_incidents(fleet, now, unchecked_after);
    let nothing = || (if_empty == EmptyDigestPolicy::Send).then(|| "nothing to report".to_owned());
    // Without its log, only the last cycle is known.
    let is_known =
        |machine: &&FleetMachine| !cycles.read.is_empty() || cycles.of(machine).is_empty();
    let first = fleet.machines.values().next().filter(is_known);
    if let Some((machine, entries)) = first.zip(cycles.of_only_machine.as_ref()) {
        let (summary, lines) = digest_of_one::summary_and_body(machine, &incidents, entries, now);
        let summary = Some(summary).filter(|text| !text.is_empty()).or_else(nothing)?;
        let subject = format!("{}: {summary}", machine.record.name);
        return Some(Notification::new("digest", now, &subject, lines));
    }
    let mut sections = BTreeMap::<Section, BTreeMap<String, Vec<&str>>>::new();
    let mut add = |section, what: &str, name| {
        let names = sections.entry(section).or_default().entry(what.to_owned()).or_default();
        if names.last() != Some(&name) {
            names.push(name);
        }
    };
    for incident in &incidents {
        let section =
            if incident.step.needs_person() { Section::Problems } else { Section::Watched };
        add(section, incident.urgency().1, incident.headline.as_str());
    }
    for machine in fleet.machines.values() {
        for (section, what) in cycles.of(machine) {
            add(section, what, &machine.record.name);
        }
        let Some(report) = machine.report() else { continue };
        if !report.reboot.is_empty() {
            let why = name_reboot_reasons(&report.reboot).join(", ");
            add(Section::RebootPending, &why, &machine.record.name);
        }
        if report.pending_work.is_some() {
            add(Section::Waiting, machine.verdict(), &machine.record.name);
        }
    }
    let (mut counts, mut lines) = (Vec::new(), Vec::new());
    for (title, section) in sections {
        let title = title.title();
        let count = section.values().flatten().collect::<BTreeSet<_>>().len();
        counts.push(format!("{count} {}", title.to_lowercase()));
        lines.push(format!("{title}:"));
        let mut section: Vec<_> = section.into_iter().collect();
        section.sort_by_key(|(_, names)| std::cmp::Reverse(names.len()));
        let others: Vec<_> = section
            .drain(section.len().min(MAX_SECTION_LINES)..)
            .flat_map(|(_, names)| names)
            .collect();
        section.extend((!others.is_empty()).then(|| ("various".to_owned(), others)));
        lines.extend(
            section
                .into_iter()
                .map(|(what, names)| format!("  {}: {what}", text::abbreviated_list(names, 8))),
        );
        lines.push(String::new());
    }
    if counts.is_empty() {
        counts.push(nothing()?);
    }
    let scope = match fleet.machines.values().next() {
        Some(only) if fleet.machines.len() == 1 => only.record.name.clone(),
        _ => {
            let tomorrow = now.checked_add(DAY).unwrap_or(now);
            lines.push(forecast_fleet_outages(fleet, None, now, tomorrow).summary());
            text::counted(fleet.machines.len(), "machine")
        }
    };
    Some(Notification::new("digest", now, &format!("{scope}: {}", counts.join(", ")), lines))
}
