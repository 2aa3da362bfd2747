//! Converts the local dates and times of windows and freezes to instants, allowing for clock
//! changes such as daylight saving time.

use std::time::Duration;

use jiff::{
    Span as Days, Timestamp,
    civil::{Date, DateTime, Time},
    tz::{AmbiguousOffset, AmbiguousTimestamp, TimeZone},
};

use crate::definition::{
    MAX_WINDOW_LENGTH, MaintenanceFreeze, MaintenanceWindow, MonthlyWeekday,
    SCHEDULE_SEARCH_HORIZON,
};

/// One concrete occurrence of a window or freeze, from `opens` (inclusive) to `closes` (exclusive).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WindowOccurrence {
    pub(crate) opens: Timestamp,
    pub(crate) closes: Timestamp,
}

impl MaintenanceWindow {
    /// Returns the window's occurrences near `instant`. They include every occurrence that contains
    /// `instant` or ends at it, and possibly others.
    pub(crate) fn occurrences_around(
        &self,
        instant: Timestamp,
    ) -> impl Iterator<Item = WindowOccurrence> + '_ {
        // Search a few extra days: a time zone may skip an entire date (Apia, 2011), and a skipped
        // start time takes effect on the day after its own date.
        let first = self
            .date_at(timestamp_sub_saturating(instant, self.length()))
            .saturating_sub(day_span(2));
        let last = self.date_at(instant).saturating_add(day_span(1));
        date_range(first, last).filter_map(|date| self.occurrence_on(date))
    }

    /// Returns whether the window is open at `instant`.
    pub(crate) fn contains(&self, instant: Timestamp) -> bool {
        self.occurrences_around(instant)
            .any(|found| found.opens <= instant && instant < found.closes)
    }

    /// Returns when the window next opens, strictly after `instant`. Returns `None` if it does not
    /// open within [`SCHEDULE_SEARCH_HORIZON`], as "the fifth Monday of February" rarely does.
    pub(crate) fn next_opening_after(&self, instant: Timestamp) -> Option<Timestamp> {
        let first = self.date_at(instant).saturating_sub(day_span(2));
        let horizon = timestamp_add_saturating(instant, SCHEDULE_SEARCH_HORIZON);
        let last = self.date_at(horizon).saturating_add(day_span(1));
        date_range(first, last)
            .filter_map(|date| self.occurrence_on(date))
            .map(|found| found.opens)
            .find(|opens| *opens > instant)
    }

    /// Returns the occurrence that starts on `date`, if the window opens on that day.
    fn occurrence_on(&self, date: Date) -> Option<WindowOccurrence> {
        if !self.opens_on(date) {
            return None;
        }
        let opens = first_instant_of_local_time(&self.zone, date.to_datetime(self.start));
        let Some(end) = self.end else {
            return Some(WindowOccurrence {
                opens,
                closes: timestamp_add_saturating(opens, self.length()),
            });
        };
        let last = if end > self.start { date } else { date.tomorrow().ok()? };
        let closes = first_instant_of_local_time(&self.zone, last.to_datetime(end));
        // If a clock change skips the entire window, it follows the change.
        let closes =
            if opens < closes { closes } else { timestamp_add_saturating(opens, self.length()) };
        Some(WindowOccurrence { opens, closes })
    }

    fn opens_on(&self, date: Date) -> bool {
        let is_in_months =
            |date: Date| self.months.is_empty() || self.months.contains(&date.month());
        (self.days.contains(&date.weekday()) && is_in_months(date))
            || self.monthly.iter().filter_map(|day| day.weekday_for(date)).any(is_in_months)
    }

    fn length(&self) -> Duration {
        self.length.min(MAX_WINDOW_LENGTH)
    }

    fn date_at(&self, instant: Timestamp) -> Date {
        self.zone.to_datetime(instant).date()
    }
}

