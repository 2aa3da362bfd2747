//! Decides when a node may ask an Omaha server for an update.
//!
//! A server that limits concurrent updates counts a node as updating from the moment of the offer,
//! and Nebraska disables a group's updates if that lasts too long. No event returns an offer: an
//! error event would count as a failed release. A node therefore asks only when it may start the
//! update.

use jiff::Timestamp;
use lockkeeper_core::window::{MaintenanceSchedule, MaintenanceWindowStatus};

/// Whether a node may ask an Omaha server for an update now, or must wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OmahaCheckTiming {
    /// The node may start an update now.
    Now,
    /// The node may not start an update until the given time, if that time is known.
    Later(Option<Timestamp>),
}

impl OmahaCheckTiming {
    /// Derives the timing from the node's maintenance windows. `schedule` is `None` if the node
    /// installs no updates.
    #[must_use]
    pub fn from_schedule(schedule: Option<&MaintenanceSchedule>, now: Timestamp) -> Self {
        let Some(schedule) = schedule else { return Self::Later(None) };
        // The node's offset in a window's spread depends on the update, which is not known yet.
        match schedule.status_at(now, 0.0) {
            MaintenanceWindowStatus::Open { .. } => Self::Now,
            MaintenanceWindowStatus::OpenButWaiting { next, .. }
            | MaintenanceWindowStatus::Closed { next }
            | MaintenanceWindowStatus::Frozen { next, .. } => Self::Later(next),
        }
    }

    /// Returns when the node may start an update, if it has to wait and the time is known.
    #[must_use]
    pub const fn deferred_until(self) -> Option<Timestamp> {
        match self {
            Self::Now => None,
            Self::Later(next) => next,
        }
    }
}

#[cfg(test)]
mod tests {
    use jiff::{civil::date, tz::TimeZone};
    use lockkeeper_core::window::MaintenanceFreeze;

    use super::*;

    #[test]
    fn update_check_waits_until_the_node_may_update() {
        let at = |text: &str| text.parse::<Timestamp>().unwrap();
        let (from, to) = (date(2026, 12, 20), date(2026, 12, 31));
        let freeze = MaintenanceFreeze {
            from,
            to,
            zone: TimeZone::UTC,
            reason: "holidays".into(),
            set_at: None,
        };
        let schedule =
            MaintenanceSchedule { freezes: vec![freeze], ..MaintenanceSchedule::default() };
        let (frozen, free) = (at("2026-12-24T18:00:00Z"), at("2027-01-01T00:00:00Z"));
        assert_eq!(
            OmahaCheckTiming::from_schedule(Some(&schedule), frozen),
            OmahaCheckTiming::Later(Some(free))
        );
        assert_eq!(OmahaCheckTiming::from_schedule(Some(&schedule), free), OmahaCheckTiming::Now);
        assert_eq!(
            OmahaCheckTiming::from_schedule(None, free),
            OmahaCheckTiming::Later(None),
            "the machine installs no updates"
        );
    }
}
