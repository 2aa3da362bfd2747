//! Times as the page shows them: in the hub's time zone.

use jiff::{Timestamp, tz::TimeZone};
use lockkeeper_core::text::{self, TimeStyle};

/// The moment at which a page is made.
pub(super) struct Clock {
    pub now: Timestamp,
    pub zone: TimeZone,
}

impl Clock {
    /// A sentence, with each instant in local time.
    pub(super) fn sentence(&self, text: impl AsRef<str>) -> String {
        text::localize(text.as_ref(), &self.zone)
    }

    pub(super) fn full(&self, at: &Timestamp) -> String {
        text::time(*at, &self.zone, TimeStyle::Full)
    }

    /// `Fri 02:10`.
    pub(super) fn short(&self, at: &Timestamp) -> String {
        text::time(*at, &self.zone, TimeStyle::Weekday)
    }

    /// `7 min`.
    pub(super) fn age(&self, at: &Timestamp) -> String {
        text::elapsed(*at, self.now)
    }
}
