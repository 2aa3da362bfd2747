//! Decides which releases may be removed from a listing without stranding a node or a recall.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use semver::Version;

use super::listing::{ChannelListing, ReleaseOffer};

/// The names of the systems for which each release has a set.
pub type SystemsByRelease = BTreeMap<Version, BTreeSet<String>>;

/// Why a release must stay in its listing.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReasonToKeep {
    #[error(
        "it is one of the two newest releases that all machines of {0} may take, or newer, so a recall may need it"
    )]
    Recent(String),
    #[error("it is a barrier; `rebootctl channel lift-barrier` ends that")]
    Barrier,
    #[error("it is a dead end, which its machines must keep seeing")]
    DeadEnd,
    #[error("it is recalled, and its machines can leave it only while they see that")]
    Recalled,
    #[error("machines that run {0} roll back to it")]
    RollbackTarget(Version),
    #[error("machines need it on their way to {0}")]
    UpgradePath(Version),
}

impl ChannelListing {
    /// Returns why `offer` may not be removed, if there is a reason.
    #[must_use]
    pub fn reason_to_keep(
        &self,
        offer: &ReleaseOffer,
        systems: &SystemsByRelease,
        now: Timestamp,
    ) -> Option<ReasonToKeep> {
        // Returns a system of `old` that has fewer than `count` releases for all nodes among `later`.
        let system_short_of = |old: &ReleaseOffer, count, later: &dyn Fn(&ReleaseOffer) -> bool| {
            systems.get(&old.version)?.iter().find(|system| {
                let has_set = |new: &&ReleaseOffer| {
                    systems.get(&new.version).is_some_and(|sets| sets.contains(*system))
                };
                let usable =
                    self.releases.iter().filter(|new| new.is_for_all_nodes(now) && later(new));
                usable.filter(has_set).count() < count
            })
        };
        let is_higher = |other: &ReleaseOffer| other.version > offer.version;
        if offer.dead_end.is_some() {
            return Some(ReasonToKeep::DeadEnd);
        }
        if offer.recalled.is_some() {
            return system_short_of(offer, 1, &is_higher).map(|_| ReasonToKeep::Recalled);
        }
        if let Some(system) = system_short_of(offer, 2, &is_higher) {
            return Some(ReasonToKeep::Recent(system.clone()));
        }
        if offer.active_barrier().is_some() {
            return Some(ReasonToKeep::Barrier);
        }
        self.releases.iter().find_map(|other| {
            if self.rollback_target(other) == Some(offer)
                && system_short_of(other, 1, &|new| new.version > other.version).is_some()
            {
                return Some(ReasonToKeep::RollbackTarget(other.version.clone()));
            }
            let from = other.from.as_ref().filter(|_| other.recalled.is_none())?;
            let steps = self.releases.iter().filter(|step| {
                step.recalled.is_none()
                    && step.version < other.version
                    && from.matches(&step.version)
            });
            (steps.max_by_key(|step| &step.version) == Some(offer))
                .then(|| ReasonToKeep::UpgradePath(other.version.clone()))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{listing::RecallAction, rollout::Rollout};

    /// Returns the major versions that must stay, of releases that are added in the given order.
    fn kept(specs: &[&str]) -> Vec<u64> {
        let (mut listing, mut systems) = (ChannelListing::new("stable"), SystemsByRelease::new());
        let version = |major: &str| Version::new(major.parse().unwrap(), 0, 0);
        for spec in specs {
            let words: Vec<&str> = spec.split(' ').collect();
            let mut offer = ReleaseOffer::new(version(words[0]), Rollout::ALL_NODES);
            let mut system = "bookworm";
            match words[1..] {
                [] => {}
                ["trixie"] => system = "trixie",
                ["half"] => offer.rollout = Rollout::Share(0.5),
                ["barrier"] => offer.barrier = Some(String::new()),
                ["dead-end"] => offer.dead_end = Some(String::new()),
                ["from", range] => offer.from = Some(range.parse().unwrap()),
                ["recalled", ref back @ ..] => {
                    offer.recalled = Some(String::new());
                    offer.recall_action =
                        back.first().map(|to| RecallAction::RollBackTo(version(to)));
                }
                _ => panic!("{spec}"),
            }
            systems.insert(offer.version.clone(), [system.to_owned()].into());
            listing.add_release(offer).unwrap();
        }
        let stays = |offer: &&ReleaseOffer| {
            listing.reason_to_keep(offer, &systems, Timestamp::UNIX_EPOCH).is_some()
        };
        listing.releases.iter().filter(stays).map(|offer| offer.version.major).collect()
    }

    #[test]
    fn releases_stay_while_a_node_or_a_recall_needs_them() {
        for (specs, expected) in [
            (&["1", "2", "3", "4"][..], &[3, 4][..]),
            (&["1", "2", "3", "4 half"], &[2, 3, 4]),
            (&["1", "2", "3", "4 trixie", "5 trixie"], &[2, 3, 4, 5]),
            (&["1 barrier", "2 dead-end", "3", "4", "5"], &[1, 2, 4, 5]),
            (&["1", "2", "3", "4", "5 recalled 1"], &[1, 3, 4, 5]),
            (&["1", "2 recalled 1", "3", "4"], &[3, 4]),
            (&["1", "2", "3", "4", "5 from <3"], &[2, 3, 4, 5]),
            // A mistyped version and its rollback target stay, because no later one is higher.
            (&["1", "90 recalled 1", "2", "3", "4"], &[1, 3, 4, 90]),
        ] {
            assert_eq!(kept(specs), expected, "{specs:?}");
        }
    }
}
