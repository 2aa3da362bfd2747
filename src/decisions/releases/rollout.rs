//! Gradual rollouts: the fraction of a fleet that is offered a release over time, and each node's
//! position in that order.

use std::time::Duration;

use jiff::Timestamp;
use semver::Version;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// The fraction (share) of the nodes that is offered a release.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "snake_case")]
pub enum Rollout {
    /// A fixed fraction of the nodes, from 0 (none) to 1 (all), until an administrator changes it.
    Share(f64),
    /// A fraction that grows linearly until it covers all nodes.
    Ramp {
        /// When the rollout starts. No node is offered the release earlier.
        start: Timestamp,
        /// How long the rollout takes to reach all nodes.
        seconds: u64,
        /// The fraction of nodes that is offered the release at the start.
        #[serde(default)]
        from: f64,
    },
}

/// A rollout fraction that is not between 0 and 1.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[error("{0} is not a valid share: it must be between 0 and 1")]
pub struct InvalidRolloutShare(f64);

impl Rollout {
    /// A rollout that offers the release to all nodes at once.
    pub const ALL_NODES: Self = Self::Share(1.0);

    pub(super) fn validate(&self) -> Result<(), InvalidRolloutShare> {
        let (Self::Share(share) | Self::Ramp { from: share, .. }) = self;
        if (0.0..=1.0).contains(share) { Ok(()) } else { Err(InvalidRolloutShare(*share)) }
    }

    /// Returns the fraction of nodes that is offered the release at `now`, between 0 and 1.
    #[must_use]
    pub fn node_share_at(&self, now: Timestamp) -> f64 {
        match self {
            Self::Share(share) => share.clamp(0.0, 1.0),
            Self::Ramp { start, seconds, from } => {
                let elapsed = now.duration_since(*start).as_secs_f64();
                if elapsed < 0.0 {
                    return 0.0;
                }
                let done = if *seconds == 0 { 1.0 } else { elapsed / seconds_f64(*seconds) };
                (from + (1.0 - from) * done).clamp(0.0, 1.0)
            }
        }
    }

    /// Returns when the rollout reaches `position`, or `None` if it does not advance automatically.
    #[must_use]
    pub(crate) fn time_reaching(&self, position: RolloutPosition) -> Option<Timestamp> {
        let Self::Ramp { start, seconds, from } = self else { return None };
        let ahead = position.0 - from;
        let wait = if ahead < 0.0 { 0.0 } else { ahead / (1.0 - from) * seconds_f64(*seconds) };
        // Round up, because a channel check just before the rollout reaches the node would be
        // wasted.
        let wait = Duration::try_from_secs_f64(wait.ceil() + 1.0).ok()?;
        start.checked_add(wait).ok()
    }

    /// Returns how long this rollout's pace takes from the fraction `share` to all nodes, or `None` if it
    /// has no pace.
    pub(super) fn time_to_finish_from(&self, share: f64) -> Option<Duration> {
        match *self {
            Self::Ramp { seconds, from, .. } => {
                let left = seconds_f64(seconds) * (1.0 - share) / (1.0 - from);
                Duration::try_from_secs_f64(left.round()).ok()
            }
            Self::Share(fixed) => (fixed >= 1.0).then_some(Duration::ZERO),
        }
    }

    /// Returns a rollout that stays at the fraction reached at `now`.
    #[must_use]
    pub fn paused_at(&self, now: Timestamp) -> Self {
        Self::Share(self.node_share_at(now))
    }
}

#[allow(clippy::cast_precision_loss)] // the rounding error is negligible for any realistic duration
fn seconds_f64(seconds: u64) -> f64 {
    seconds as f64
}

/// A node's position in the rollout of one release, in `[0, 1)`. The order differs for each
/// release, so that the same nodes do not always go first.
#[derive(Clone, Copy, Debug, PartialEq, PartialOrd)]
pub(crate) struct RolloutPosition(f64);

impl RolloutPosition {
    /// Derives the position from a hash of the node's id and the release's version.
    #[must_use]
    pub fn new(node: &str, release: &Version) -> Self {
        let mut hash = Sha256::new();
        hash.update(b"lockkeeper rollout\0");
        hash.update(release.to_string());
        hash.update([0]);
        hash.update(node);
        let digest = hash.finalize();
        let number = digest[..4].iter().fold(0_u32, |number, byte| number << 8 | u32::from(*byte));
        Self(f64::from(number) / (f64::from(u32::MAX) + 1.0))
    }

    /// Returns whether a rollout to the fraction `share` of the nodes includes this position.
    #[must_use]
    pub fn is_within_share(self, share: f64) -> bool {
        self.0 < share
    }

    /// Returns the position as a number in `[0, 1)`.
    #[must_use]
    pub(crate) fn fraction(self) -> f64 {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn timestamp_at_second(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    fn one_day_ramp(from: f64) -> Rollout {
        Rollout::Ramp { start: timestamp_at_second(1000), seconds: 86_400, from }
    }

    #[test]
    fn ramp_grows_linearly_to_all_nodes() {
        let at_once = Rollout::Ramp { start: timestamp_at_second(1000), seconds: 0, from: 0.0 };
        for (rollout, now, share) in [
            (one_day_ramp(0.1), 999, 0.0),
            (one_day_ramp(0.1), 1000, 0.1),
            (one_day_ramp(0.1), 1000 + 43_200, 0.55),
            (one_day_ramp(0.1), 1000 + 86_400, 1.0),
            (one_day_ramp(0.0), i64::from(i32::MAX), 1.0),
            (at_once.clone(), 999, 0.0),
            (at_once, 1000, 1.0),
        ] {
            let found = rollout.node_share_at(timestamp_at_second(now));
            assert!((found - share).abs() < 1e-9, "{rollout:?} at {now}");
        }
    }

    #[test]
    fn rollout_includes_a_node_from_the_predicted_time() {
        let version = Version::new(2026, 9, 0);
        for node in 0..200 {
            let position = RolloutPosition::new(&format!("node-{node}"), &version);
            let moment = one_day_ramp(0.1).time_reaching(position).unwrap();
            assert!(position.is_within_share(one_day_ramp(0.1).node_share_at(moment)));
            let before = moment - Duration::from_secs(3);
            assert!(
                !position.is_within_share(one_day_ramp(0.1).node_share_at(before))
                    || position.is_within_share(0.1)
            );
        }
        assert_eq!(Rollout::Share(0.4).time_reaching(RolloutPosition(0.6)), None);
    }

    #[test]
    fn paused_rollout_keeps_its_share() {
        let paused = one_day_ramp(0.0).paused_at(timestamp_at_second(1000 + 21_600));
        assert_eq!(paused, Rollout::Share(0.25));
        assert!((paused.node_share_at(timestamp_at_second(1_000_000)) - 0.25).abs() < 1e-9);
    }

    #[test]
    fn share_must_be_between_zero_and_one() {
        for wrong in [-0.1, 1.1, f64::NAN, f64::INFINITY] {
            assert!(Rollout::Share(wrong).validate().is_err());
            assert!(one_day_ramp(wrong).validate().is_err());
        }
        assert_eq!(one_day_ramp(1.0).validate(), Ok(()));
        assert_eq!(
            one_day_ramp(1.0).time_reaching(RolloutPosition(0.9)),
            Some(timestamp_at_second(1001))
        );
    }
}
