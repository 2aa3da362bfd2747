//! Determines which older release, if any, nodes roll back to when their release is recalled.
//!
//! The rollback target is stored with the recalled release. Version 0.1 agents only know a flag on
//! the older release ([`ReleaseOffer::downgrade`]), which makes them leave *every* newer recalled
//! release. The flag is therefore set only while some node needs it, and a flag without an explicit
//! target is followed only if it is unambiguous.

use jiff::Timestamp;

use super::listing::{ChannelListing, RecallAction, ReleaseOffer};

impl ChannelListing {
    /// Returns the older release that nodes running the recalled release `from` roll back to, or
    /// `None` if they stay. If that older release was recalled too, follows its rollback target in
    /// turn.
    #[must_use]
    pub fn rollback_target(&self, from: &ReleaseOffer) -> Option<&ReleaseOffer> {
        let mut to = self.direct_rollback_target(from)?;
        while to.recalled.is_some() {
            to = self.direct_rollback_target(to)?;
        }
        Some(to)
    }

    fn direct_rollback_target(&self, from: &ReleaseOffer) -> Option<&ReleaseOffer> {
        from.recalled.as_ref()?;
        let to = match &from.recall_action {
            Some(RecallAction::RollBackTo(version)) => self.find_offer(version),
            Some(RecallAction::Stay) => None,
            None => self.legacy_rollback_target(from),
        };
        to.filter(|to| to.version < from.version)
    }

    /// Infers the rollback target of a recalled release from the legacy `downgrade` flag. The flag
    /// does not record which recall it was set for, so it counts only if no other recall can be
    /// meant and the rollback skips no good release.
    fn legacy_rollback_target(&self, from: &ReleaseOffer) -> Option<&ReleaseOffer> {
        let older = self.releases.iter().filter(|offer| offer.version < from.version);
        let good = older.filter(|offer| offer.recalled.is_none());
        let to = good.max_by_key(|offer| &offer.version).filter(|offer| offer.downgrade)?;
        let others =
            |offer: &&ReleaseOffer| offer.version > to.version && offer.version != from.version;
        let may_own_flag = |offer: &ReleaseOffer| match &offer.recall_action {
            Some(back) => *back == RecallAction::RollBackTo(to.version.clone()),
            None => offer.recalled.is_some(),
        };
        (!self.releases.iter().filter(others).any(may_own_flag)).then_some(to)
    }

    /// Updates the fields that version 0.1 agents read: sets the `downgrade` flags, which stand in
    /// for [`ReleaseOffer::recall_action`], and clears the barriers of recalled releases, which
    /// stands in for [`ReleaseOffer::active_barrier`].
    pub(super) fn update_legacy_fields(&mut self, now: Timestamp) {
        let needs_flag = |to: &ReleaseOffer| {
            let newer = self.releases.iter().filter(|from| from.version > to.version);
            let mut stuck = newer.filter(|from| {
                from.recalled.is_some() && !self.has_successor_for_all_nodes(from, now)
            });
            stuck.any(|from| match &from.recall_action {
                Some(back) => *back == RecallAction::RollBackTo(to.version.clone()),
                None => to.downgrade,
            })
        };
        let flags: Vec<bool> = self.releases.iter().map(needs_flag).collect();
        for (offer, flag) in self.releases.iter_mut().zip(flags) {
            offer.downgrade = flag;
            offer.barrier.take_if(|_| offer.recalled.is_some());
        }
    }

    /// Returns whether every node that runs `from` is offered a newer release, which makes a
    /// rollback unnecessary.
    fn has_successor_for_all_nodes(&self, from: &ReleaseOffer, now: Timestamp) -> bool {
        self.releases.iter().any(|offer| {
            offer.version > from.version
                && offer.recalled.is_none()
                && offer.rollout.node_share_at(now) >= 1.0
                && offer.from.as_ref().is_none_or(|range| range.matches(&from.version))
                && offer.min_agent.is_none()
                && offer.expires.is_none()
        })
    }
}

#[cfg(test)]
mod tests {
    use semver::Version;

    use super::*;
    use crate::rollout::Rollout;

    fn fixed_now() -> Timestamp {
        Timestamp::from_second(1_800_000_000).unwrap()
    }

    /// Builds a listing from specs such as `1 marked`, `2 recalled`, `3 recalled to 1`, `4 recalled
    /// to stay` or `5`. The number is the major version, and `marked` sets the legacy `downgrade`
    /// flag.
    fn channel_listing_from_specs(offers: &[&str]) -> ChannelListing {
        let mut listing = ChannelListing::new("stable");
        for text in offers {
            let words: Vec<&str> = text.split(' ').collect();
            let version = |number: &str| Version::new(number.parse().unwrap(), 0, 0);
            let mut offer = ReleaseOffer::new(version(words[0]), Rollout::ALL_NODES);
            offer.downgrade = words.get(1) == Some(&"marked");
            offer.recalled = (words.get(1) == Some(&"recalled")).then(|| "broken".to_owned());
            offer.recall_action = words.get(3).map(|to| match *to {
                "stay" => RecallAction::Stay,
                number => RecallAction::RollBackTo(version(number)),
            });
            listing.releases.push(offer);
        }
        listing
    }

