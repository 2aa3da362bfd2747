//! Chooses the release that a node may install from a channel's listing, and explains why newer
//! releases are held back.

use std::{cmp::Reverse, collections::BTreeSet};

use jiff::Timestamp;
use semver::{Version, VersionReq};

use super::{
    held::{HeldRelease, ReleaseHoldReason},
    listing::{ChannelListing, ReleaseOffer},
    pacing::PacerResponse,
    release::NodeSystem,
    release_state::NodeReleaseState,
    rollout::RolloutPosition,
};

/// The facts about a node that determine which release it may install.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChannelNodeFacts {
    /// Hashed with a release's version, this gives the node's position in that rollout.
    pub id: String,
    /// The release that the node runs, or `None` if it has not run one yet.
    pub current: Option<Version>,
    /// A release that is only partly installed on the node.
    pub partial: Option<Version>,
    /// The lockkeeper version on the node.
    pub agent_version: Version,
    /// The releases allowed by the node's `channel.within` setting. `None` allows all.
    pub within: Option<VersionReq>,
    /// Releases that failed on this node.
    pub denied: BTreeSet<Version>,
    /// The releases that the pacing server allows next, if one is configured.
    pub pacing: Option<PacerResponse>,
    /// The node's distribution and architecture, if known.
    pub system: Option<NodeSystem>,
    /// Releases that were found to have no set for `system`.
    pub without_set: BTreeSet<Version>,
}

impl ChannelNodeFacts {
    /// Describes the local node from its stored release state and this build's version.
    ///
    /// # Errors
    /// Fails if this build's version is not a valid semantic version.
    pub fn from_release_state(
        state: &NodeReleaseState,
        id: String,
        within: Option<VersionReq>,
        pacing: Option<PacerResponse>,
    ) -> Result<Self, semver::Error> {
        Ok(Self {
            id,
            current: state.current.clone(),
            partial: state.partial.clone(),
            agent_version: Version::parse(env!("CARGO_PKG_VERSION"))?,
            within,
            denied: state.denied.clone(),
            pacing,
            system: None,
            without_set: BTreeSet::new(),
        })
    }
}

/// How the chosen release relates to the installed one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReleaseDirection {
    /// It has a higher version. Installed packages that are newer than its own stay.
    Forward,
    /// It has a lower version, but was published after the installed one, which was recalled. It
    /// applies only if it downgrades nothing.
    Replacement,
    /// The recall of the installed release names it. What that release has changed is undone.
    Rollback,
    /// It is later than the installed release, whose recall names a rollback. What that release has changed
    /// is undone here too, unless this one has the same or newer versions.
    InsteadOfRollback,
}

/// The release chosen for a node, and the reasons why others are held back.
#[derive(Clone, Debug, PartialEq)]
pub struct ReleaseChoice<'a> {
    /// The release to update to, or `None` if the node stays on its current release.
    pub target: Option<&'a ReleaseOffer>,
    pub direction: ReleaseDirection,
    /// The release that is installed on the node, wholly or in part, if it was recalled.
    pub recalled: Option<&'a ReleaseOffer>,
    /// The release that its recall leads back to.
    pub rollback_target: Option<&'a ReleaseOffer>,
    /// Newer releases that are held back, newest first, and a note if the installed release is
    /// recalled or a dead end.
    pub held: Vec<HeldRelease>,
}

/// Chooses the highest release that the node may install. The target has a higher version than the
/// running release, unless that release was recalled.
#[must_use]
pub fn choose_release<'a>(
    listing: &'a ChannelListing,
    node: &ChannelNodeFacts,
    now: Timestamp,
) -> ReleaseChoice<'a> {
    // A node with packages of two releases counts as recalled if either release was recalled.
    let installed = || node.current.iter().chain(&node.partial);
    let mut recalled: Vec<&ReleaseOffer> = installed()
        .filter_map(|version| listing.find_offer(version))
        .filter(|offer| offer.recalled.is_some())
        .collect();
    recalled.sort_by_key(|offer| Reverse(&offer.version));
    let rollback_target = recalled.iter().find_map(|offer| listing.rollback_target(offer));
    let direction = |offer: &ReleaseOffer| {
        let mut higher = installed().filter(|version| **version > offer.version).peekable();
        let is_replaced = |version: &Version| {
            recalled.iter().any(|bad| bad.version == *version && offer.supersedes(bad))
        };
        let is_running = node.current.as_ref() == Some(&offer.version);
        if !is_running && higher.peek().is_none() {
            Some(ReleaseDirection::Forward)
        } else if rollback_target == Some(offer) {
            Some(ReleaseDirection::Rollback)
        } else {
            (!is_running && higher.all(is_replaced)).then_some(ReleaseDirection::Replacement)
        }
    };
    let mut candidates: Vec<_> =
        listing.releases.iter().filter_map(|offer| Some((offer, direction(offer)?))).collect();
    candidates.sort_by_key(|(offer, _)| Reverse(&offer.version));
    let mut held = Vec::new();
    if let Some(running) = node.current.as_ref().and_then(|version| listing.find_offer(version))
        && let Some(why) = &running.dead_end
    {
        let reason = ReleaseHoldReason::DeadEnd(why.clone());
        held.push(HeldRelease { version: running.version.clone(), reason });
        candidates.retain(|(_, direction)| *direction == ReleaseDirection::Rollback);
    }
    // The lowest barrier that the node has not passed yet.
    let barrier = candidates.iter().rev().find_map(|(offer, direction)| {
        let applies = *direction != ReleaseDirection::Rollback
            && offer.active_barrier().is_some()
            && !node.without_set.contains(&offer.version);
        applies.then_some(*offer)
    });
    let mut chosen = None;
    for (offer, direction) in candidates {
        // Nothing that only paces an update holds back a rollback that the channel orders.
        let is_paced = direction != ReleaseDirection::Rollback;
        let paced = || is_paced.then(|| update_hold_reason(offer, barrier, node, now)).flatten();
        let Some(reason) = exclusion_reason(offer, node).or_else(paced) else {
            chosen = Some((offer, direction));
            break;
        };
        held.push(HeldRelease { version: offer.version.clone(), reason });
    }
    let recalled = recalled.first().copied();
    if let Some(offer) = recalled
        && let Some(why) = &offer.recalled
        && held.iter().all(|held| held.version != offer.version)
    {
        let reason = ReleaseHoldReason::Recalled(why.clone());
        held.push(HeldRelease { version: offer.version.clone(), reason });
    }
    let (target, direction) = chosen.unzip();
    let direction = match direction {
        None => ReleaseDirection::Forward,
        Some(direction) if rollback_target.is_none() || target == rollback_target => direction,
        Some(_) => ReleaseDirection::InsteadOfRollback,
    };
    ReleaseChoice { target, direction, recalled, rollback_target, held }
}

