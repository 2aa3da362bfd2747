//! The edits that an administrator makes to a channel's listing with `rebootctl channel`: adding,
//! promoting and recalling releases, and controlling their rollouts.

use std::time::Duration;

use jiff::Timestamp;
use semver::Version;

use super::{
    listing::{Back, Listing, Offer},
    rollout::{InvalidShare, Rollout},
};

/// The start and duration of a gradual rollout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pace {
    pub start: Timestamp,
    /// How long the rollout takes to reach all nodes. Zero offers the release to all at once.
    pub over: Duration,
}

impl Pace {
    /// Returns a rollout that grows from the fraction `share` to all nodes on this schedule.
    #[must_use]
    pub fn rollout(self, share: f64) -> Rollout {
        Rollout::Ramp { start: self.start, seconds: self.over.as_secs(), from: share }
    }
}

/// Why an edit of a channel's listing is refused.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum EditError {
    #[error("{channel} has no release {version}")]
    NotThere {
        channel: String,
        version: Version,
    },
    #[error("{channel} already has release {version}")]
    There {
        channel: String,
        version: Version,
    },
    #[error("release {version} was recalled: {why}")]
    Recalled {
        version: Version,
        why: String,
    },
    #[error("the rollout of {0} is already paused")]
    Paused(Version),
    #[error("{0} is already offered to all nodes")]
    Complete(Version),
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

