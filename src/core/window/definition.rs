//! Windows and freezes, as they are configured.

use std::time::Duration;

use jiff::{
    civil::{Date, Time, Weekday},
    tz::TimeZone,
};

/// How far openings are searched for, and how far apart both ends of one may be before it counts as
/// having none: a year, so that each clock change is seen, and a month.
pub const HORIZON: Duration = Duration::from_secs(400 * 24 * 60 * 60);

/// The longest window; longer lengths are cut to this.
pub const LONGEST_WINDOW: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// One day of each month, such as its second Tuesday.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Monthly {
    /// Which of them, from 1; −1 is the last. Not every month has a fifth.
    pub which: i8,
    /// Its day of the week.
    pub day: Weekday,
}

/// One recurring window.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Window {
    /// Days it starts on; these or [`Self::monthly`] are not empty. (It may end on the next day, or the next
    /// week.)
    pub days: Vec<Weekday>,
    /// Days of a month that it starts on as well.
    pub monthly: Vec<Monthly>,
    /// Clock time it starts at.
    pub start: Time,
    /// How long it lasts, elapsed; more than zero, at most [`LONGEST_WINDOW`].
    pub length: Duration,
    /// Clock time it ends at, on the same day or the next; [`Self::length`] is that of a day without a clock change
    /// then.
    pub end: Option<Time>,
    /// The zone that days and clock times are meant in.
    pub zone: TimeZone,
}

/// Dates on which nothing is disturbed, whatever the windows say.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Freeze {
    /// First frozen date.
    pub from: Date,
    /// Last frozen date, inclusive.
    pub to: Date,
    /// The zone the dates are meant in.
    pub zone: TimeZone,
    /// Why, for `explain`.
    pub reason: String,
}