impl MonthlyWeekday {
    /// Returns the date of the weekday from which this rule leads to `date`, if there is one.
    fn weekday_for(self, date: Date) -> Option<Date> {
        let start = date.checked_sub(day_span(i64::from(self.days_after))).ok()?;
        let matches = start.weekday() == self.day
            && start.nth_weekday_of_month(self.nth, self.day).is_ok_and(|day| day == start);
        matches.then_some(start)
    }
}

impl MaintenanceFreeze {
    /// Returns the first and the last date.
    #[must_use]
    pub const fn dates(&self) -> (Date, Date) {
        (self.from, self.to)
    }

    #[must_use]
    pub fn start(&self) -> Timestamp {
        self.frozen_period().opens
    }

    /// Returns the period from the first instant of `from` to the last instant of `to`, which may
    /// be empty.
    pub(crate) fn frozen_period(&self) -> WindowOccurrence {
        let opens =
            first_instant_of_local_time(&self.zone, self.from.to_datetime(Time::midnight()));
        let closes = match self.to.tomorrow() {
            Ok(after) => {
                last_instant_of_local_time(&self.zone, after.to_datetime(Time::midnight()))
            }
            Err(_) => Timestamp::MAX,
        };
        WindowOccurrence { opens, closes }
    }
}

/// Returns the first instant at which clocks in `zone` show `at`, or jump past it.
pub(crate) fn first_instant_of_local_time(zone: &TimeZone, at: DateTime) -> Timestamp {
    let found = zone.to_ambiguous_timestamp(at);
    match found.offset() {
        AmbiguousOffset::Unambiguous { .. } | AmbiguousOffset::Fold { .. } => {
            clamp_to_timestamp_range(found.earlier(), at)
        }
        AmbiguousOffset::Gap { .. } => clock_change_instant(zone, found),
    }
}

/// Returns the last instant at which clocks in `zone` show `at`, or jump past it.
fn last_instant_of_local_time(zone: &TimeZone, at: DateTime) -> Timestamp {
    let found = zone.to_ambiguous_timestamp(at);
    match found.offset() {
        AmbiguousOffset::Unambiguous { .. } | AmbiguousOffset::Fold { .. } => {
            clamp_to_timestamp_range(found.later(), at)
        }
        AmbiguousOffset::Gap { .. } => clock_change_instant(zone, found),
    }
}

/// Returns the instant of the clock change that skips the given local time. The change lies after
/// that time read with the new UTC offset, and at or before that time read with the old offset.
fn clock_change_instant(zone: &TimeZone, skipped: AmbiguousTimestamp) -> Timestamp {
    let (Ok(before), Ok(after)) = (skipped.earlier(), skipped.later()) else {
        return clamp_to_timestamp_range(skipped.later(), skipped.datetime());
    };
    let offset = zone.to_offset(after);
    zone.following(before)
        .map(|change| (change.timestamp(), change.offset()))
        .take_while(|(at, _)| *at <= after)
        .find(|(_, following)| *following == offset)
        .map_or(after, |(at, _)| at)
}

/// Clamps a local time that is outside the supported range to the earliest or the latest timestamp.
fn clamp_to_timestamp_range(found: Result<Timestamp, jiff::Error>, at: DateTime) -> Timestamp {
    let bound = if at.year() < 0 { Timestamp::MIN } else { Timestamp::MAX };
    found.unwrap_or(bound)
}

/// Returns `instant + by`, saturating at the latest supported timestamp.
pub(crate) fn timestamp_add_saturating(instant: Timestamp, by: Duration) -> Timestamp {
    instant.saturating_add(by).unwrap_or(Timestamp::MAX)
}

/// Returns `instant − by`, saturating at the earliest supported timestamp.
pub(crate) fn timestamp_sub_saturating(instant: Timestamp, by: Duration) -> Timestamp {
    instant.saturating_sub(by).unwrap_or(Timestamp::MIN)
}

fn day_span(count: i64) -> Days {
    Days::new().days(count)
}

fn date_range(first: Date, last: Date) -> impl Iterator<Item = Date> {
    std::iter::successors(Some(first), |date| date.tomorrow().ok())
        .take_while(move |date| *date <= last)
}
