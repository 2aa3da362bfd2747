//! Chooses the release that a node may install from a channel's listing, and explains why newer
//! releases are held back.

use std::{cmp::Reverse, collections::BTreeSet, fmt};

use jiff::Timestamp;
use semver::{Version, VersionReq};

use super::{
    listing::{ChannelListing, ReleaseOffer},
    pacing::PacerResponse,
    release_state::NodeReleaseState,
    rollout::RolloutPosition,
};

/// The facts about a node that determine which release it may install.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChannelNodeFacts {
    /// The node's id. Hashed with a release's version, it gives the node's position in that
    /// rollout.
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
        })
    }
}

/// The release chosen for a node, and the reasons why others are held back.
#[derive(Clone, Debug, PartialEq)]
pub struct ReleaseChoice<'a> {
    /// The release to update to, or `None` if the node stays on its current release.
    pub target: Option<&'a ReleaseOffer>,
    /// Whether the target is an older release that the channel names as the rollback for a recalled
    /// one.
    pub is_rollback: bool,
    /// Newer releases that are held back, newest first, and a note if the installed release is
    /// recalled or a dead end.
    pub held: Vec<HeldRelease>,
}

/// A release that a node may not install, with the reason.
#[derive(Clone, Debug, PartialEq)]
pub struct HeldRelease {
    pub version: Version,
    pub reason: ReleaseHoldReason,
}

/// Why a node may not install a release.
#[derive(Clone, Debug, PartialEq)]
pub enum ReleaseHoldReason {
    /// The running release is a dead end: no update is allowed from it.
    DeadEnd(String),
    /// The release was withdrawn from the channel, for the given reason.
    Recalled(String),
    /// The release failed on this node earlier.
    Denied,
    /// The node's `channel.within` setting excludes the release.
    OutsideVersionRange(VersionReq),
    /// The pacing server does not currently allow the release on this node.
    HeldByPacer(PacerResponse),
    /// The node must first run an earlier barrier release.
    Barrier {
        /// The version of the barrier release.
        version: Version,
        /// Why every node must run the barrier release.
        reason: String,
    },
    /// The release is only available as an update from the given versions, and the node runs none
    /// of them.
    UnsupportedUpgradePath(VersionReq),
    /// The release needs at least the given lockkeeper version.
    AgentTooOld(Version),
    /// The release's offer expired at the given time.
    Expired(Timestamp),
    /// The rollout has not reached this node yet.
    Rollout {
        /// The fraction of nodes that the release is currently offered to.
        share: f64,
        /// This node's position in the rollout, between 0 and 1.
        position: f64,
        /// When the rollout reaches this node, or `None` if it does not advance automatically.
        at: Option<Timestamp>,
    },
}

impl fmt::Display for HeldRelease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let version = &self.version;
        match &self.reason {
            ReleaseHoldReason::DeadEnd(why) => {
                write!(f, "{version}, which runs here, is a dead end: {why}")
            }
            ReleaseHoldReason::Recalled(why) => write!(f, "{version} was recalled: {why}"),
            ReleaseHoldReason::Denied => write!(
                f,
                "{version} failed on this node (run `rebootctl allow {version}` to try it again)"
            ),
            ReleaseHoldReason::OutsideVersionRange(req) => {
                write!(f, "{version} is not within {req}")
            }
            ReleaseHoldReason::HeldByPacer(paced) => write!(f, "{version} is {paced}"),
            ReleaseHoldReason::Barrier { version: barrier, reason } => {
                write!(f, "{version} is held by barrier {barrier}: {reason}")
            }
            ReleaseHoldReason::UnsupportedUpgradePath(req) => {
                write!(f, "{version} can only be installed as an update from {req}")
            }
            ReleaseHoldReason::AgentTooOld(required) => {
                write!(f, "{version} needs lockkeeper {required}")
            }
            ReleaseHoldReason::Expired(at) => write!(f, "{version} expired at {at}"),
            ReleaseHoldReason::Rollout { share, position, at } => {
                let (share, position) = (format_percent(*share), format_percent(*position));
                write!(f, "{version} is offered to {share}, this node is at {position}")?;
                match at {
                    Some(at) => write!(f, ", about {at}"),
                    None => f.write_str(", and the rollout does not advance automatically"),
                }
            }
        }
    }
}

/// Formats a fraction as `40 %`, with one decimal place if the percentage is not a whole number.
fn format_percent(fraction: f64) -> String {
    let percent = fraction * 100.0;
    if (percent - percent.round()).abs() < 0.05 {
        format!("{percent:.0} %")
    } else {
        format!("{percent:.1} %")
    }
}