    /// Returns the major version that nodes running the last listed release roll back to, or 0 if
    /// they stay.
    fn rollback_target_major_version(offers: &[&str]) -> u64 {
        let listing = channel_listing_from_specs(offers);
        listing.rollback_target(listing.releases.last().unwrap()).map_or(0, |to| to.version.major)
    }

    #[test]
    fn rollback_target_comes_from_the_recalled_release() {
        for (offers, to) in [
            (&["1", "2", "3 recalled to 1"][..], 1),
            (&["1", "2", "3 recalled to 2"], 2),
            (&["1 marked", "2", "3 recalled to stay"], 0),
            (&["1 marked", "2 recalled to 1", "3 recalled to stay"], 0),
            (&["1", "2 recalled to 1", "3 recalled to 2"], 1),
            (&["1", "2 recalled to stay", "3 recalled to 2"], 0),
            (&["1", "2", "3 recalled to 3"], 0),
            (&["1", "2", "3 recalled to 7"], 0),
            (&["1", "2 recalled to 1", "3"], 0),
        ] {
            assert_eq!(rollback_target_major_version(offers), to, "{offers:?}");
        }
    }

    #[test]
    fn legacy_downgrade_flag_counts_only_if_unambiguous() {
        for (offers, to) in [
            (&["1", "2 marked", "3 recalled"][..], 2),
            (&["1 marked", "2 marked", "3 recalled"], 2),
            // The `downgrade` flag may have been set for a different recall.
            (&["1 marked", "2 recalled", "3 recalled"], 0),
            (&["1 marked", "2 recalled", "3", "4", "5 recalled"], 0),
            (&["1 marked", "2 recalled to 1", "3 recalled"], 0),
            // The `downgrade` flag was copied from another channel along with its release.
            (&["1 marked", "2", "3 recalled"], 0),
            // The other recalled release has an explicit action, so the flag is unambiguous.
            (&["1", "2 marked", "3 recalled to stay", "4 recalled"], 2),
        ] {
            assert_eq!(rollback_target_major_version(offers), to, "{offers:?}");
        }
        let mut listing = channel_listing_from_specs(&["1 marked", "2 recalled", "3 recalled"]);
        assert_eq!(listing.rollback_target(&listing.releases[1]), None);
        listing.releases.pop();
        assert_eq!(listing.rollback_target(&listing.releases[1]), Some(&listing.releases[0]));
    }

    #[test]
    fn legacy_downgrade_flag_is_set_only_while_needed() {
        let marks = |offers: &[&str]| {
            let mut listing = channel_listing_from_specs(offers);
            listing.update_legacy_fields(fixed_now());
            let marked = listing.releases.iter().filter(|offer| offer.downgrade);
            marked.map(|offer| offer.version.major).collect::<Vec<_>>()
        };
        for (offers, marked) in [
            (&["1", "2 recalled to 1"][..], &[1][..]),
            // Every node that ran the recalled release 2 is offered the newer release 3.
            (&["1 marked", "2 recalled to 1", "3", "4 recalled to stay"], &[]),
            (&["1 marked", "2 recalled to 1", "3 recalled to stay"], &[1]),
            (&["1 marked", "2 recalled", "3 recalled to stay"], &[1]),
            (&["1 marked", "2 recalled", "3", "4 recalled to stay"], &[]),
            (&["1 marked", "2", "3 recalled to stay"], &[]),
            (&["1 marked", "2", "3 recalled to 2"], &[2]),
        ] {
            assert_eq!(marks(offers), marked, "{offers:?}");
        }
        let mut rolling_out = channel_listing_from_specs(&["1", "2 recalled to 1", "3"]);
        rolling_out.releases[2].rollout = Rollout::Share(0.5);
        rolling_out.update_legacy_fields(fixed_now());
        assert!(rolling_out.releases[0].downgrade, "3.0.0 is not yet offered to all machines");
    }

    #[test]
    fn recall_action_is_stored_in_an_extension_field() {
        let listing = channel_listing_from_specs(&["1", "2 recalled to 1", "3 recalled to stay"]);
        let text = serde_json::to_string(&listing).unwrap();
        assert!(text.contains(r#""x-back-to":"1.0.0""#) && text.contains(r#""x-back-to":"stay""#));
        assert_eq!(ChannelListing::parse(text.as_bytes(), "stable").unwrap(), listing);
        // An unrelated user-defined `x-back-to` value must not cause a rollback.
        let text = text.replace("\"1.0.0\"}", "[1]}");
        let read = ChannelListing::parse(text.as_bytes(), "stable").unwrap();
        assert_eq!(read.releases[1].recall_action, Some(RecallAction::Stay));
    }
}
