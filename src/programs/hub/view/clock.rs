//! Formats times for the web page, in the hub's time zone.

use jiff::{Timestamp, tz::TimeZone};
use lockkeeper_core::text::{self, TimeStyle};

/// The time at which a web page is rendered, and the time zone in which it shows times.
pub(super) struct PageClock {
    pub now: Timestamp,
    pub zone: TimeZone,
}

impl PageClock {
    /// Rewrites each timestamp in `text` as local time.
    pub(super) fn localize(&self, text: impl AsRef<str>) -> String {
        text::localize_timestamps(text.as_ref(), &self.zone)
    }

    pub(super) fn format_full(&self, at: &Timestamp) -> String {
        text::format_local_time(*at, &self.zone, TimeStyle::Full)
    }

    /// Formats a time with its weekday, such as `Fri 02:10`.
    pub(super) fn format_short(&self, at: &Timestamp) -> String {
        text::format_local_time(*at, &self.zone, TimeStyle::Weekday)
    }

    /// Formats the time that has passed since `at`, such as `7 min`.
    pub(super) fn format_age(&self, at: &Timestamp) -> String {
        text::format_elapsed(*at, self.now)
    }
}
