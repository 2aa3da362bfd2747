//! Lazily computes a schedule's openings: the maximal periods that are inside a maintenance window
//! and outside all freezes.

use std::time::Duration;

use jiff::Timestamp;

use crate::{
    calendar::{WindowOccurrence, timestamp_add_saturating, timestamp_sub_saturating},
    definition::{MaintenanceFreeze, MaintenanceWindow, SCHEDULE_SEARCH_HORIZON},
};

/// One opening: a maximal period in which the node may be taken down. The end is exclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MaintenanceOpening {
    /// When the period starts; `None` if it has been open for longer than [`SCHEDULE_SEARCH_HORIZON`].
    pub opens: Option<Timestamp>,
    /// When the period ends; `None` if not within [`SCHEDULE_SEARCH_HORIZON`].
    pub closes: Option<Timestamp>,
}

impl MaintenanceOpening {
    /// Returns the period's length, or `None` if either end is unbounded.
    #[must_use]
    pub fn length(&self) -> Option<Duration> {
        let (opens, closes) = (self.opens?, self.closes?);
        Duration::try_from(closes.duration_since(opens)).ok()
    }
}

/// A schedule prepared for searching from one instant: its freezes are resolved to timestamps, and
/// the search has an upper bound.
pub(crate) struct ScheduleSearch<'a> {
    windows: &'a [MaintenanceWindow],
    freezes: Vec<(WindowOccurrence, &'a str)>,
    until: Timestamp,
}

impl<'a> ScheduleSearch<'a> {
    pub(crate) fn new(
        windows: &'a [MaintenanceWindow],
        freezes: &'a [MaintenanceFreeze],
        now: Timestamp,
    ) -> Self {
        let freezes = freezes
            .iter()
            .map(|freeze| (freeze.frozen_period(), freeze.reason.as_str()))
            .filter(|(frozen, _)| frozen.opens < frozen.closes)
            .collect();
        Self { windows, freezes, until: timestamp_add_saturating(now, SCHEDULE_SEARCH_HORIZON) }
    }

    /// Returns the reason of the first listed freeze that contains `instant`, if any.
    pub(crate) fn freeze_reason(&self, instant: Timestamp) -> Option<String> {
        self.freezes_at(instant).next().map(|(_, reason)| (*reason).to_owned())
    }

    /// Returns whether a window contains `instant`, ignoring freezes. Always true for a schedule
    /// without windows.
    pub(crate) fn is_in_window(&self, instant: Timestamp) -> bool {
        let windows = self.windows;
        windows.is_empty() || windows.iter().any(|window| window.contains(instant))
    }

    /// Returns the opening that contains `instant`, which must not be inside a freeze.
    pub(crate) fn opening_containing(&self, instant: Timestamp) -> Option<MaintenanceOpening> {
        self.is_in_window(instant).then(|| MaintenanceOpening {
            opens: self.opening_start(instant),
            closes: self.opening_end(instant),
        })
    }

    /// Returns the openings that start at or after `from`, in order. `from` must not be in the
    /// middle of an opening.
    pub(crate) fn openings(
        &self,
        from: Timestamp,
    ) -> impl Iterator<Item = MaintenanceOpening> + '_ {
        std::iter::successors(self.opening_from(from), |span| self.opening_from(span.closes?))
    }

    /// Returns the first opening that starts at or after `from`.
    pub(crate) fn opening_from(&self, from: Timestamp) -> Option<MaintenanceOpening> {
        let mut at = from;
        while at < self.until {
            if let Some(end) = self.freezes_at(at).map(|(frozen, _)| frozen.closes).max() {
                at = end;
            } else if self.is_in_window(at) {
                return Some(MaintenanceOpening { opens: Some(at), closes: self.opening_end(at) });
            } else {
                let windows = self.windows.iter();
                at = windows.filter_map(|window| window.next_opening_after(at)).min()?;
            }
        }
        None
    }

    /// Returns the start of the opening that contains `instant`.
    fn opening_start(&self, instant: Timestamp) -> Option<Timestamp> {
        let freeze_ends =
            self.freezes.iter().map(|(frozen, _)| frozen.closes).filter(|end| *end <= instant);
        self.merged_windows_start(instant).max(freeze_ends.max())
    }

    /// Returns the end of the opening that contains `instant`.
    fn opening_end(&self, instant: Timestamp) -> Option<Timestamp> {
        let freeze_starts =
            self.freezes.iter().map(|(frozen, _)| frozen.opens).filter(|start| *start > instant);
        let limit = timestamp_add_saturating(instant, SCHEDULE_SEARCH_HORIZON);
        let ends = [self.merged_windows_end(instant, limit), freeze_starts.min()];
        ends.into_iter().flatten().min().filter(|end| *end < limit)
    }

    /// Returns the start of the chain of overlapping and adjoining windows that contains `instant`.
    fn merged_windows_start(&self, instant: Timestamp) -> Option<Timestamp> {
        let limit = timestamp_sub_saturating(instant, SCHEDULE_SEARCH_HORIZON);
        let mut start = instant;
        loop {
            let further = self
                .windows
                .iter()
                .flat_map(|window| window.occurrences_around(start))
                .filter(|found| found.opens < start && start <= found.closes)
                .map(|found| found.opens)
                .min();
            match further {
                Some(opens) if opens <= limit => return None,
                Some(opens) => start = opens,
                None if self.windows.is_empty() => return None,
                None => return Some(start),
            }
        }
    }

    /// Returns the end of the chain of overlapping and adjoining windows that contains `instant`.
    fn merged_windows_end(&self, instant: Timestamp, limit: Timestamp) -> Option<Timestamp> {
        let mut end = instant;
        loop {
            let further = self
                .windows
                .iter()
                .flat_map(|window| window.occurrences_around(end))
                .filter(|found| found.opens <= end && end < found.closes)
                .map(|found| found.closes)
                .max();
            match further {
                Some(closes) if closes >= limit => return None,
                Some(closes) => end = closes,
                None if self.windows.is_empty() => return None,
                None => return Some(end),
            }
        }
    }

    fn freezes_at(&self, instant: Timestamp) -> impl Iterator<Item = &(WindowOccurrence, &'a str)> {
        self.freezes
            .iter()
            .filter(move |(frozen, _)| frozen.opens <= instant && instant < frozen.closes)
    }
}