/// Chooses the highest release that the node may install. The target is newer than the running
/// release, unless that release was recalled and the channel names an older one to roll back to.
#[must_use]
pub fn choose_release<'a>(
    listing: &'a ChannelListing,
    node: &ChannelNodeFacts,
    now: Timestamp,
) -> ReleaseChoice<'a> {
    let mut held = Vec::new();
    let running = node.current.as_ref();
    let current = running.and_then(|version| listing.find_offer(version));
    if let Some(offer) = current
        && let Some(why) = &offer.dead_end
    {
        let held = vec![HeldRelease {
            version: offer.version.clone(),
            reason: ReleaseHoldReason::DeadEnd(why.clone()),
        }];
        return ReleaseChoice { target: None, is_rollback: false, held };
    }
    // A node with packages of two releases counts as recalled if either release was recalled.
    let mut installed: Vec<&ReleaseOffer> = [node.partial.as_ref(), running]
        .into_iter()
        .flatten()
        .filter_map(|version| listing.find_offer(version))
        .filter(|offer| offer.recalled.is_some())
        .collect();
    installed.sort_by_key(|offer| &offer.version);
    let rollback_target = installed.iter().rev().find_map(|offer| listing.rollback_target(offer));
    let withdrawn = installed.pop();
    let is_forward = |offer: &ReleaseOffer| {
        running.is_none_or(|runs| offer.version > *runs)
            && node.partial.as_ref().is_none_or(|partial| offer.version >= *partial)
    };
    let is_candidate = |offer: &&ReleaseOffer| is_forward(offer) || rollback_target == Some(*offer);
    let mut candidates: Vec<&ReleaseOffer> = listing.releases.iter().filter(is_candidate).collect();
    candidates.sort_by_key(|offer| Reverse(&offer.version));
    // Find the lowest barrier release that the node has not passed yet.
    let ahead = |offer: &&&ReleaseOffer| offer.active_barrier().is_some() && is_forward(offer);
    let barrier = candidates.iter().rfind(ahead).copied();
    let mut target = None;
    for offer in candidates {
        let blocker = release_hold_reason(offer, barrier, node, now);
        // A pacing server cannot hold back a rollback that the channel orders.
        let blocker =
            blocker.or_else(|| pacer_hold_reason(offer, node).filter(|_| is_forward(offer)));
        match blocker {
            None => {
                target = Some(offer);
                break;
            }
            Some(reason) => held.push(HeldRelease { version: offer.version.clone(), reason }),
        }
    }
    if let Some(offer) = withdrawn
        && let Some(why) = &offer.recalled
        && held.iter().all(|held| held.version != offer.version)
    {
        held.push(HeldRelease {
            version: offer.version.clone(),
            reason: ReleaseHoldReason::Recalled(why.clone()),
        });
    }
    let is_rollback = target.is_some_and(|offer| !is_forward(offer));
    ReleaseChoice { target, is_rollback, held }
}

/// Returns why the node may not install `offer`. Reasons that waiting cannot clear are checked
/// first.
fn release_hold_reason(
    offer: &ReleaseOffer,
    barrier: Option<&ReleaseOffer>,
    node: &ChannelNodeFacts,
    now: Timestamp,
) -> Option<ReleaseHoldReason> {
    if let Some(why) = &offer.recalled {
        return Some(ReleaseHoldReason::Recalled(why.clone()));
    }
    if node.denied.contains(&offer.version) {
        return Some(ReleaseHoldReason::Denied);
    }
    if let Some(within) = node.within.as_ref().filter(|within| !within.matches(&offer.version)) {
        return Some(ReleaseHoldReason::OutsideVersionRange(within.clone()));
    }
    if let Some(barrier) = barrier.filter(|barrier| barrier.version < offer.version) {
        let reason = barrier.active_barrier().unwrap_or_default().to_owned();
        return Some(ReleaseHoldReason::Barrier { version: barrier.version.clone(), reason });
    }
    let fits = |from: &VersionReq| node.current.as_ref().is_some_and(|runs| from.matches(runs));
    if let Some(from) = offer.from.as_ref().filter(|from| !fits(from)) {
        return Some(ReleaseHoldReason::UnsupportedUpgradePath(from.clone()));
    }
    if let Some(required) = offer.min_agent.as_ref().filter(|need| node.agent_version < **need) {
        return Some(ReleaseHoldReason::AgentTooOld(required.clone()));
    }
    if let Some(at) = offer.expires.filter(|at| *at <= now) {
        return Some(ReleaseHoldReason::Expired(at));
    }
    let (share, position) =
        (offer.rollout.node_share_at(now), RolloutPosition::new(&node.id, &offer.version));
    (!position.is_within_share(share)).then(|| ReleaseHoldReason::Rollout {
        share,
        position: position.fraction(),
        at: offer.rollout.time_reaching(position),
    })
}

