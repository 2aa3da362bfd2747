//! Maintenance windows and freeze dates. A [`MaintenanceSchedule`] says whether a cycle may start at a given
//! instant, and if not, when it next may.
//!
//! A window starts at a local time in its own time zone, and lasts for an elapsed duration or until
//! a local end time; its end is exclusive. If a clock change skips the start time, the window opens
//! when the clock jumps past it. If the start time occurs twice, only the first counts. A freeze
//! lasts from the first instant of its first date to the last instant of its last date.
//!
//! - `calendar` converts local dates and times to instants.
//! - `openings` lazily computes the openings: the union of the windows, minus the freezes.
//!
//! All functions here accept any [`Timestamp`], and never search further than [`SCHEDULE_SEARCH_HORIZON`]
//! from it.

mod calendar;
mod definition;
mod openings;

use std::time::Duration;

use jiff::{Timestamp, tz::TimeZone};

pub use self::{
    definition::{
        MAX_WINDOW_LENGTH, MaintenanceFreeze, MaintenanceWindow, MonthlyWeekday,
        SCHEDULE_SEARCH_HORIZON,
    },
    openings::MaintenanceOpening,
};
use crate::{calendar::timestamp_add_saturating, openings::ScheduleSearch};

/// The times at which this node may be taken down. Without any windows, every time outside a freeze
/// is allowed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MaintenanceSchedule {
    /// The recurring maintenance windows. Overlapping and adjoining windows are merged.
    pub windows: Vec<MaintenanceWindow>,
    /// The date ranges in which no cycle may start.
    pub freezes: Vec<MaintenanceFreeze>,
    /// Nodes stagger their start times over this period after a window opens (see
    /// [`MaintenanceSchedule::status_at`]).
    pub spread: Duration,
    /// A cycle starts only if at least this much of the window is left.
    pub min_remaining: Duration,
}

/// Whether the schedule allows a cycle to start at a given instant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MaintenanceWindowStatus {
    /// A cycle may begin now.
    Open {
        /// When the window closes; `None` if not within [`SCHEDULE_SEARCH_HORIZON`].
        closes: Option<Timestamp>,
    },
    /// A maintenance window is open, but this node may not start a cycle now.
    OpenButWaiting {
        /// When the window closes; `None` if not within [`SCHEDULE_SEARCH_HORIZON`].
        closes: Option<Timestamp>,
        why: WindowWaitReason,
        /// When a cycle may next start; `None` if not within [`SCHEDULE_SEARCH_HORIZON`].
        next: Option<Timestamp>,
    },
    /// No maintenance window is open.
    Closed {
        /// When a cycle may next start; `None` if not within [`SCHEDULE_SEARCH_HORIZON`].
        next: Option<Timestamp>,
    },
    /// A freeze is in effect.
    Frozen {
        /// The reason that is configured for the freeze.
        reason: String,
        /// When a cycle may next start; `None` if not within [`SCHEDULE_SEARCH_HORIZON`].
        next: Option<Timestamp>,
    },
}

/// Why a cycle may not start although a maintenance window is open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WindowWaitReason {
    /// This node's staggered start time has not been reached yet.
    Spread,
    /// Less than `min_remaining` of the window is left.
    TooShort,
}

impl MaintenanceWindowStatus {
    /// Returns whether a cycle may start now.
    #[must_use]
    pub fn may_begin_cycle(&self) -> bool {
        match self {
            Self::Open { .. } => true,
            Self::OpenButWaiting { .. } | Self::Closed { .. } | Self::Frozen { .. } => false,
        }
    }
}

