//! Times as the page shows them: in the hub's time zone.

use jiff::{Timestamp, tz::TimeZone};
use lockkeeper_core::{fleet::text, local_time};

/// The moment at which a page is made.
pub(super) struct Clock {
    pub now: Timestamp,
    pub zone: TimeZone,
}

impl Clock {
    /// A sentence, with each instant in local time.
    pub(super) fn sentence(&self, text: impl AsRef<str>) -> String {
        local_time::within(text.as_ref(), &self.zone)
    }

    pub(super) fn full(&self, at: &Timestamp) -> String {
        self.sentence(at.to_string())
    }

    /// `Fri 02:10`.
    pub(super) fn short(&self, at: &Timestamp) -> String {
        self.zone.to_datetime(*at).strftime("%a %H:%M").to_string()
    }

    /// `7 min`.
    pub(super) fn age(&self, at: &Timestamp) -> String {
        text::span(self.now.as_second() - at.as_second())
    }
}
