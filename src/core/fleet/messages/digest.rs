//! The daily or weekly digest notification: which machines were updated, which are waiting and why,
//! and the forecast.

use std::collections::BTreeMap;

use jiff::{Span, Timestamp, civil::Time, tz::TimeZone};

use super::message::Notification;
use crate::{
    fleet::{
        attention::{DAY, find_fleet_troubles},
        forecast::forecast_fleet_outages,
        overview::Fleet,
    },
    text,
};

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

/// Builds the digest for the period from `since` to `now`. Returns `None` for an empty digest that
/// should be skipped.
#[must_use]
pub fn build_digest_notification(
    fleet: &Fleet,
    since: Timestamp,
    now: Timestamp,
    if_empty: EmptyDigestPolicy,
) -> Option<Notification> {
    let [mut needs_attention, mut rolled_back, mut updated, mut waiting] =
        [(); 4].map(|()| BTreeMap::<&str, Vec<&str>>::new());
    for trouble in find_fleet_troubles(fleet, now, Some(DAY)) {
        needs_attention.entry(trouble.kind.title()).or_default().push(trouble.name);
    }
    for machine in fleet.machines.values() {
        let Some(report) = machine.report() else { continue };
        if let Some(cycle) = report.last_cycle.as_ref().filter(|cycle| cycle.at > since) {
            let list = if cycle.rolled_back { &mut rolled_back } else { &mut updated };
            list.entry(&cycle.subject).or_default().push(&machine.record.name);
        }
        if report.pending_work.is_some() {
            waiting.entry(machine.verdict()).or_default().push(&machine.record.name);
        }
    }
    let (mut counts, mut lines) = (Vec::new(), Vec::new());
    let sections = [
        ("To look into", needs_attention),
        ("Rolled back", rolled_back),
        ("Updated", updated),
        ("Waiting", waiting),
    ];
    for (title, section) in sections.into_iter().filter(|(_, section)| !section.is_empty()) {
        counts.push(format!(
            "{} {}",
            section.values().map(Vec::len).sum::<usize>(),
            title.to_lowercase()
        ));
        lines.push(format!("{title}:"));
        let mut section: Vec<_> = section.into_iter().collect();
        section.sort_by_key(|(_, names)| std::cmp::Reverse(names.len()));
        let others: Vec<_> =
            section.drain(section.len().min(8)..).flat_map(|(_, names)| names).collect();
        section.extend((!others.is_empty()).then_some(("various", others)));
        lines.extend(
            section
                .into_iter()
                .map(|(what, names)| format!("  {}: {what}", text::abbreviated_list(names, 8))),
        );
        lines.push(String::new());
    }
    if counts.is_empty() {
        counts
            .push((if_empty == EmptyDigestPolicy::Send).then_some("nothing to report")?.to_owned());
    }
    lines.push(
        forecast_fleet_outages(fleet, None, now, now.checked_add(DAY).unwrap_or(now)).summary(),
    );
    let scope = match fleet.machines.values().next() {
        Some(only) if fleet.machines.len() == 1 => only.record.name.clone(),
        _ => text::machine_count(fleet.machines.len()),
    };
    Some(Notification::new("digest", now, &format!("{scope}: {}", counts.join(", ")), lines))
}