impl MaintenanceSchedule {
    /// Returns whether a cycle may start at `now`, and if not, why and until when.
    ///
    /// `position` is this node's place in the staggered start order, from 0.0 (first) to 1.0
    /// (last). The node may start from *opening + position × min(spread, length of the opening −
    /// `min_remaining`)*, in whole seconds. Positions outside 0 to 1 are clamped, and NaN counts as 0.
    #[must_use]
    pub fn status_at(&self, now: Timestamp, position: f64) -> MaintenanceWindowStatus {
        let view = ScheduleSearch::new(&self.windows, &self.freezes, now);
        let next = |from| {
            view.openings(from).find_map(|span| self.earliest_staggered_start(span, position))
        };
        if let Some(reason) = view.freeze_reason(now) {
            return MaintenanceWindowStatus::Frozen { reason, next: next(now) };
        }
        let Some(span) = view.opening_containing(now) else {
            return MaintenanceWindowStatus::Closed { next: next(now) };
        };
        let closes = span.closes;
        let after = || closes.and_then(next);
        let wait = |why, next| MaintenanceWindowStatus::OpenButWaiting { closes, why, next };
        match self.earliest_staggered_start(span, position) {
            None => wait(WindowWaitReason::TooShort, after()),
            Some(begin) if now < begin => wait(WindowWaitReason::Spread, Some(begin)),
            Some(_) if !self.has_enough_time_left(now, span) => {
                wait(WindowWaitReason::TooShort, after())
            }
            Some(_) => MaintenanceWindowStatus::Open { closes },
        }
    }

    /// Returns whether `now` is inside a window and outside all freezes, ignoring `spread` and
    /// `min_remaining`. A cycle that has already started uses this check before it reboots.
    #[must_use]
    pub fn allows_maintenance_at(&self, now: Timestamp) -> bool {
        let view = ScheduleSearch::new(&self.windows, &self.freezes, now);
        view.freeze_reason(now).is_none() && view.is_in_window(now)
    }

    /// Returns the periods in which maintenance is allowed, starting with the one that contains
    /// `now`, if any. Overlapping and adjoining windows are merged, and freezes are cut out.
    pub fn openings(&self, now: Timestamp) -> impl Iterator<Item = MaintenanceOpening> {
        let view = ScheduleSearch::new(&self.windows, &self.freezes, now);
        let current =
            if view.freeze_reason(now).is_none() { view.opening_containing(now) } else { None };
        let first = current.or_else(|| view.opening_from(now));
        std::iter::successors(first, move |span| view.opening_from(span.closes?))
    }

    /// Returns the start and the exclusive end of each freeze.
    pub fn frozen_periods(&self) -> impl Iterator<Item = (Timestamp, Timestamp)> {
        let periods = self.freezes.iter().map(MaintenanceFreeze::frozen_period);
        periods.map(|period| (period.opens, period.closes))
    }

    /// Returns the freezes that are in effect at `now`.
    pub fn freezes_at(&self, now: Timestamp) -> impl Iterator<Item = &MaintenanceFreeze> {
        self.freezes.iter().filter(move |freeze| {
            let period = freeze.frozen_period();
            (period.opens..period.closes).contains(&now)
        })
    }

    /// Returns when a node at `position` in the staggered order may start within `span`, or `None`
    /// if the span is shorter than `min_remaining`.
    #[must_use]
    pub fn earliest_staggered_start(
        &self,
        span: MaintenanceOpening,
        position: f64,
    ) -> Option<Timestamp> {
        let Some(opens) = span.opens else {
            return Some(Timestamp::MIN);
        };
        let room = match span.length() {
            Some(length) => self.spread.min(length.checked_sub(self.min_remaining)?),
            None => self.spread,
        };
        Some(timestamp_add_saturating(
            opens,
            fraction_of_duration(room.min(SCHEDULE_SEARCH_HORIZON), position),
        ))
    }

    /// Returns the time zone in which to display `instant`: that of the first window that contains
    /// it, or else of the first window, or else of the first freeze.
    #[must_use]
    pub fn display_time_zone_at(&self, instant: Timestamp) -> Option<&TimeZone> {
        let containing = self.windows.iter().find(|window| window.contains(instant));
        let window = containing.or(self.windows.first()).map(|window| &window.zone);
        window.or(self.freezes.first().map(|freeze| &freeze.zone))
    }

    fn has_enough_time_left(&self, now: Timestamp, span: MaintenanceOpening) -> bool {
        span.closes.is_none_or(|closes| timestamp_add_saturating(now, self.min_remaining) <= closes)
    }
}

/// Returns `position` × `total`, rounded down to whole seconds and never more than `total`.
fn fraction_of_duration(total: Duration, position: f64) -> Duration {
    let position = if position.is_nan() { 0.0 } else { position.clamp(0.0, 1.0) };
    Duration::from_secs(total.mul_f64(position).min(total).as_secs())
}
