//! The rollback of a release that was recalled: to which older one, or nowhere.
//!
//! It belongs to the release that was recalled. Agents of 0.1 know only a mark on the older release
//! ([`Offer::downgrade`]), by which nodes leave *every* recalled release that is newer. So the mark is set for them
//! no longer than somebody needs it, and what only the mark says is obeyed where it can mean one thing only.

use jiff::Timestamp;

use super::listing::{Back, Listing, Offer};

impl Listing {
    /// The older release that nodes go back to which run this one; `None`: they stay. Where the older one was
    /// recalled as well, its own rollback is followed.
    #[must_use]
    pub fn way_back(&self, from: &Offer) -> Option<&Offer> {
        let mut to = self.step_back(from)?;
        while to.recalled.is_some() {
            to = self.step_back(to)?;
        }
        Some(to)
    }

    fn step_back(&self, from: &Offer) -> Option<&Offer> {
        from.recalled.as_ref()?;
        let to = match &from.back {
            Some(Back::To(version)) => self.offer(version),
            Some(Back::Stay) => None,
            None => self.marked(from),
        };
        to.filter(|to| to.version < from.version)
    }

    /// What a mark on an older release says of one of which nothing else is said. Nobody knows for which recall a
    /// mark was set: it counts where only this one can be meant, and leads past nothing that is good.
    fn marked(&self, from: &Offer) -> Option<&Offer> {
        let older = self.releases.iter().filter(|offer| offer.version < from.version);
        let good = older.filter(|offer| offer.recalled.is_none());
        let to = good.max_by_key(|offer| &offer.version).filter(|offer| offer.downgrade)?;
        let others = |offer: &&Offer| offer.version > to.version && offer.version != from.version;
        let meant = |offer: &Offer| match &offer.back {
            Some(back) => *back == Back::To(to.version.clone()),
            None => offer.recalled.is_some(),
        };
        (!self.releases.iter().filter(others).any(meant)).then_some(to)
    }

    /// Sets what agents of 0.1 read in place of [`Offer::back`], and of [`Offer::holds`].
    pub(super) fn mark_for_old_agents(&mut self, now: Timestamp) {
        let marks = |to: &Offer| {
            let newer = self.releases.iter().filter(|from| from.version > to.version);
            let mut stuck =
                newer.filter(|from| from.recalled.is_some() && !self.leads_on(from, now));
            stuck.any(|from| match &from.back {
                Some(back) => *back == Back::To(to.version.clone()),
                None => to.downgrade,
            })
        };
        let marks: Vec<bool> = self.releases.iter().map(marks).collect();
        for (offer, mark) in self.releases.iter_mut().zip(marks) {
            offer.downgrade = mark;
            offer.barrier.take_if(|_| offer.recalled.is_some());
        }
    }

