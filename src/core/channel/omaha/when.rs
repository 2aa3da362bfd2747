//! When a server is asked what may come next.
//!
//! One that counts whom it lets go takes a node to be in the middle of its update from then on, and Nebraska
//! switches a group's updates off when that lasts for too long. No event takes such an offer back: an error
//! would count as a release that fails. So a node asks when it may begin.

use jiff::Timestamp;

use crate::window::{Opening, Schedule};

/// When a node asks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum When {
    /// It may begin now.
    Now,
    /// It may not; it may then, if that is known.
    Later(Option<Timestamp>),
}

impl When {
    /// By the windows of a node; `None` if it installs no updates.
    #[must_use]
    pub fn of(schedule: Option<&Schedule>, now: Timestamp) -> Self {
        let Some(schedule) = schedule else { return Self::Later(None) };
        // Its place in a spread depends on what it is to install, which nobody knows yet.
        match schedule.at(now, 0.0) {
            Opening::Open { .. } => Self::Now,
            Opening::OpenButWaiting { next, .. }
            | Opening::Closed { next }
            | Opening::Frozen { next, .. } => Self::Later(next),
        }
    }

    /// When it may begin, if it may not now.
    #[must_use]
    pub const fn later(self) -> Option<Timestamp> {
        match self {
            Self::Now => None,
            Self::Later(next) => next,
        }
    }
}

#[cfg(test)]
mod tests {
    use jiff::{civil::date, tz::TimeZone};

    use super::*;
    use crate::window::Freeze;

    #[test]
    fn a_server_is_asked_when_the_node_may_begin() {
        let at = |text: &str| text.parse::<Timestamp>().unwrap();
        let (from, to) = (date(2026, 12, 20), date(2026, 12, 31));
        let freeze = Freeze { from, to, zone: TimeZone::UTC, reason: "holidays".into() };
        let schedule = Schedule { freezes: vec![freeze], ..Schedule::default() };
        let (frozen, free) = (at("2026-12-24T18:00:00Z"), at("2027-01-01T00:00:00Z"));
        assert_eq!(When::of(Some(&schedule), frozen), When::Later(Some(free)));
        assert_eq!(When::of(Some(&schedule), free), When::Now);
        assert_eq!(When::of(None, free), When::Later(None), "it installs nothing");
    }
}
