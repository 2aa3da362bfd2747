//! Formats times for the web page, in the hub's time zone.

use jiff::{Timestamp, tz::TimeZone};
use lockkeeper_core::text::{self, TimeStyle};

/// The time at which a web page is rendered, and the time zone in which it shows times.
pub(super) struct Clock {
    pub now: Timestamp,
    pub zone: TimeZone,
}

impl Clock {
    /// Rewrites each timestamp in `text` as local time.
    pub(super) fn sentence(&self, text: impl AsRef<str>) -> String {
        text::localize(text.as_ref(), &self.zone)
    }

    pub(super) fn full(&self, at: &Timestamp) -> String {
        text::time(*at, &self.zone, TimeStyle::Full)
    }

    /// Formats a time with its weekday, such as `Fri 02:10`.
    pub(super) fn short(&self, at: &Timestamp) -> String {
        text::time(*at, &self.zone, TimeStyle::Weekday)
    }

    /// Formats the time that has passed since `at`, such as `7 min`.
    pub(super) fn age(&self, at: &Timestamp) -> String {
        text::elapsed(*at, self.now)
    }
}
