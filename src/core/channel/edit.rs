//! The edits that an administrator makes to a channel's listing with `rebootctl channel`: adding,
//! promoting and recalling releases, and controlling their rollouts.

use std::time::Duration;

use jiff::Timestamp;
use semver::Version;

use super::{
    listing::{ChannelListing, RecallAction, ReleaseOffer},
    rollout::{InvalidShare, Rollout},
};

/// The start and duration of a gradual rollout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RolloutSchedule {
    pub start: Timestamp,
    /// How long the rollout takes to reach all nodes. Zero offers the release to all at once.
    pub duration: Duration,
}

impl RolloutSchedule {
    /// Returns a rollout that grows from the fraction `share` to all nodes on this schedule.
    #[must_use]
    pub fn rollout(self, share: f64) -> Rollout {
        Rollout::Ramp { start: self.start, seconds: self.duration.as_secs(), from: share }
    }
}

/// Why an edit of a channel's listing is refused.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum EditError {
    #[error("{channel} has no release {version}")]
    UnknownRelease { channel: String, version: Version },
    #[error("{channel} already has release {version}")]
    AlreadyListed { channel: String, version: Version },
    #[error("release {version} was recalled: {reason}")]
    Recalled { version: Version, reason: String },
    #[error("the rollout of {0} is already paused")]
    AlreadyPaused(Version),
    #[error("{0} is already offered to all nodes")]
    RolloutComplete(Version),
    /// The rollback target of a recall must be older than the recalled release.
    #[error("{back_to} is not older than {version}")]
    NotOlder {
        version: Version,
        /// The requested rollback target.
        back_to: Version,
    },
    #[error(transparent)]
    Share(#[from] InvalidShare),
}

impl ChannelListing {
    /// Adds a release to the listing. Fails if its version is already listed.
    pub fn add(&mut self, offer: ReleaseOffer) -> Result<(), EditError> {
        if self.offer(&offer.version).is_some() {
            let (channel, version) = (self.channel.clone(), offer.version);
            return Err(EditError::AlreadyListed { channel, version });
        }
        self.releases.push(offer);
        self.releases.sort_by(|a, b| a.version.cmp(&b.version));
        Ok(())
    }

    /// Copies a release from the channel `from`, with the same conditions but a new rollout.
    ///
    /// # Errors
    /// Fails if `from` does not list the release or has recalled it, or if this channel already
    /// lists it.
    pub fn promote(
        &mut self,
        from: &Self,
        version: &Version,
        rollout: Rollout,
    ) -> Result<(), EditError> {
        let Some(offer) = from.offer(version) else {
            return Err(from.unknown_release_error(version));
        };
        ensure_not_recalled(offer)?;
        let mut promoted = offer.clone();
        promoted.rollout = rollout;
        // The `downgrade` flag belongs to a recall in the source channel.
        promoted.downgrade = false;
        self.add(promoted)
    }

    /// Pauses a rollout and returns the fraction of nodes that it has reached.
    ///
    /// # Errors
    /// Fails if the release is not listed or its rollout is already paused.
    pub fn pause(&mut self, version: &Version, now: Timestamp) -> Result<f64, EditError> {
        let offer = self.require_offer_mut(version)?;
        if matches!(offer.rollout, Rollout::Share(_)) {
            return Err(EditError::AlreadyPaused(version.clone()));
        }
        offer.rollout = offer.rollout.paused(now);
        Ok(offer.rollout.share(now))
    }

    /// Resumes a rollout from the fraction of nodes that it has reached, and returns that fraction.
    ///
    /// # Errors
    /// Fails if the release is not listed, was recalled or is already offered to all nodes.
    pub fn resume(
        &mut self,
        version: &Version,
        schedule: RolloutSchedule,
    ) -> Result<f64, EditError> {
        let offer = self.require_offer_mut(version)?;
        ensure_not_recalled(offer)?;
        let share = offer.rollout.share(schedule.start);
        if share >= 1.0 {
            return Err(EditError::RolloutComplete(version.clone()));
        }
        offer.rollout = schedule.rollout(share);
        Ok(share)
    }

    /// Offers a release to a fixed fraction of the nodes.
    ///
    /// # Errors
    /// Fails if the release is not listed or was recalled, or if `share` is not between 0 and 1.
    pub fn set_share(&mut self, version: &Version, share: f64) -> Result<(), EditError> {
        let offer = self.require_offer_mut(version)?;
        ensure_not_recalled(offer)?;
        let rollout = Rollout::Share(share);
        rollout.validate()?;
        offer.rollout = rollout;
        Ok(())
    }

