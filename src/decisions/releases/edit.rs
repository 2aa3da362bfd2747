//! The edits that an administrator makes to a channel's listing with `rebootctl channel`: adding,
//! promoting and recalling releases, and controlling their rollouts.

use std::time::Duration;

use jiff::Timestamp;
use semver::Version;

use super::{
    listing::{ChannelListing, RecallAction, ReleaseOffer},
    rollout::{InvalidRolloutShare, Rollout},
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
    pub fn rollout_from_share(self, share: f64) -> Rollout {
        Rollout::Ramp { start: self.start, seconds: self.duration.as_secs(), from: share }
    }
}

/// Why an edit of a channel's listing is refused.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum ListingEditError {
    #[error("{channel} has no release {version}")]
    UnknownRelease { channel: String, version: Version },
    #[error("{channel} already has release {version}")]
    AlreadyListed { channel: String, version: Version },
    #[error("{0} has ended; `rebootctl channel create {0}` opens it again")]
    Ended(String),
    #[error("release {version} was recalled: {reason}")]
    Recalled { version: Version, reason: String },
    #[error("the rollout of {0} is already paused")]
    AlreadyPaused(Version),
    #[error("{0} is already offered to all machines")]
    RolloutComplete(Version),
    #[error(
        "the earlier pace of {0} is not known: say with --over how long the rest takes, such as \
         `--over 24h`, or `--over 0s` for all machines at once"
    )]
    UnknownPace(Version),
    /// The channel `to` lacks a barrier that precedes `version` in the channel `from`.
    #[error(
        "the machines of {to} would skip the barrier {barrier} ({reason}): first run `rebootctl channel \
         promote {barrier} --from {from} --to {to}`, or `rebootctl channel lift-barrier {barrier} \
         --channel {from}` if no machine needs it"
    )]
    SkipsBarrier { barrier: Version, reason: String, from: String, to: String },
    /// The same, but `to` has recalled that release, so it cannot be promoted.
    #[error(
        "the machines of {to} would skip the barrier {barrier}, which is recalled there: if they may, first \
         run `rebootctl channel lift-barrier {barrier} --channel {from}`"
    )]
    SkipsRecalledBarrier { barrier: Version, from: String, to: String },
    /// The rollback target of a recall must be older than the recalled release.
    #[error("{back_to} is not older than {version}")]
    NotOlder {
        version: Version,
        /// The requested rollback target.
        back_to: Version,
    },
    #[error(transparent)]
    Share(#[from] InvalidRolloutShare),
}

impl ChannelListing {
    /// Adds a release to the listing. Fails if its version is already listed, or the channel has ended.
    pub fn add_release(&mut self, mut offer: ReleaseOffer) -> Result<(), ListingEditError> {
        if self.end_reason().is_some() {
            return Err(ListingEditError::Ended(self.channel.clone()));
        }
        if self.find_offer(&offer.version).is_some() {
            let (channel, version) = (self.channel.clone(), offer.version);
            return Err(ListingEditError::AlreadyListed { channel, version });
        }
        let higher = self.releases.iter().filter(|other| other.version > offer.version);
        let higher = higher.map(|other| other.version.to_string()).collect();
        offer.set_added_after(higher);
        self.releases.push(offer);
        self.releases.sort_by(|a, b| a.version.cmp(&b.version));
        Ok(())
    }

    /// Copies a release from the channel `from`, with the same conditions but a new rollout.
    ///
    /// # Errors
    /// Fails if `from` does not list the release or has recalled it, or if this channel already
    /// lists it, or does not offer a barrier that precedes it in `from`.
    pub fn promote_release(
        &mut self,
        from: &Self,
        version: &Version,
        rollout: Rollout,
    ) -> Result<(), ListingEditError> {
        let Some(offer) = from.find_offer(version) else {
            return Err(from.unknown_release_error(version));
        };
        ensure_not_recalled(offer)?;
        if self.find_offer(version).is_none() && self.end_reason().is_none() {
            self.ensure_has_barriers(from, version)?;
        }
        let mut promoted = offer.clone();
        promoted.replace_rollout(rollout, None);
        // The `downgrade` flag belongs to a recall in the source channel.
        promoted.downgrade = false;
        self.add_release(promoted)
    }