    /// Whether every node that runs this release has a newer one on offer: it needs no rollback.
    fn leads_on(&self, from: &Offer, now: Timestamp) -> bool {
        self.releases.iter().any(|offer| {
            offer.version > from.version
                && offer.recalled.is_none()
                && offer.rollout.share(now) >= 1.0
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
    use crate::channel::rollout::Rollout;

    fn now() -> Timestamp {
        Timestamp::from_second(1_800_000_000).unwrap()
    }

    /// `1 marked`, `2 recalled`, `3 recalled to 1`, `4 recalled to stay`, `5`: releases 1.0.0 and so on.
    fn listing(offers: &[&str]) -> Listing {
        let mut listing = Listing::new("stable");
        for text in offers {
            let words: Vec<&str> = text.split(' ').collect();
            let version = |number: &str| Version::new(number.parse().unwrap(), 0, 0);
            let mut offer = Offer::new(version(words[0]), Rollout::EVERYBODY);
            offer.downgrade = words.get(1) == Some(&"marked");
            offer.recalled = (words.get(1) == Some(&"recalled")).then(|| "broken".to_owned());
            offer.back = words.get(3).map(|to| match *to {
                "stay" => Back::Stay,
                number => Back::To(version(number)),
            });
            listing.releases.push(offer);
        }
        listing
    }

    /// Where nodes go that run the last release; 0: nowhere.
    fn back(offers: &[&str]) -> u64 {
        let listing = listing(offers);
        listing.way_back(listing.releases.last().unwrap()).map_or(0, |to| to.version.major)
    }

    #[test]
    fn the_way_back_is_that_of_the_recalled_release() {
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
            assert_eq!(back(offers), to, "{offers:?}");
        }
    }

    #[test]
    fn a_mark_of_old_counts_only_where_it_can_mean_one_thing() {
        for (offers, to) in [
            (&["1", "2 marked", "3 recalled"][..], 2),
            (&["1 marked", "2 marked", "3 recalled"], 2),
            // It was set for another recall, or may have been.
            (&["1 marked", "2 recalled", "3 recalled"], 0),
            (&["1 marked", "2 recalled", "3", "4", "5 recalled"], 0),
            (&["1 marked", "2 recalled to 1", "3 recalled"], 0),
            // It came from another channel with its release.
            (&["1 marked", "2", "3 recalled"], 0),
            // The other recall says of itself where it leads.
            (&["1", "2 marked", "3 recalled to stay", "4 recalled"], 2),
        ] {
            assert_eq!(back(offers), to, "{offers:?}");
        }
        let mut listing = listing(&["1 marked", "2 recalled", "3 recalled"]);
        assert_eq!(listing.way_back(&listing.releases[1]), None);
        listing.releases.pop();
        assert_eq!(listing.way_back(&listing.releases[1]), Some(&listing.releases[0]));
    }

    #[test]
    fn old_agents_see_a_mark_while_somebody_needs_it() {
        let marks = |offers: &[&str]| {
            let mut listing = listing(offers);
            listing.mark_for_old_agents(now());
            let marked = listing.releases.iter().filter(|offer| offer.downgrade);
            marked.map(|offer| offer.version.major).collect::<Vec<_>>()
        };
        for (offers, marked) in [
            (&["1", "2 recalled to 1"][..], &[1][..]),
            // A newer one is there for everybody who ran the bad one.
            (&["1 marked", "2 recalled to 1", "3", "4 recalled to stay"], &[]),
            (&["1 marked", "2 recalled to 1", "3 recalled to stay"], &[1]),
            (&["1 marked", "2 recalled", "3 recalled to stay"], &[1]),
            (&["1 marked", "2 recalled", "3", "4 recalled to stay"], &[]),
            (&["1 marked", "2", "3 recalled to stay"], &[]),
            (&["1 marked", "2", "3 recalled to 2"], &[2]),
        ] {
            assert_eq!(marks(offers), marked, "{offers:?}");
        }
        let mut spreading = listing(&["1", "2 recalled to 1", "3"]);
        spreading.releases[2].rollout = Rollout::Share(0.5);
        spreading.mark_for_old_agents(now());
        assert!(spreading.releases[0].downgrade, "not everybody may have 3.0.0 yet");
    }

    #[test]
    fn what_is_written_of_it_is_a_remark_to_agents_that_do_not_know_it() {
        let listing = listing(&["1", "2 recalled to 1", "3 recalled to stay"]);
        let text = serde_json::to_string(&listing).unwrap();
        assert!(text.contains(r#""x-back-to":"1.0.0""#) && text.contains(r#""x-back-to":"stay""#));
        assert_eq!(Listing::parse(text.as_bytes(), "stable").unwrap(), listing);
        // Somebody's own remark of this name opens no way.
        let text = text.replace("\"1.0.0\"}", "[1]}");
        let read = Listing::parse(text.as_bytes(), "stable").unwrap();
        assert_eq!(read.releases[1].back, Some(Back::Stay));
    }
}
