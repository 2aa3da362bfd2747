//! The short phrases that the page and the terminal share.

use jiff::{Timestamp, tz::TimeZone};
use lockkeeper_conditions::condition::{Condition, Delays};
use lockkeeper_core::{
    cycle::verdict::VerdictCode,
    text::{TimeStyle, abbreviated_list, counted, format_local_time},
};

use super::{
    overview::{FleetMachine, NOT_REPORTING_LABEL},
    record::{ALWAYS_OPEN_WINDOW, NodeUpdateStatus},
    update_log::{CycleKind, LoggedOutcome, LoggedPackage, UpdateLogEntry},
};

/// How a fact is marked. Its words always say the same, so colour is never the only signal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tone {
    Good,
    Plain,
    Warning,
    Bad,
}

/// Returns a few words for a verdict's code, with their tone.
#[must_use]
pub fn label_verdict(code: &str) -> (Tone, String) {
    let Some(known) = VerdictCode::parse(code) else {
        return match code {
            NOT_REPORTING_LABEL => (Tone::Bad, "silent".to_owned()),
            other => (Tone::Warning, other.replace('-', " ")),
        };
    };
    let Condition { level, label, .. } = known.condition();
    let tone = match (known, level.delays()) {
        (VerdictCode::UpToDate, _) => Tone::Good,
        (_, Delays { trouble: Some(0), .. }) => Tone::Bad,
        (VerdictCode::Undoing | VerdictCode::NotHealthy, _)
        | (_, Delays { listed: Some(_), .. }) => Tone::Warning,
        _ => Tone::Plain,
    };
    (tone, label.to_owned())
}

/// Names a time as one says it: `tonight 03:00`, `Sun 03:04`, or `Thu 24 Dec 02:10` beyond a week.
#[must_use]
pub fn name_time(at: Timestamp, now: Timestamp, zone: &TimeZone) -> String {
    let (local, today) = (at.to_zoned_datetime(zone.clone()), now.to_zoned_datetime(zone.clone()));
    let hours_ahead = at.duration_since(now).as_hours();
    let is_today = local.date() == today.date();
    // At one in the morning, the small hours of tomorrow are not "tonight".
    let is_tonight = match local.hour() {
        0..6 => is_today || (today.hour() >= 6 && hours_ahead < 24),
        20.. => is_today,
        _ => false,
    };
    match hours_ahead.abs() {
        _ if at > now && is_tonight => local.strftime("tonight %H:%M").to_string(),
        _ if is_today => local.strftime("today %H:%M").to_string(),
        0..144 => format_local_time(at, zone, TimeStyle::Weekday),
        _ => format_local_time(at, zone, TimeStyle::Date),
    }
}

/// Says when the machine may next begin its work: `tonight 03:00–05:00`, `now, until 05:00`.
#[must_use]
pub fn name_next_window(report: &NodeUpdateStatus, now: Timestamp, zone: &TimeZone) -> String {
    // Pending work may have a window of its own, as reboots on Sundays do.
    // A request that does not wait has none.
    let openings = report
        .pending_work
        .iter()
        .flat_map(|work| &work.openings)
        .filter(|opening| **opening != ALWAYS_OPEN_WINDOW);
    let own = openings.copied().find(|(_, last)| *last >= now.as_second()).map(|(first, _)| first);
    let general = if report.window_open { Some(now) } else { report.next_opening };
    let Some(start) = own.or(general.map(Timestamp::as_second)) else { return "never".to_owned() };
    let start = start.max(now.as_second());
    let windows = report.schedule.iter().flat_map(|schedule| &schedule.windows);
    let window = windows.copied().find(|(opens, closes)| (*opens..*closes).contains(&start));
    let time = |second| Timestamp::from_second(second).unwrap_or(Timestamp::MAX);
    let end = window.filter(|(_, closes)| closes.saturating_sub(start) < 24 * 3600);
    let end = end.map(|(opens, closes)| {
        (opens, time(closes).to_zoned_datetime(zone.clone()).strftime("%H:%M").to_string())
    });
    match end {
        Some((opens, end)) if opens <= now.as_second() => format!("now, until {end}"),
        Some((opens, end)) => format!("{}–{end}", name_time(time(opens), now, zone)),
        None if start == now.as_second() => "now".to_owned(),
        None => name_time(time(start), now, zone),
    }
}