/// Returns a hold reason if the pacing server does not allow `offer`. Checked after the channel's
/// own conditions.
fn pacer_hold_reason(offer: &ReleaseOffer, node: &ChannelNodeFacts) -> Option<ReleaseHoldReason> {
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
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::channel::{listing::RecallAction, rollout::Rollout};

    fn parse_version(text: &str) -> Version {
        Version::parse(text).unwrap()
    }

    fn sample_channel_listing(versions: &[&str]) -> ChannelListing {
        let mut listing = ChannelListing::new("stable");
        let offers =
            versions.iter().map(|v| ReleaseOffer::new(parse_version(v), Rollout::ALL_NODES));
        listing.releases.extend(offers);
        listing
    }

    fn sample_channel_node(current: Option<&str>) -> ChannelNodeFacts {
        ChannelNodeFacts {
            id: "0123".to_owned(),
            current: current.map(parse_version),
            partial: None,
            agent_version: parse_version("1.2.0"),
            within: None,
            denied: BTreeSet::new(),
            pacing: None,
        }
    }

    fn fixed_now() -> Timestamp {
        Timestamp::from_second(1_800_000_000).unwrap()
    }

    /// Returns the chosen version and the messages about held releases.
    fn chosen_and_held_releases(
        listing: &ChannelListing,
        node: &ChannelNodeFacts,
    ) -> (Option<String>, Vec<String>) {
        let choice = choose_release(listing, node, fixed_now());
        let target = choice.target.map(|offer| offer.version.to_string());
        (target, choice.held.iter().map(ToString::to_string).collect())
    }

    fn expected_chosen_version(version: &str) -> Option<String> {
        Version::parse(version).ok().map(|version| version.to_string())
    }

    #[test]
    fn highest_release_is_chosen_and_never_an_older_one() {
        let listing = sample_channel_listing(&["2026.10.0", "2026.8.0", "2026.9.0"]);
        assert_eq!(
            chosen_and_held_releases(&listing, &sample_channel_node(None)),
            (expected_chosen_version("2026.10.0"), vec![])
        );
        assert_eq!(
            chosen_and_held_releases(&listing, &sample_channel_node(Some("2026.9.0"))),
            (expected_chosen_version("2026.10.0"), vec![])
        );
        assert_eq!(
            chosen_and_held_releases(&listing, &sample_channel_node(Some("2026.10.0"))),
            (None, vec![])
        );
        assert_eq!(
            chosen_and_held_releases(&listing, &sample_channel_node(Some("2026.11.0"))),
            (None, vec![])
        );
    }

    #[test]
    fn every_barrier_is_installed_before_later_releases() {
        let mut listing = sample_channel_listing(&["1.0.0", "1.1.0", "1.2.0", "1.3.0", "1.4.0"]);
        for barrier in ["1.1.0", "1.3.0"] {
            listing.find_offer_mut(&parse_version(barrier)).unwrap().barrier =
                Some("new format".to_owned());
        }
        let mut walk = vec![];
        let mut running = sample_channel_node(None);
        while let Some(offer) = choose_release(&listing, &running, fixed_now()).target {
            walk.push(offer.version.to_string());
            running.current = Some(offer.version.clone());
        }
        assert_eq!(walk, ["1.1.0", "1.3.0", "1.4.0"]);
        let (_, held) = chosen_and_held_releases(&listing, &sample_channel_node(Some("1.2.0")));
        assert_eq!(held, ["1.4.0 is held by barrier 1.3.0: new format"]);
        // A recalled barrier release no longer holds back later releases.
        listing.find_offer_mut(&parse_version("1.1.0")).unwrap().recalled =
            Some("broken".to_owned());
        assert_eq!(
            chosen_and_held_releases(&listing, &sample_channel_node(None)).0,
            expected_chosen_version("1.3.0")
        );
        assert_eq!(
            chosen_and_held_releases(&listing, &sample_channel_node(Some("1.0.0"))).0,
            expected_chosen_version("1.3.0")
        );
        listing.find_offer_mut(&parse_version("1.3.0")).unwrap().recalled =
            Some("broken".to_owned());
        assert_eq!(
            chosen_and_held_releases(&listing, &sample_channel_node(Some("1.0.0"))).0,
            expected_chosen_version("1.4.0")
        );
    }

    #[test]
    fn each_hold_reason_has_a_message() {
        type Change = fn(&mut ReleaseOffer, &mut ChannelNodeFacts);
        let cases: [(Change, &str); 9] = [
            (|o, _| o.recalled = Some("boots no more".into()), "2.0.0 was recalled: boots no more"),
            (
                |o, n| n.denied = [o.version.clone()].into(),
                "2.0.0 failed on this node (run `rebootctl allow 2.0.0` to try it again)",
            ),
            (|_, n| n.within = Some("<2".parse().unwrap()), "2.0.0 is not within <2"),
            (
                |_, n| {
                    n.pacing = Some(PacerResponse {
                        server: "a server".into(),
                        ..PacerResponse::default()
                    });
                },
                "2.0.0 is not currently allowed for this node by a server",
            ),
            (
                |o, _| o.from = Some(">=1.5".parse().unwrap()),
                "2.0.0 can only be installed as an update from >=1.5",
            ),
            (|o, _| o.min_agent = Some(parse_version("1.3.0")), "2.0.0 needs lockkeeper 1.3.0"),
            (|o, _| o.expires = Some(fixed_now()), "2.0.0 expired at 2027-01-15T08:00:00Z"),
            (
                |o, _| o.rollout = Rollout::Share(0.0),
                "2.0.0 is offered to 0 %, this node is at 51.4 %, and the rollout does not advance automatically",
            ),
            (
                |o, _| {
                    let start = fixed_now() - Duration::from_secs(36_000);
                    o.rollout = Rollout::Ramp { start, seconds: 86_400, from: 0.0 };
                },
                "2.0.0 is offered to 41.7 %, this node is at 51.4 %, about 2027-01-15T10:20:07Z",
            ),
        ];
        for (change, sentence) in cases {
            let (mut listing, mut node) =
                (sample_channel_listing(&["2.0.0"]), sample_channel_node(Some("1.0.0")));
            change(&mut listing.releases[0], &mut node);
            assert_eq!(
                chosen_and_held_releases(&listing, &node),
                (None, vec![sentence.to_owned()])
            );
        }
    }

    #[test]
    fn allowed_release_is_the_target_or_else_the_running_release() {
        let mut listing = sample_channel_listing(&["1.0.0", "2.0.0"]);
        let wanted = |listing: &ChannelListing, current: Option<&str>| {
            let node = sample_channel_node(current);
            let offer = choose_release(listing, &node, fixed_now())
                .allowed_release(listing, &node)
                .cloned();
            offer.map(|offer| offer.version.to_string())
        };
        assert_eq!(wanted(&listing, None), expected_chosen_version("2.0.0"));
        listing.releases[1].rollout = Rollout::Share(0.0);
        assert_eq!(wanted(&listing, Some("1.0.0")), expected_chosen_version("1.0.0"));
        assert_eq!(wanted(&listing, Some("0.9.0")), expected_chosen_version("1.0.0"));
        listing.releases[0].recalled = Some("broken".to_owned());
        assert_eq!(wanted(&listing, Some("1.0.0")), None);
        assert_eq!(
            wanted(&listing, Some("1.5.0")),
            None,
            "the channel no longer lists the running release"
        );
        assert_eq!(wanted(&listing, None), None);
    }

    #[test]
    fn partly_installed_release_blocks_older_releases() {
        let mut listing = sample_channel_listing(&["1.0.0", "2.0.0", "3.0.0"]);
        let part = ChannelNodeFacts {
            partial: Some(parse_version("3.0.0")),
            ..sample_channel_node(Some("1.0.0"))
        };
        assert_eq!(
            chosen_and_held_releases(&listing, &part).0,
            expected_chosen_version("3.0.0"),
            "the partly installed release is completed"
        );
        let denied = ChannelNodeFacts { denied: [parse_version("3.0.0")].into(), ..part.clone() };
        assert_eq!(chosen_and_held_releases(&listing, &denied).0, None);
        listing.find_offer_mut(&parse_version("3.0.0")).unwrap().rollout = Rollout::Share(0.0);
        assert_eq!(chosen_and_held_releases(&listing, &part).0, None);
        listing.find_offer_mut(&parse_version("3.0.0")).unwrap().recalled =
            Some("broken".to_owned());
        assert_eq!(
            chosen_and_held_releases(&listing, &part).0,
            None,
            "the recall names no rollback target"
        );
    }

    #[test]
    fn next_change_is_when_the_rollout_reaches_the_node() {
        let mut listing = sample_channel_listing(&["2.0.0"]);
        let start = fixed_now() - Duration::from_secs(36_000);
        listing.releases[0].rollout = Rollout::Ramp { start, seconds: 86_400, from: 0.0 };
        let node = sample_channel_node(Some("1.0.0"));
        let turn =
            choose_release(&listing, &node, fixed_now()).next_rollout_arrival(fixed_now()).unwrap();
        assert!(choose_release(&listing, &node, turn).target.is_some());
        assert!(choose_release(&listing, &node, turn - Duration::from_secs(5)).target.is_none());
    }

    #[test]
    fn node_on_a_dead_end_release_gets_no_update() {
        let mut listing = sample_channel_listing(&["1.0.0", "2.0.0"]);
        listing.find_offer_mut(&parse_version("1.0.0")).unwrap().dead_end =
            Some("install again".to_owned());
        let sentence = "1.0.0, which runs here, is a dead end: install again";
        assert_eq!(
            chosen_and_held_releases(&listing, &sample_channel_node(Some("1.0.0"))),
            (None, vec![sentence.to_owned()])
        );
        assert_eq!(
            chosen_and_held_releases(&listing, &sample_channel_node(None)).0,
            expected_chosen_version("2.0.0")
        );
    }

    #[test]
    fn rollback_needs_a_recall_and_follows_its_target() {
        let mut listing = sample_channel_listing(&["1.0.0", "1.1.0", "2.0.0"]);
        let set_rollback_target = |listing: &mut ChannelListing, back: &str| {
            listing.find_offer_mut(&parse_version("2.0.0")).unwrap().recall_action =
                Some(RecallAction::RollBackTo(parse_version(back)));
        };
        set_rollback_target(&mut listing, "1.0.0");
        let running = sample_channel_node(Some("2.0.0"));
        assert_eq!(chosen_and_held_releases(&listing, &running), (None, vec![]));
        listing.find_offer_mut(&parse_version("2.0.0")).unwrap().recalled =
            Some("eats disks".to_owned());
        let message = "2.0.0 was recalled: eats disks".to_owned();
        assert_eq!(
            chosen_and_held_releases(&listing, &running),
            (expected_chosen_version("1.0.0"), vec![message.clone()])
        );
        listing.find_offer_mut(&parse_version("2.0.0")).unwrap().recall_action =
            Some(RecallAction::Stay);
        assert_eq!(chosen_and_held_releases(&listing, &running), (None, vec![message.clone()]));
        // A partly installed recalled release is rolled back too.
        let part = ChannelNodeFacts {
            partial: Some(parse_version("2.0.0")),
            ..sample_channel_node(Some("1.1.0"))
        };
        assert_eq!(chosen_and_held_releases(&listing, &part), (None, vec![message.clone()]));
        set_rollback_target(&mut listing, "1.1.0");
        assert_eq!(
            chosen_and_held_releases(&listing, &part),
            (expected_chosen_version("1.1.0"), vec![message.clone()])
        );
        assert!(choose_release(&listing, &part, fixed_now()).is_rollback);
        // The rollback continues while the older release is only partly installed.
        let between = ChannelNodeFacts {
            partial: Some(parse_version("1.1.0")),
            ..sample_channel_node(Some("2.0.0"))
        };
        assert_eq!(
            chosen_and_held_releases(&listing, &between),
            (expected_chosen_version("1.1.0"), vec![message.clone()])
        );
        // A pacing server cannot hold back the rollback.
        let nothing = PacerResponse { server: "a server".into(), ..PacerResponse::default() };
        let paced = ChannelNodeFacts { pacing: Some(nothing), ..part.clone() };
        assert_eq!(
            chosen_and_held_releases(&listing, &paced),
            (expected_chosen_version("1.1.0"), vec![message.clone()])
        );
        // A newer release with a fix takes precedence over the rollback.
        listing.releases.push(ReleaseOffer::new(parse_version("2.0.1"), Rollout::ALL_NODES));
        assert_eq!(
            chosen_and_held_releases(&listing, &running),
            (expected_chosen_version("2.0.1"), vec![message])
        );
    }
}