    /// Withdraws a release. Nodes that run it roll back to `back_to`. Without `back_to` they stay,
    /// unless an earlier recall of the same release named a rollback target.
    ///
    /// # Errors
    /// Fails if either release is not listed, or if `back_to` is not older or was itself recalled.
    pub fn recall(
        &mut self,
        version: &Version,
        reason: &str,
        back_to: Option<&Version>,
        now: Timestamp,
    ) -> Result<(), EditError> {
        if self.offer(version).is_none() {
            return Err(self.unknown_release_error(version));
        }
        if let Some(back) = back_to {
            if back >= version {
                return Err(EditError::NotOlder {
                    version: version.clone(),
                    back_to: back.clone(),
                });
            }
            ensure_not_recalled(self.require_offer_mut(back)?)?;
        }
        let offer = self.require_offer_mut(version)?;
        if let Some(back) = back_to {
            offer.recall_action = Some(RecallAction::RollBackTo(back.clone()));
        } else if offer.recalled.is_none() {
            offer.recall_action = Some(RecallAction::Stay);
        }
        offer.recalled = Some(reason.to_owned());
        self.update_legacy_fields(now);
        Ok(())
    }

    /// Removes a release's barrier, so that nodes may skip the release. Fails if the release is not
    /// listed.
    pub fn lift_barrier(&mut self, version: &Version) -> Result<(), EditError> {
        self.require_offer_mut(version)?.barrier = None;
        Ok(())
    }

    fn require_offer_mut(&mut self, version: &Version) -> Result<&mut ReleaseOffer, EditError> {
        let missing = self.unknown_release_error(version);
        self.offer_mut(version).ok_or(missing)
    }

    fn unknown_release_error(&self, version: &Version) -> EditError {
        EditError::UnknownRelease { channel: self.channel.clone(), version: version.clone() }
    }
}

