//! Lazily computes a schedule's openings: the maximal periods that are inside a maintenance window
//! and outside all freezes.

use std::time::Duration;

use jiff::Timestamp;

use super::{
    calendar::{Occurrence, earlier, later},
    definition::{Freeze, HORIZON, Window},
};

/// One opening: a maximal period in which the node may be taken down. The end is exclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    /// When the period starts; `None` if it has been open for longer than [`SEARCH_HORIZON`].
    pub opens: Option<Timestamp>,
    /// When the period ends; `None` if not within [`SEARCH_HORIZON`].
    pub closes: Option<Timestamp>,
}

impl Span {
    /// Returns the period's length, or `None` if either end is unbounded.
    #[must_use]
    pub fn length(&self) -> Option<Duration> {
        let (opens, closes) = (self.opens?, self.closes?);
        Duration::try_from(closes.duration_since(opens)).ok()
    }
}

/// A schedule prepared for searching from one instant: its freezes are resolved to timestamps, and
/// the search has an upper bound.
pub(super) struct View<'a> {
    windows: &'a [Window],
    freezes: Vec<(Occurrence, &'a str)>,
    until: Timestamp,
}

impl<'a> View<'a> {
    pub(super) fn new(windows: &'a [Window], freezes: &'a [Freeze], now: Timestamp) -> Self {
        let freezes = freezes
            .iter()
            .map(|freeze| (freeze.occurrence(), freeze.reason.as_str()))
            .filter(|(frozen, _)| frozen.opens < frozen.closes)
            .collect();
        Self { windows, freezes, until: later(now, HORIZON) }
    }

    /// Returns the reason of the first listed freeze that contains `instant`, if any.
    pub(super) fn frozen(&self, instant: Timestamp) -> Option<String> {
        self.freezes_at(instant).next().map(|(_, reason)| (*reason).to_owned())
    }

    /// Returns whether a window contains `instant`, ignoring freezes. Always true for a schedule
    /// without windows.
    pub(super) fn covered(&self, instant: Timestamp) -> bool {
        let windows = self.windows;
        windows.is_empty() || windows.iter().any(|window| window.contains(instant))
    }

    /// Returns the opening that contains `instant`, which must not be inside a freeze.
    pub(super) fn containing(&self, instant: Timestamp) -> Option<Span> {
        self.covered(instant)
            .then(|| Span { opens: self.start(instant), closes: self.end(instant) })
    }

    /// Returns the openings that start at or after `from`, in order. `from` must not be in the
    /// middle of an opening.
    pub(super) fn openings(&self, from: Timestamp) -> impl Iterator<Item = Span> + '_ {
        std::iter::successors(self.opening_from(from), |span| self.opening_from(span.closes?))
    }

    /// Returns the first opening that starts at or after `from`.
    pub(super) fn opening_from(&self, from: Timestamp) -> Option<Span> {
        let mut at = from;
        while at < self.until {
            if let Some(end) = self.freezes_at(at).map(|(frozen, _)| frozen.closes).max() {
                at = end;
            } else if self.covered(at) {
                return Some(Span { opens: Some(at), closes: self.end(at) });
            } else {
                let windows = self.windows.iter();
                at = windows.filter_map(|window| window.opens_after(at)).min()?;
            }
        }
        None
    }

    /// Returns the start of the opening that contains `instant`.
    fn start(&self, instant: Timestamp) -> Option<Timestamp> {
        let thawed =
            self.freezes.iter().map(|(frozen, _)| frozen.closes).filter(|end| *end <= instant);
        self.windows_from(instant).max(thawed.max())
    }

    /// Returns the end of the opening that contains `instant`.
    fn end(&self, instant: Timestamp) -> Option<Timestamp> {
        let frozen =
            self.freezes.iter().map(|(frozen, _)| frozen.opens).filter(|start| *start > instant);
        let limit = later(instant, HORIZON);
        let ends = [self.windows_until(instant, limit), frozen.min()];
        ends.into_iter().flatten().min().filter(|end| *end < limit)
    }

    /// Returns the start of the chain of overlapping and adjoining windows that contains `instant`.
    fn windows_from(&self, instant: Timestamp) -> Option<Timestamp> {
        let limit = earlier(instant, HORIZON);
        let mut start = instant;
        loop {
            let further = self
                .windows
                .iter()
                .flat_map(|window| window.around(start))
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
    fn windows_until(&self, instant: Timestamp, limit: Timestamp) -> Option<Timestamp> {
        let mut end = instant;
        loop {
            let further = self
                .windows
                .iter()
                .flat_map(|window| window.around(end))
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

    fn freezes_at(&self, instant: Timestamp) -> impl Iterator<Item = &(Occurrence, &'a str)> {
        self.freezes
            .iter()
            .filter(move |(frozen, _)| frozen.opens <= instant && instant < frozen.closes)
    }
}

/// An iterator over a schedule's openings, returned by [`super::Schedule::openings`].
pub struct Openings<'a> {
    view: View<'a>,
    current: Option<Span>,
    from: Option<Timestamp>,
}

impl<'a> Openings<'a> {
    pub(super) fn new(view: View<'a>, current: Option<Span>, now: Timestamp) -> Self {
        let from = current.map_or(Some(now), |span| span.closes);
        Self { view, current, from }
    }
}

impl Iterator for Openings<'_> {
    type Item = Span;

    fn next(&mut self) -> Option<Span> {
        if let Some(span) = self.current.take() {
            return Some(span);
        }
        let span = self.view.opening_from(self.from?)?;
        self.from = span.closes;
        Some(span)
    }
}
