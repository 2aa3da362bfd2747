//! The definitions of maintenance windows and freezes, as they come from the configuration.

use std::time::Duration;

use jiff::{
    Timestamp,
    civil::{Date, Time, Weekday},
    tz::TimeZone,
};

/// How far the schedule is searched for the start or end of an opening: a year, to cover every
/// clock change, plus a month. An opening that extends further counts as unbounded.
pub const SCHEDULE_SEARCH_HORIZON: Duration = Duration::from_hours(400 * 24);

/// The maximum length of a maintenance window. Longer windows are truncated.
pub const MAX_WINDOW_LENGTH: Duration = Duration::from_hours(7 * 24);

/// A day that recurs every month, such as the second Tuesday, or two days after it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MonthlyWeekday {
    /// Which occurrence of the weekday in the month, counted from 1; −1 is the last. Not every
    /// month has a fifth.
    pub nth: i8,
    pub day: Weekday,
    /// How many days after that weekday the window opens, which may be in the next month.
    pub days_after: u8,
}

/// A recurring maintenance window.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MaintenanceWindow {
    /// The weekdays on which the window opens; it may close days later. At least one of this and
    /// [`Self::monthly`] is non-empty.
    pub days: Vec<Weekday>,
    /// Additional days of each month on which the window opens.
    pub monthly: Vec<MonthlyWeekday>,
    /// The months in which the window opens, from 1 to 12; empty for all. A day that follows a
    /// monthly weekday belongs to the month of that weekday.
    pub months: Vec<i8>,
    /// The local time at which the window opens.
    pub start: Time,
    /// The window's length in elapsed time: more than zero, and at most [`MAX_WINDOW_LENGTH`].
    pub length: Duration,
    /// The local time at which the window closes, on the same day or the next. If set,
    /// [`Self::length`] is the window's length on a day without a clock change.
    pub end: Option<Time>,
    /// The time zone of the window's days and times.
    pub zone: TimeZone,
}

/// A range of dates on which no maintenance happens, even inside a window.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MaintenanceFreeze {
    /// The first date of the freeze.
    pub from: Date,
    /// The last date of the freeze, inclusive.
    pub to: Date,
    /// The time zone of the freeze's dates.
    pub zone: TimeZone,
    /// The reason for the freeze, which `rebootctl explain` shows.
    pub reason: String,
    /// For a freeze of a group or the fleet, when the setting that holds it was last changed.
    pub set_at: Option<Timestamp>,
}