    /// Fails with the lowest barrier of `source` below `version` that this channel does not offer. If it
    /// offers that release, the nodes obey the barrier, unless an administrator has lifted it here.
    fn ensure_has_barriers(
        &self,
        source: &Self,
        version: &Version,
    ) -> Result<(), ListingEditError> {
        let is_offered =
            |version| self.find_offer(version).is_some_and(|own| own.recalled.is_none());
        let skipped = source
            .releases
            .iter()
            .filter(|offer| offer.version < *version && !is_offered(&offer.version))
            .filter_map(|offer| Some((offer.version.clone(), offer.active_barrier()?.to_owned())));
        let Some((barrier, reason)) = skipped.min() else { return Ok(()) };
        let (from, to) = (source.channel.clone(), self.channel.clone());
        Err(match self.find_offer(&barrier) {
            Some(_) => ListingEditError::SkipsRecalledBarrier { barrier, from, to },
            None => ListingEditError::SkipsBarrier { barrier, reason, from, to },
        })
    }

    /// Pauses a rollout and returns the fraction of nodes to which the release stays offered. A release
    /// that was offered to all is then offered to none, so that the nodes without it do not take it.
    ///
    /// # Errors
    /// Fails if the release is not listed or its rollout is already paused.
    pub fn pause_rollout(
        &mut self,
        version: &Version,
        now: Timestamp,
    ) -> Result<f64, ListingEditError> {
        let offer = self.require_offer_mut(version)?;
        let paused = match offer.rollout {
            _ if offer.rollout.node_share_at(now) >= 1.0 => Rollout::Share(0.0),
            Rollout::Share(_) => return Err(ListingEditError::AlreadyPaused(version.clone())),
            Rollout::Ramp { .. } => offer.rollout.paused_at(now),
        };
        offer.replace_rollout(paused, Some(offer.rollout.clone()));
        Ok(offer.rollout.node_share_at(now))
    }

    /// Resumes a rollout from the fraction of nodes that it has reached, and returns that fraction and the
    /// schedule. Without a `duration`, it keeps its pace. Without a `start`, it goes on `now`, or at its
    /// own start if that is still to come.
    ///
    /// # Errors
    /// Fails if the release is not listed, was recalled or is already offered to all nodes, or if its
    /// pace is needed and not known.
    pub fn resume_rollout(
        &mut self,
        version: &Version,
        (start, duration): (Option<Timestamp>, Option<Duration>),
        now: Timestamp,
    ) -> Result<(f64, RolloutSchedule), ListingEditError> {
        let offer = self.require_offer_mut(version)?;
        ensure_not_recalled(offer)?;
        let share = offer.rollout.node_share_at(now);
        if share >= 1.0 {
            return Err(ListingEditError::RolloutComplete(version.clone()));
        }
        let earlier = pacing_rollout(offer);
        let duration = duration.or_else(|| earlier.as_ref()?.time_to_finish_from(share));
        let duration = duration.ok_or_else(|| ListingEditError::UnknownPace(version.clone()))?;
        let start = start.unwrap_or(match earlier {
            Some(Rollout::Ramp { start, .. }) if share <= 0.0 => start.max(now),
            _ => now,
        });
        let schedule = RolloutSchedule { start, duration };
        offer.replace_rollout(schedule.rollout_from_share(share), None);
        Ok((share, schedule))
    }

    /// Offers a release to a fixed fraction of the nodes.
    ///
    /// # Errors
    /// Fails if the release is not listed or was recalled, or if `share` is not between 0 and 1.
    pub fn set_rollout_share(
        &mut self,
        version: &Version,
        share: f64,
    ) -> Result<(), ListingEditError> {
        let offer = self.require_offer_mut(version)?;
        ensure_not_recalled(offer)?;
        let rollout = Rollout::Share(share);
        rollout.validate()?;
        // Whoever limits a release that went to all at once does not expect `resume` to undo that at once.
        let is_gradual = |earlier: &Rollout| matches!(earlier, Rollout::Ramp { seconds: 1.., .. });
        offer.replace_rollout(rollout, pacing_rollout(offer).filter(is_gradual));
        Ok(())
    }