/// Returns why the node may not install `offer`, neither as an update nor as a rollback.
fn exclusion_reason(offer: &ReleaseOffer, node: &ChannelNodeFacts) -> Option<ReleaseHoldReason> {
    if let Some(why) = &offer.recalled {
        return Some(ReleaseHoldReason::Recalled(why.clone()));
    }
    if let Some(system) = &node.system
        && node.without_set.contains(&offer.version)
    {
        return Some(ReleaseHoldReason::NoSet(system.to_string()));
    }
    if node.denied.contains(&offer.version) {
        return Some(ReleaseHoldReason::Denied);
    }
    if let Some(within) = node.within.as_ref().filter(|within| !within.matches(&offer.version)) {
        return Some(ReleaseHoldReason::OutsideVersionRange(within.clone()));
    }
    let required = offer.min_agent.as_ref().filter(|need| node.agent_version < **need)?;
    Some(ReleaseHoldReason::AgentTooOld(required.clone()))
}

/// Returns why the node may not update to `offer`. Reasons that waiting cannot clear are checked
/// first.
fn update_hold_reason(
    offer: &ReleaseOffer,
    barrier: Option<&ReleaseOffer>,
    node: &ChannelNodeFacts,
    now: Timestamp,
) -> Option<ReleaseHoldReason> {
    if let Some(barrier) = barrier.filter(|barrier| barrier.version < offer.version) {
        let reason = barrier.active_barrier().unwrap_or_default().to_owned();
        return Some(ReleaseHoldReason::Barrier { version: barrier.version.clone(), reason });
    }
    let fits = |from: &VersionReq| node.current.as_ref().is_some_and(|runs| from.matches(runs));
    if let Some(from) = offer.from.as_ref().filter(|from| !fits(from)) {
        return Some(ReleaseHoldReason::UnsupportedUpgradePath(from.clone()));
    }
    if let Some(at) = offer.expires.filter(|at| *at <= now) {
        return Some(ReleaseHoldReason::Expired(at));
    }
    let (share, position) =
        (offer.rollout.node_share_at(now), RolloutPosition::new(&node.id, &offer.version));
    if !position.is_within_share(share) {
        let at = offer.rollout.time_reaching(position);
        return Some(ReleaseHoldReason::Rollout { share, position: position.fraction(), at });
    }
    let paced = node.pacing.as_ref().filter(|paced| !paced.versions.contains(&offer.version))?;
    Some(ReleaseHoldReason::HeldByPacer(paced.clone()))
}

impl ReleaseChoice<'_> {
    /// Returns the release whose packages the node may install now: the update target, or else the
    /// running release if the channel still lists it and has not recalled it.
    #[must_use]
    pub fn allowed_release<'l>(
        &self,
        listing: &'l ChannelListing,
        node: &ChannelNodeFacts,
    ) -> Option<&'l ReleaseOffer> {
        let version = self.target.map(|offer| &offer.version).or(node.current.as_ref())?;
        listing.find_offer(version).filter(|offer| offer.recalled.is_none())
    }

    /// Returns why the node gets no newer release for the foreseeable future, if that is so.
    #[must_use]
    pub fn lasting_hold(&self) -> Option<&HeldRelease> {
        let is_relevant = |held: &&HeldRelease| {
            !matches!(
                held.reason,
                ReleaseHoldReason::Recalled(_) | ReleaseHoldReason::Barrier { .. }
            )
        };
        let mut held = self.held.iter().filter(is_relevant).peekable();
        let newest = *held.peek()?;
        (self.target.is_none() && held.all(|held| held.reason.is_lasting())).then_some(newest)
    }

    /// Returns the next time at which a rollout reaches this node, which may change the choice.
    #[must_use]
    pub fn next_rollout_arrival(&self, now: Timestamp) -> Option<Timestamp> {
        let turns = self.held.iter().filter_map(|held| match held.reason {
            ReleaseHoldReason::Rollout { at, .. } => at.filter(|at| *at > now),
            _ => None,
        });
        turns.min()
    }
}

#[cfg(test)]
mod tests;