impl FleetMachine {
    /// Returns the label of the machine's verdict, unless that would mislead.
    #[must_use]
    pub fn label(&self) -> (Tone, String) {
        match VerdictCode::parse(self.verdict()) {
            Some(VerdictCode::UpToDate) if self.security_updates() > 0 => {
                (Tone::Warning, "lacks security fixes".to_owned())
            }
            Some(VerdictCode::Denied) if self.find_verdict(VerdictCode::Quarantined).is_some() => {
                label_verdict(VerdictCode::Quarantined.code())
            }
            _ => label_verdict(self.verdict()),
        }
    }

    /// Names the machine's system in a few words, and its channel's release: `Debian 12`.
    #[must_use]
    pub fn short_release(&self) -> String {
        let system = self.report().map_or("", |report| &report.versions.system);
        let system = system.split(" (").next().unwrap_or_default().replace(" GNU/Linux", "");
        self.channel_and_release().map_or(system.clone(), |release| format!("{system}, {release}"))
    }

    /// Counts what the machine has staged or keeps back, besides its security updates.
    #[must_use]
    pub fn other_updates(&self) -> usize {
        let all = self.report().map_or(0, |report| {
            let packages = report.staged.all.saturating_add(report.kept_back.all);
            packages.saturating_add(report.container_updates.len())
        });
        all.saturating_sub(self.security_updates())
    }
}

impl UpdateLogEntry {
    /// Says how the cycle has ended.
    #[must_use]
    pub const fn label(&self) -> (Tone, &'static str) {
        match self.outcome {
            LoggedOutcome::Running => (Tone::Plain, "under way"),
            LoggedOutcome::Done if self.lost.is_some() => (Tone::Warning, "done, with a loss"),
            LoggedOutcome::Done => (Tone::Good, "healthy"),
            LoggedOutcome::RolledBack => (Tone::Warning, "rolled back"),
            LoggedOutcome::Failed => (Tone::Bad, "failed"),
            LoggedOutcome::Accepted => (Tone::Warning, "failed, accepted"),
            LoggedOutcome::Aborted => (Tone::Plain, "aborted"),
        }
    }

    #[must_use]
    pub fn describe_loss(&self) -> Option<String> {
        self.lost.as_ref().map(|name| format!("Missing afterwards: {name}"))
    }

    /// Says what the cycle has changed: `12 packages, 3 for security, rebooted`.
    #[must_use]
    pub fn headline(&self) -> String {
        let count = self.packages.len().saturating_add(self.omitted_packages);
        let what = match (self.kind, &self.packages[..]) {
            (CycleKind::Update, all @ [_, ..]) if count <= 2 && count == all.len() => {
                abbreviated_list(all.iter().map(|package| &*package.name), 2)
            }
            (CycleKind::Update, [_, ..]) => counted(count, "package"),
            (kind, _) => format!("{} ({})", kind.name(), self.subject),
        };
        let remark = match self.packages.iter().filter(|package| package.security).count() {
            _ if self.undone.is_some() => ", later rolled back".to_owned(),
            0 => String::new(),
            // Security updates come first, so more of them may have been omitted.
            all if all == self.packages.len() && all < count => ", some for security".to_owned(),
            some => format!(", {some} for security"),
        };
        let has_rebooted = self.rebooted && self.kind != CycleKind::Reboot;
        format!("{what}{remark}{}", if has_rebooted { ", rebooted" } else { "" })
    }

    /// Groups the packages that have changed alike, as those of one source do.
    #[must_use]
    pub fn packages_by_change(&self) -> Vec<LikeChanges<'_>> {
        let mut groups: Vec<LikeChanges<'_>> = Vec::new();
        for package in &self.packages {
            let change = (&package.from, &package.to, package.security, &package.cves);
            let is_same = |LikeChanges { first, .. }: &&mut LikeChanges<'_>| {
                (&first.from, &first.to, first.security, &first.cves) == change
            };
            match groups.iter_mut().find(is_same) {
                Some(group) => group.names.push(&package.name),
                None => groups.push(LikeChanges { first: package, names: vec![&package.name] }),
            }
        }
        groups
    }
}

/// Packages that have the same versions and CVEs as the `first` of them.
#[derive(Debug)]
pub struct LikeChanges<'a> {
    pub first: &'a LoggedPackage,
    names: Vec<&'a str>,
}

impl LikeChanges<'_> {
    #[must_use]
    pub fn names(&self) -> String {
        self.names.join(", ")
    }

    #[must_use]
    pub fn versions(&self) -> String {
        let LoggedPackage { from, to, .. } = self.first;
        format!("{} → {}", from.as_deref().unwrap_or("(new)"), to.as_deref().unwrap_or("(removed)"))
    }
}