fn ensure_not_recalled(offer: &ReleaseOffer) -> Result<(), EditError> {
    match &offer.recalled {
        None => Ok(()),
        Some(why) => {
            Err(EditError::Recalled { version: offer.version.clone(), reason: why.clone() })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    fn version(minor: u64) -> Version {
        Version::new(1, minor, 0)
    }

    fn start() -> Timestamp {
        Timestamp::from_second(1_800_000_000).unwrap()
    }

    fn listing(minors: &[u64]) -> ChannelListing {
        let mut listing = ChannelListing::new("alpha");
        for minor in minors {
            listing.add(ReleaseOffer::new(version(*minor), Rollout::ALL_NODES)).unwrap();
        }
        listing
    }

    fn error_message<T: std::fmt::Debug>(result: Result<T, EditError>) -> String {
        result.unwrap_err().to_string()
    }

    #[test]
    fn promoted_release_keeps_its_conditions_and_gets_a_new_rollout() {
        let mut alpha = listing(&[0, 1]);
        alpha.offer_mut(&version(1)).unwrap().barrier = Some("new format".to_owned());
        let mut beta = ChannelListing::new("beta");
        let pace = RolloutSchedule { start: start(), duration: 24 * HOUR };
        beta.promote(&alpha, &version(1), pace.rollout(0.0)).unwrap();
        let promoted = beta.offer(&version(1)).unwrap();
        assert_eq!(promoted.barrier.as_deref(), Some("new format"));
        assert_eq!(promoted.rollout, Rollout::Ramp { start: start(), seconds: 86_400, from: 0.0 });
        let again = beta.promote(&alpha, &version(1), Rollout::ALL_NODES);
        assert_eq!(error_message(again), "beta already has release 1.1.0");
        let missing = beta.promote(&alpha, &version(7), Rollout::ALL_NODES);
        assert_eq!(error_message(missing), "alpha has no release 1.7.0");
        alpha.recall(&version(0), "broken", None, start()).unwrap();
        let recalled = beta.promote(&alpha, &version(0), Rollout::ALL_NODES);
        assert_eq!(error_message(recalled), "release 1.0.0 was recalled: broken");
    }

    #[test]
    fn paused_rollout_resumes_from_its_share() {
        let mut listing = listing(&[0]);
        let pace = RolloutSchedule { start: start(), duration: 10 * HOUR };
        listing.offer_mut(&version(0)).unwrap().rollout = pace.rollout(0.0);
        let share = listing.pause(&version(0), start() + 4 * HOUR).unwrap();
        assert!((share - 0.4).abs() < 1e-9);
        let twice = listing.pause(&version(0), start() + 5 * HOUR);
        assert_eq!(error_message(twice), "the rollout of 1.0.0 is already paused");
        let pace = RolloutSchedule { start: start() + 8 * HOUR, duration: 6 * HOUR };
        listing.resume(&version(0), pace).unwrap();
        let rollout = &listing.offer(&version(0)).unwrap().rollout;
        assert!((rollout.share(start() + 8 * HOUR) - 0.4).abs() < 1e-9);
        assert!((rollout.share(start() + 11 * HOUR) - 0.7).abs() < 1e-9);
        listing.set_share(&version(0), 1.0).unwrap();
        assert_eq!(
            error_message(listing.resume(&version(0), pace)),
            "1.0.0 is already offered to all nodes"
        );
        assert!(
            error_message(listing.set_share(&version(0), 40.0))
                .starts_with("40 is not a valid share")
        );
    }

    #[test]
    fn recalled_release_stays_recalled_and_keeps_its_rollback_target() {
        let mut listing = listing(&[0, 1, 2]);
        let newer = listing.recall(&version(1), "broken", Some(&version(2)), start());
        assert_eq!(error_message(newer), "1.2.0 is not older than 1.1.0");
        listing.recall(&version(2), "broken", Some(&version(1)), start()).unwrap();
        let rollback_minor = |listing: &ChannelListing, minor: u64| {
            let to = listing.rollback_target(listing.offer(&version(minor)).unwrap());
            to.map(|to| to.version.minor)
        };
        assert_eq!(rollback_minor(&listing, 2), Some(1));
        assert!(listing.offer(&version(1)).unwrap().downgrade, "version 0.1 agents need the flag");
        listing.recall(&version(2), "very broken", None, start()).unwrap();
        assert_eq!(rollback_minor(&listing, 2), Some(1), "a new reason keeps the rollback target");
        listing.recall(&version(2), "broken", None, start()).unwrap();
        assert_eq!(listing.offer(&version(2)).unwrap().recalled.as_deref(), Some("broken"));
        let resumed = listing.set_share(&version(2), 1.0);
        assert_eq!(error_message(resumed), "release 1.2.0 was recalled: broken");
        assert_eq!(
            error_message(listing.recall(&version(9), "x", None, start())),
            "alpha has no release 1.9.0"
        );
    }

    #[test]
    fn recall_does_not_inherit_the_rollback_target_of_another_recall() {
        let mut stable = listing(&[0, 1]);
        stable.recall(&version(1), "eats disks", Some(&version(0)), start()).unwrap();
        for minor in [2, 3] {
            stable.add(ReleaseOffer::new(version(minor), Rollout::ALL_NODES)).unwrap();
        }
        stable.recall(&version(3), "a wrong banner", None, start()).unwrap();
        assert_eq!(stable.rollback_target(stable.offer(&version(3)).unwrap()), None);
        assert!(
            stable.releases.iter().all(|offer| !offer.downgrade),
            "version 0.1 agents must not roll back either"
        );
        // The `downgrade` flag is not copied when a release is promoted to another channel.
        let mut alpha = listing(&[0, 1]);
        alpha.recall(&version(1), "eats disks", Some(&version(0)), start()).unwrap();
        let mut beta = ChannelListing::new("beta");
        beta.promote(&alpha, &version(0), Rollout::ALL_NODES).unwrap();
        assert!(!beta.offer(&version(0)).unwrap().downgrade);
    }

    #[test]
    fn a_barrier_is_lifted_by_a_command_or_by_its_recall() {
        let mut listing = listing(&[0, 1]);
        for minor in [0, 1] {
            listing.offer_mut(&version(minor)).unwrap().barrier = Some("new format".to_owned());
        }
        listing.lift_barrier(&version(0)).unwrap();
        assert_eq!(listing.offer(&version(0)).unwrap().active_barrier(), None);
        assert_eq!(error_message(listing.lift_barrier(&version(9))), "alpha has no release 1.9.0");
        listing.recall(&version(1), "broken", None, start()).unwrap();
        assert_eq!(
            listing.offer(&version(1)).unwrap().barrier,
            None,
            "version 0.1 agents see no barrier"
        );
    }
}