    /// Withdraws a release. Nodes that run it roll back to `back_to`. Without `back_to` they stay,
    /// unless an earlier recall of the same release named a rollback target.
    ///
    /// # Errors
    /// Fails if either release is not listed, or if `back_to` is not older or was itself recalled.
    pub fn recall_release(
        &mut self,
        version: &Version,
        reason: &str,
        back_to: Option<&Version>,
        now: Timestamp,
    ) -> Result<(), ListingEditError> {
        self.require_offer_mut(version)?;
        if let Some(back) = back_to {
            if back >= version {
                return Err(ListingEditError::NotOlder {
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
    pub fn lift_barrier(&mut self, version: &Version) -> Result<(), ListingEditError> {
        self.require_offer_mut(version)?.barrier = None;
        Ok(())
    }

    fn require_offer_mut(
        &mut self,
        version: &Version,
    ) -> Result<&mut ReleaseOffer, ListingEditError> {
        let missing = self.unknown_release_error(version);
        self.find_offer_mut(version).ok_or(missing)
    }

    fn unknown_release_error(&self, version: &Version) -> ListingEditError {
        ListingEditError::UnknownRelease { channel: self.channel.clone(), version: version.clone() }
    }
}

/// Returns the rollout that has set the pace of `offer`: the running one, or else the interrupted one.
fn pacing_rollout(offer: &ReleaseOffer) -> Option<Rollout> {
    match offer.rollout {
        Rollout::Ramp { .. } => Some(offer.rollout.clone()),
        Rollout::Share(_) => offer.interrupted_rollout(),
    }
}

fn ensure_not_recalled(offer: &ReleaseOffer) -> Result<(), ListingEditError> {
    match &offer.recalled {
        None => Ok(()),
        Some(why) => {
            Err(ListingEditError::Recalled { version: offer.version.clone(), reason: why.clone() })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    fn version_with_minor(minor: u64) -> Version {
        Version::new(1, minor, 0)
    }

    fn sample_rollout_start() -> Timestamp {
        Timestamp::from_second(1_800_000_000).unwrap()
    }

    fn sample_channel_listing(minors: &[u64]) -> ChannelListing {
        let mut listing = ChannelListing::new("alpha");
        for minor in minors {
            listing
                .add_release(ReleaseOffer::new(version_with_minor(*minor), Rollout::ALL_NODES))
                .unwrap();
        }
        listing
    }

    fn offer(listing: &ChannelListing, minor: u64) -> &ReleaseOffer {
        listing.find_offer(&version_with_minor(minor)).unwrap()
    }

    fn recall(
        listing: &mut ChannelListing,
        minor: u64,
        reason: &str,
        back_to: Option<u64>,
    ) -> Result<(), ListingEditError> {
        let (version, back_to) = (version_with_minor(minor), back_to.map(version_with_minor));
        listing.recall_release(&version, reason, back_to.as_ref(), sample_rollout_start())
    }

    fn edit_error_message<T: std::fmt::Debug>(result: Result<T, ListingEditError>) -> String {
        result.unwrap_err().to_string()
    }

    #[test]
    fn promoted_release_keeps_its_conditions_and_gets_a_new_rollout() {
        let mut alpha = sample_channel_listing(&[0, 1]);
        alpha.find_offer_mut(&version_with_minor(1)).unwrap().barrier =
            Some("new format".to_owned());
        let mut beta = ChannelListing::new("beta");
        let pace = RolloutSchedule { start: sample_rollout_start(), duration: 24 * HOUR };
        beta.promote_release(&alpha, &version_with_minor(1), pace.rollout_from_share(0.0)).unwrap();
        let promoted = offer(&beta, 1);
        assert_eq!(promoted.barrier.as_deref(), Some("new format"));
        assert_eq!(
            promoted.rollout,
            Rollout::Ramp { start: sample_rollout_start(), seconds: 86_400, from: 0.0 }
        );
        let again = beta.promote_release(&alpha, &version_with_minor(1), Rollout::ALL_NODES);
        assert_eq!(edit_error_message(again), "beta already has release 1.1.0");
        let missing = beta.promote_release(&alpha, &version_with_minor(7), Rollout::ALL_NODES);
        assert_eq!(edit_error_message(missing), "alpha has no release 1.7.0");
        recall(&mut alpha, 0, "broken", None).unwrap();
        let recalled = beta.promote_release(&alpha, &version_with_minor(0), Rollout::ALL_NODES);
        assert_eq!(edit_error_message(recalled), "release 1.0.0 was recalled: broken");
    }

    #[test]
    fn paused_rollout_resumes_from_its_share() {
        let mut listing = sample_channel_listing(&[0]);
        let pace = RolloutSchedule { start: sample_rollout_start(), duration: 10 * HOUR };
        listing.find_offer_mut(&version_with_minor(0)).unwrap().rollout =
            pace.rollout_from_share(0.0);
        let share = listing
            .pause_rollout(&version_with_minor(0), sample_rollout_start() + 4 * HOUR)
            .unwrap();
        assert!((share - 0.4).abs() < 1e-9);
        let twice =
            listing.pause_rollout(&version_with_minor(0), sample_rollout_start() + 5 * HOUR);
        assert_eq!(edit_error_message(twice), "the rollout of 1.0.0 is already paused");
        let (pace, now) = ((None, None), sample_rollout_start() + 8 * HOUR);
        listing.resume_rollout(&version_with_minor(0), pace, now).unwrap();
        let rollout = &offer(&listing, 0).rollout;
        assert!((rollout.node_share_at(sample_rollout_start() + 8 * HOUR) - 0.4).abs() < 1e-9);
        assert!((rollout.node_share_at(sample_rollout_start() + 11 * HOUR) - 0.7).abs() < 1e-9);
        listing.set_rollout_share(&version_with_minor(0), 1.0).unwrap();
        assert_eq!(
            edit_error_message(listing.resume_rollout(&version_with_minor(0), pace, now)),
            "1.0.0 is already offered to all machines"
        );
        assert!(
            edit_error_message(listing.set_rollout_share(&version_with_minor(0), 40.0))
                .starts_with("40 is not a valid share")
        );
    }

    #[test]
    fn recalled_release_stays_recalled_and_keeps_its_rollback_target() {
        let mut listing = sample_channel_listing(&[0, 1, 2]);
        let newer = recall(&mut listing, 1, "broken", Some(2));
        assert_eq!(edit_error_message(newer), "1.2.0 is not older than 1.1.0");
        recall(&mut listing, 2, "broken", Some(1)).unwrap();
        let rollback_minor = |listing: &ChannelListing, minor: u64| {
            let to = listing.rollback_target(offer(listing, minor));
            to.map(|to| to.version.minor)
        };
        assert_eq!(rollback_minor(&listing, 2), Some(1));
        assert!(offer(&listing, 1).downgrade, "version 0.1 agents need the flag");
        recall(&mut listing, 2, "very broken", None).unwrap();
        assert_eq!(rollback_minor(&listing, 2), Some(1), "a new reason keeps the rollback target");
        recall(&mut listing, 2, "broken", None).unwrap();
        assert_eq!(offer(&listing, 2).recalled.as_deref(), Some("broken"));
        let resumed = listing.set_rollout_share(&version_with_minor(2), 1.0);
        assert_eq!(edit_error_message(resumed), "release 1.2.0 was recalled: broken");
        assert_eq!(
            edit_error_message(recall(&mut listing, 9, "x", None)),
            "alpha has no release 1.9.0"
        );
    }

    #[test]
    fn recall_does_not_inherit_the_rollback_target_of_another_recall() {
        let mut stable = sample_channel_listing(&[0, 1]);
        recall(&mut stable, 1, "eats disks", Some(0)).unwrap();
        for minor in [2, 3] {
            stable
                .add_release(ReleaseOffer::new(version_with_minor(minor), Rollout::ALL_NODES))
                .unwrap();
        }
        recall(&mut stable, 3, "a wrong banner", None).unwrap();
        assert_eq!(stable.rollback_target(offer(&stable, 3)), None);
        assert!(
            stable.releases.iter().all(|offer| !offer.downgrade),
            "version 0.1 agents must not roll back either"
        );
        // The `downgrade` flag is not copied when a release is promoted to another channel.
        let mut alpha = sample_channel_listing(&[0, 1]);
        recall(&mut alpha, 1, "eats disks", Some(0)).unwrap();
        let mut beta = ChannelListing::new("beta");
        beta.promote_release(&alpha, &version_with_minor(0), Rollout::ALL_NODES).unwrap();
        assert!(!offer(&beta, 0).downgrade);
    }

    #[test]
    fn a_barrier_is_lifted_by_a_command_or_by_its_recall() {
        let mut listing = sample_channel_listing(&[0, 1]);
        for minor in [0, 1] {
            listing.find_offer_mut(&version_with_minor(minor)).unwrap().barrier =
                Some("new format".to_owned());
        }
        listing.lift_barrier(&version_with_minor(0)).unwrap();
        assert_eq!(offer(&listing, 0).active_barrier(), None);
        assert_eq!(
            edit_error_message(listing.lift_barrier(&version_with_minor(9))),
            "alpha has no release 1.9.0"
        );
        recall(&mut listing, 1, "broken", None).unwrap();
        assert_eq!(offer(&listing, 1).barrier, None, "version 0.1 agents see no barrier");
    }
}