impl Listing {
    /// Adds a release to the listing. Fails if its version is already listed.
    pub fn add(&mut self, offer: Offer) -> Result<(), EditError> {
        if self.offer(&offer.version).is_some() {
            let (channel, version) = (self.channel.clone(), offer.version);
            return Err(EditError::There { channel, version });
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
        let Some(offer) = from.offer(version) else { return Err(from.not_there(version)) };
        not_recalled(offer)?;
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
        let offer = self.offered(version)?;
        if matches!(offer.rollout, Rollout::Share(_)) {
            return Err(EditError::Paused(version.clone()));
        }
        offer.rollout = offer.rollout.paused(now);
        Ok(offer.rollout.share(now))
    }

    /// Resumes a rollout from the fraction of nodes that it has reached, and returns that fraction.
    ///
    /// # Errors
    /// Fails if the release is not listed, was recalled or is already offered to all nodes.
    pub fn resume(&mut self, version: &Version, pace: Pace) -> Result<f64, EditError> {
        let offer = self.offered(version)?;
        not_recalled(offer)?;
        let share = offer.rollout.share(pace.start);
        if share >= 1.0 {
            return Err(EditError::Complete(version.clone()));
        }
        offer.rollout = pace.rollout(share);
        Ok(share)
    }

    /// Offers a release to a fixed fraction of the nodes.
    ///
    /// # Errors
    /// Fails if the release is not listed or was recalled, or if `share` is not between 0 and 1.
    pub fn set_share(&mut self, version: &Version, share: f64) -> Result<(), EditError> {
        let offer = self.offered(version)?;
        not_recalled(offer)?;
        let rollout = Rollout::Share(share);
        rollout.check()?;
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
        why: &str,
        back_to: Option<&Version>,
        now: Timestamp,
    ) -> Result<(), EditError> {
        if self.offer(version).is_none() {
            return Err(self.not_there(version));
        }
        if let Some(back) = back_to {
            if back >= version {
                return Err(EditError::NotOlder {
                    version: version.clone(),
                    back_to: back.clone(),
                });
            }
            not_recalled(self.offered(back)?)?;
        }
        let offer = self.offered(version)?;
        if let Some(back) = back_to {
            offer.back = Some(Back::To(back.clone()));
        } else if offer.recalled.is_none() {
            offer.back = Some(Back::Stay);
        }
        offer.recalled = Some(why.to_owned());
        self.mark_for_old_agents(now);
        Ok(())
    }

    /// Removes a release's barrier, so that nodes may skip the release. Fails if the release is not
    /// listed.
    pub fn lift_barrier(&mut self, version: &Version) -> Result<(), EditError> {
        self.offered(version)?.barrier = None;
        Ok(())
    }

    fn offered(&mut self, version: &Version) -> Result<&mut Offer, EditError> {
        let missing = self.not_there(version);
        self.offer_mut(version).ok_or(missing)
    }

    fn not_there(&self, version: &Version) -> EditError {
        EditError::NotThere { channel: self.channel.clone(), version: version.clone() }
    }
}

fn not_recalled(offer: &Offer) -> Result<(), EditError> {
    match &offer.recalled {
        None => Ok(()),
        Some(why) => Err(EditError::Recalled { version: offer.version.clone(), why: why.clone() }),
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

    fn listing(minors: &[u64]) -> Listing {
        let mut listing = Listing::new("alpha");
        for minor in minors {
            listing.add(Offer::new(version(*minor), Rollout::EVERYBODY)).unwrap();
        }
        listing
    }

    fn said<T: std::fmt::Debug>(result: Result<T, EditError>) -> String {
        result.unwrap_err().to_string()
    }

    #[test]
    fn a_promoted_release_keeps_its_conditions_and_gets_its_own_pace() {
        let mut alpha = listing(&[0, 1]);
        alpha.offer_mut(&version(1)).unwrap().barrier = Some("new format".to_owned());
        let mut beta = Listing::new("beta");
        let pace = Pace { start: start(), over: 24 * HOUR };
        beta.promote(&alpha, &version(1), pace.rollout(0.0)).unwrap();
        let promoted = beta.offer(&version(1)).unwrap();
        assert_eq!(promoted.barrier.as_deref(), Some("new format"));
        assert_eq!(promoted.rollout, Rollout::Ramp { start: start(), seconds: 86_400, from: 0.0 });
        let again = beta.promote(&alpha, &version(1), Rollout::EVERYBODY);
        assert_eq!(said(again), "beta already has release 1.1.0");
        let missing = beta.promote(&alpha, &version(7), Rollout::EVERYBODY);
        assert_eq!(said(missing), "alpha has no release 1.7.0");
        alpha.recall(&version(0), "broken", None, start()).unwrap();
        let recalled = beta.promote(&alpha, &version(0), Rollout::EVERYBODY);
        assert_eq!(said(recalled), "release 1.0.0 was recalled: broken");
    }

    #[test]
    fn a_paused_rollout_goes_on_from_where_it_was() {
        let mut listing = listing(&[0]);
        let pace = Pace { start: start(), over: 10 * HOUR };
        listing.offer_mut(&version(0)).unwrap().rollout = pace.rollout(0.0);
        let share = listing.pause(&version(0), start() + 4 * HOUR).unwrap();
        assert!((share - 0.4).abs() < 1e-9);
        let twice = listing.pause(&version(0), start() + 5 * HOUR);
        assert_eq!(said(twice), "the rollout of 1.0.0 is already paused");
        let pace = Pace { start: start() + 8 * HOUR, over: 6 * HOUR };
        listing.resume(&version(0), pace).unwrap();
        let rollout = &listing.offer(&version(0)).unwrap().rollout;
        assert!((rollout.share(start() + 8 * HOUR) - 0.4).abs() < 1e-9);
        assert!((rollout.share(start() + 11 * HOUR) - 0.7).abs() < 1e-9);
        listing.set_share(&version(0), 1.0).unwrap();
        assert_eq!(said(listing.resume(&version(0), pace)), "1.0.0 is already offered to all nodes");
        assert!(said(listing.set_share(&version(0), 40.0)).starts_with("40 is not a valid share"));
    }

    #[test]
    fn a_recalled_release_stays_recalled_and_leads_back_to_a_good_one() {
        let mut listing = listing(&[0, 1, 2]);
        let newer = listing.recall(&version(1), "broken", Some(&version(2)), start());
        assert_eq!(said(newer), "1.2.0 is not older than 1.1.0");
        listing.recall(&version(2), "broken", Some(&version(1)), start()).unwrap();
        let back = |listing: &Listing, minor: u64| {
            let to = listing.way_back(listing.offer(&version(minor)).unwrap());
            to.map(|to| to.version.minor)
        };
        assert_eq!(back(&listing, 2), Some(1));
        assert!(listing.offer(&version(1)).unwrap().downgrade, "version 0.1 agents need the flag");
        listing.recall(&version(2), "very broken", None, start()).unwrap();
        assert_eq!(back(&listing, 2), Some(1), "a new reason keeps the rollback target");
        listing.recall(&version(2), "broken", None, start()).unwrap();
        assert_eq!(listing.offer(&version(2)).unwrap().recalled.as_deref(), Some("broken"));
        let resumed = listing.set_share(&version(2), 1.0);
        assert_eq!(said(resumed), "release 1.2.0 was recalled: broken");
        assert_eq!(
            said(listing.recall(&version(9), "x", None, start())),
            "alpha has no release 1.9.0"
        );
    }

    #[test]
    fn a_recall_leads_nobody_back_by_the_way_of_an_earlier_one() {
        let mut stable = listing(&[0, 1]);
        stable.recall(&version(1), "eats disks", Some(&version(0)), start()).unwrap();
        for minor in [2, 3] {
            stable.add(Offer::new(version(minor), Rollout::EVERYBODY)).unwrap();
        }
        stable.recall(&version(3), "a wrong banner", None, start()).unwrap();
        assert_eq!(stable.way_back(stable.offer(&version(3)).unwrap()), None);
        assert!(stable.releases.iter().all(|offer| !offer.downgrade), "version 0.1 agents must not roll back either");
        // The `downgrade` flag is not copied when a release is promoted to another channel.
        let mut alpha = listing(&[0, 1]);
        alpha.recall(&version(1), "eats disks", Some(&version(0)), start()).unwrap();
        let mut beta = Listing::new("beta");
        beta.promote(&alpha, &version(0), Rollout::EVERYBODY).unwrap();
        assert!(!beta.offer(&version(0)).unwrap().downgrade);
    }

    #[test]
    fn a_barrier_is_lifted_by_a_command_or_by_its_recall() {
        let mut listing = listing(&[0, 1]);
        for minor in [0, 1] {
            listing.offer_mut(&version(minor)).unwrap().barrier = Some("new format".to_owned());
        }
        listing.lift_barrier(&version(0)).unwrap();
        assert_eq!(listing.offer(&version(0)).unwrap().holds(), None);
        assert_eq!(said(listing.lift_barrier(&version(9))), "alpha has no release 1.9.0");
        listing.recall(&version(1), "broken", None, start()).unwrap();
        assert_eq!(listing.offer(&version(1)).unwrap().barrier, None, "version 0.1 agents see no barrier");
    }
}
