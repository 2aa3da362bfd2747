//! Chooses the release that a node may install from a channel's listing, and explains why newer
//! releases are held back.

use std::{cmp::Reverse, collections::BTreeSet, fmt};

use jiff::Timestamp;
use semver::{Version, VersionReq};

use super::{
    followed::Memory,
    listing::{Listing, Offer},
    paced::Paced,
    rollout::Position,
};

/// The facts about a node that determine which release it may install.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// The node's id. Hashed with a release's version, it gives the node's position in that
    /// rollout.
    pub id: String,
    /// The release that the node runs, or `None` if it has not run one yet.
    pub current: Option<Version>,
    /// A release that is only partly installed on the node.
    pub partial: Option<Version>,
    /// The lockkeeper version on the node.
    pub agent: Version,
    /// The releases allowed by the node's `channel.within` setting. `None` allows all.
    pub within: Option<VersionReq>,
    /// Releases that failed on this node.
    pub denied: BTreeSet<Version>,
    /// The releases that the pacing server allows next, if one is configured.
    pub paced: Option<Paced>,
}

impl Node {
    /// Describes the local node from its stored release state and this build's version.
    ///
    /// # Errors
    /// Fails if this build's version is not a valid semantic version.
    pub fn of(
        memory: &Memory,
        id: String,
        within: Option<VersionReq>,
        paced: Option<Paced>,
    ) -> Result<Self, semver::Error> {
        Ok(Self {
            id,
            current: memory.current.clone(),
            partial: memory.partial.clone(),
            agent: Version::parse(env!("CARGO_PKG_VERSION"))?,
            within,
            denied: memory.denied.clone(),
            paced,
        })
    }
}

/// The release chosen for a node, and the reasons why others are held back.
#[derive(Clone, Debug, PartialEq)]
pub struct Choice<'a> {
    /// The release to update to, or `None` if the node stays on its current release.
    pub target: Option<&'a Offer>,
    /// Whether the target is an older release that the channel names as the rollback for a recalled
    /// one.
    pub back: bool,
    /// Newer releases that are held back, newest first, and a note if the installed release is
    /// recalled or a dead end.
    pub held: Vec<Held>,
}

/// A release that a node may not install, with the reason.
#[derive(Clone, Debug, PartialEq)]
pub struct Held {
    pub version: Version,
    pub why: Why,
}

/// Why a node may not install a release.
#[derive(Clone, Debug, PartialEq)]
pub enum Why {
    /// The running release is a dead end: no update is allowed from it.
    DeadEnd(String),
    /// The release was withdrawn from the channel, for the given reason.
    Recalled(String),
    /// The release failed on this node earlier.
    Denied,
    /// The node's `channel.within` setting excludes the release.
    NotWithin(VersionReq),
    /// The pacing server does not currently allow the release on this node.
    NotPaced(Paced),
    /// The node must first run an earlier barrier release.
    Barrier {
        /// The version of the barrier release.
        version: Version,
        /// Why every node must run the barrier release.
        reason: String,
    },
    /// The release is only available as an update from the given versions, and the node runs none
    /// of them.
    NotFrom(VersionReq),
    /// The release needs at least the given lockkeeper version.
    Agent(Version),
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

impl fmt::Display for Held {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let version = &self.version;
        match &self.why {
            Why::DeadEnd(why) => write!(f, "{version}, which runs here, is a dead end: {why}"),
            Why::Recalled(why) => write!(f, "{version} was recalled: {why}"),
            Why::Denied => write!(
                f,
                "{version} failed on this node (run `rebootctl allow {version}` to try it again)"
            ),
            Why::NotWithin(req) => write!(f, "{version} is not within {req}"),
            Why::NotPaced(paced) => write!(f, "{version} is {paced}"),
            Why::Barrier { version: barrier, reason } => {
                write!(f, "{version} is held by barrier {barrier}: {reason}")
            }
            Why::NotFrom(req) => write!(f, "{version} can only be installed as an update from {req}"),
            Why::Agent(need) => write!(f, "{version} needs lockkeeper {need}"),
            Why::Expired(at) => write!(f, "{version} expired at {at}"),
            Why::Rollout { share, position, at } => {
                let (share, position) = (percent(*share), percent(*position));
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
fn percent(fraction: f64) -> String {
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
pub fn choose<'a>(listing: &'a Listing, node: &Node, now: Timestamp) -> Choice<'a> {
    let mut held = Vec::new();
    let runs = node.current.as_ref();
    let current = runs.and_then(|version| listing.offer(version));
    if let Some(offer) = current
        && let Some(why) = &offer.dead_end
    {
        let held = vec![Held { version: offer.version.clone(), why: Why::DeadEnd(why.clone()) }];
        return Choice { target: None, back: false, held };
    }
    // A node with packages of two releases counts as recalled if either release was recalled.
    let mut installed: Vec<&Offer> = [node.partial.as_ref(), runs]
        .into_iter()
        .flatten()
        .filter_map(|version| listing.offer(version))
        .filter(|offer| offer.recalled.is_some())
        .collect();
    installed.sort_by_key(|offer| &offer.version);
    let to = installed.iter().rev().find_map(|offer| listing.way_back(offer));
    let withdrawn = installed.pop();
    let forward = |offer: &Offer| {
        runs.is_none_or(|runs| offer.version > *runs)
            && node.partial.as_ref().is_none_or(|partial| offer.version >= *partial)
    };
    let leads_on = |offer: &&Offer| forward(offer) || to == Some(*offer);
    let mut candidates: Vec<&Offer> = listing.releases.iter().filter(leads_on).collect();
    candidates.sort_by_key(|offer| Reverse(&offer.version));
    // Find the lowest barrier release that the node has not passed yet.
    let ahead = |offer: &&&Offer| offer.holds().is_some() && forward(offer);
    let barrier = candidates.iter().rfind(ahead).copied();
    let mut target = None;
    for offer in candidates {
        let found = objection(offer, barrier, node, now);
        // A pacing server cannot hold back a rollback that the channel orders.
        let found = found.or_else(|| not_paced(offer, node).filter(|_| forward(offer)));
        match found {
            None => {
                target = Some(offer);
                break;
            }
            Some(why) => held.push(Held { version: offer.version.clone(), why }),
        }
    }
    if let Some(offer) = withdrawn
        && let Some(why) = &offer.recalled
        && held.iter().all(|held| held.version != offer.version)
    {
        held.push(Held { version: offer.version.clone(), why: Why::Recalled(why.clone()) });
    }
    let back = target.is_some_and(|offer| !forward(offer));
    Choice { target, back, held }
}

/// Returns why the node may not install `offer`. Reasons that waiting cannot clear are checked
/// first.
fn objection(offer: &Offer, barrier: Option<&Offer>, node: &Node, now: Timestamp) -> Option<Why> {
    if let Some(why) = &offer.recalled {
        return Some(Why::Recalled(why.clone()));
    }
    if node.denied.contains(&offer.version) {
        return Some(Why::Denied);
    }
    if let Some(within) = node.within.as_ref().filter(|within| !within.matches(&offer.version)) {
        return Some(Why::NotWithin(within.clone()));
    }
    if let Some(barrier) = barrier.filter(|barrier| barrier.version < offer.version) {
        let reason = barrier.holds().unwrap_or_default().to_owned();
        return Some(Why::Barrier { version: barrier.version.clone(), reason });
    }
    let fits = |from: &VersionReq| node.current.as_ref().is_some_and(|runs| from.matches(runs));
    if let Some(from) = offer.from.as_ref().filter(|from| !fits(from)) {
        return Some(Why::NotFrom(from.clone()));
    }
    if let Some(need) = offer.min_agent.as_ref().filter(|need| node.agent < **need) {
        return Some(Why::Agent(need.clone()));
    }
    if let Some(at) = offer.expires.filter(|at| *at <= now) {
        return Some(Why::Expired(at));
    }
    let (share, position) = (offer.rollout.share(now), Position::of(&node.id, &offer.version));
    (!position.is_within(share)).then(|| Why::Rollout {
        share,
        position: position.fraction(),
        at: offer.rollout.reaches(position),
    })
}

/// Returns a hold reason if the pacing server does not allow `offer`. Checked after the channel's
/// own conditions.
fn not_paced(offer: &Offer, node: &Node) -> Option<Why> {
    let paced = node.paced.as_ref().filter(|paced| !paced.versions.contains(&offer.version))?;
    Some(Why::NotPaced(paced.clone()))
}

impl Choice<'_> {
    /// Returns the release whose packages the node may install now: the update target, or else the
    /// running release if the channel still lists it and has not recalled it.
    #[must_use]
    pub fn wanted<'l>(&self, listing: &'l Listing, node: &Node) -> Option<&'l Offer> {
        let version = self.target.map(|offer| &offer.version).or(node.current.as_ref())?;
        listing.offer(version).filter(|offer| offer.recalled.is_none())
    }

    /// Returns the next time at which a rollout reaches this node, which may change the choice.
    #[must_use]
    pub fn next_change(&self, now: Timestamp) -> Option<Timestamp> {
        let turns = self.held.iter().filter_map(|held| match held.why {
            Why::Rollout { at, .. } => at.filter(|at| *at > now),
            _ => None,
        });
        turns.min()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::channel::{listing::Back, rollout::Rollout};

    fn version(text: &str) -> Version {
        Version::parse(text).unwrap()
    }

    fn listing(versions: &[&str]) -> Listing {
        let mut listing = Listing::new("stable");
        let offers = versions.iter().map(|v| Offer::new(version(v), Rollout::EVERYBODY));
        listing.releases.extend(offers);
        listing
    }

    fn node(current: Option<&str>) -> Node {
        Node {
            id: "0123".to_owned(),
            current: current.map(version),
            partial: None,
            agent: version("1.2.0"),
            within: None,
            denied: BTreeSet::new(),
            paced: None,
        }
    }

    fn now() -> Timestamp {
        Timestamp::from_second(1_800_000_000).unwrap()
    }

    /// Returns the chosen version and the messages about held releases.
    fn decide(listing: &Listing, node: &Node) -> (Option<String>, Vec<String>) {
        let choice = choose(listing, node, now());
        let target = choice.target.map(|offer| offer.version.to_string());
        (target, choice.held.iter().map(ToString::to_string).collect())
    }

    fn taken(version: &str) -> Option<String> {
        Version::parse(version).ok().map(|version| version.to_string())
    }

    #[test]
    fn the_greatest_release_is_taken_and_an_older_one_never() {
        let listing = listing(&["2026.10.0", "2026.8.0", "2026.9.0"]);
        assert_eq!(decide(&listing, &node(None)), (taken("2026.10.0"), vec![]));
        assert_eq!(decide(&listing, &node(Some("2026.9.0"))), (taken("2026.10.0"), vec![]));
        assert_eq!(decide(&listing, &node(Some("2026.10.0"))), (None, vec![]));
        assert_eq!(decide(&listing, &node(Some("2026.11.0"))), (None, vec![]));
    }

    #[test]
    fn every_barrier_is_run_before_what_comes_after_it() {
        let mut listing = listing(&["1.0.0", "1.1.0", "1.2.0", "1.3.0", "1.4.0"]);
        for barrier in ["1.1.0", "1.3.0"] {
            listing.offer_mut(&version(barrier)).unwrap().barrier = Some("new format".to_owned());
        }
        let mut walk = vec![];
        let mut runs = node(None);
        while let Some(offer) = choose(&listing, &runs, now()).target {
            walk.push(offer.version.to_string());
            runs.current = Some(offer.version.clone());
        }
        assert_eq!(walk, ["1.1.0", "1.3.0", "1.4.0"]);
        let (_, held) = decide(&listing, &node(Some("1.2.0")));
        assert_eq!(held, ["1.4.0 is held by barrier 1.3.0: new format"]);
        // A recalled barrier release no longer holds back later releases.
        listing.offer_mut(&version("1.1.0")).unwrap().recalled = Some("broken".to_owned());
        assert_eq!(decide(&listing, &node(None)).0, taken("1.3.0"));
        assert_eq!(decide(&listing, &node(Some("1.0.0"))).0, taken("1.3.0"));
        listing.offer_mut(&version("1.3.0")).unwrap().recalled = Some("broken".to_owned());
        assert_eq!(decide(&listing, &node(Some("1.0.0"))).0, taken("1.4.0"));
    }

    #[test]
    fn each_condition_has_its_sentence() {
        type Change = fn(&mut Offer, &mut Node);
        let cases: [(Change, &str); 9] = [
            (|o, _| o.recalled = Some("boots no more".into()), "2.0.0 was recalled: boots no more"),
            (
                |o, n| n.denied = [o.version.clone()].into(),
                "2.0.0 failed on this node (run `rebootctl allow 2.0.0` to try it again)",
            ),
            (|_, n| n.within = Some("<2".parse().unwrap()), "2.0.0 is not within <2"),
            (
                |_, n| n.paced = Some(Paced { by: "a server".into(), ..Paced::default() }),
                "2.0.0 is not currently allowed for this node by a server",
            ),
            (|o, _| o.from = Some(">=1.5".parse().unwrap()), "2.0.0 can only be installed as an update from >=1.5"),
            (|o, _| o.min_agent = Some(version("1.3.0")), "2.0.0 needs lockkeeper 1.3.0"),
            (|o, _| o.expires = Some(now()), "2.0.0 expired at 2027-01-15T08:00:00Z"),
            (
                |o, _| o.rollout = Rollout::Share(0.0),
                "2.0.0 is offered to 0 %, this node is at 51.4 %, and the rollout does not advance automatically",
            ),
            (
                |o, _| {
                    let start = now() - Duration::from_secs(36_000);
                    o.rollout = Rollout::Ramp { start, seconds: 86_400, from: 0.0 };
                },
                "2.0.0 is offered to 41.7 %, this node is at 51.4 %, about 2027-01-15T10:20:07Z",
            ),
        ];
        for (change, sentence) in cases {
            let (mut listing, mut node) = (listing(&["2.0.0"]), node(Some("1.0.0")));
            change(&mut listing.releases[0], &mut node);
            assert_eq!(decide(&listing, &node), (None, vec![sentence.to_owned()]));
        }
    }

    #[test]
    fn a_node_may_have_what_it_is_to_run_or_else_what_it_runs() {
        let mut listing = listing(&["1.0.0", "2.0.0"]);
        let wanted = |listing: &Listing, current: Option<&str>| {
            let node = node(current);
            let offer = choose(listing, &node, now()).wanted(listing, &node).cloned();
            offer.map(|offer| offer.version.to_string())
        };
        assert_eq!(wanted(&listing, None), taken("2.0.0"));
        listing.releases[1].rollout = Rollout::Share(0.0);
        assert_eq!(wanted(&listing, Some("1.0.0")), taken("1.0.0"));
        assert_eq!(wanted(&listing, Some("0.9.0")), taken("1.0.0"));
        listing.releases[0].recalled = Some("broken".to_owned());
        assert_eq!(wanted(&listing, Some("1.0.0")), None);
        assert_eq!(wanted(&listing, Some("1.5.0")), None, "the channel no longer lists the running release");
        assert_eq!(wanted(&listing, None), None);
    }

    #[test]
    fn nothing_but_a_withdrawal_leads_from_a_part_of_a_release_to_an_older_one() {
        let mut listing = listing(&["1.0.0", "2.0.0", "3.0.0"]);
        let part = Node { partial: Some(version("3.0.0")), ..node(Some("1.0.0")) };
        assert_eq!(decide(&listing, &part).0, taken("3.0.0"), "the partly installed release is completed");
        let denied = Node { denied: [version("3.0.0")].into(), ..part.clone() };
        assert_eq!(decide(&listing, &denied).0, None);
        listing.offer_mut(&version("3.0.0")).unwrap().rollout = Rollout::Share(0.0);
        assert_eq!(decide(&listing, &part).0, None);
        listing.offer_mut(&version("3.0.0")).unwrap().recalled = Some("broken".to_owned());
        assert_eq!(decide(&listing, &part).0, None, "the recall names no rollback target");
    }

    #[test]
    fn it_is_known_when_to_look_again() {
        let mut listing = listing(&["2.0.0"]);
        let start = now() - Duration::from_secs(36_000);
        listing.releases[0].rollout = Rollout::Ramp { start, seconds: 86_400, from: 0.0 };
        let node = node(Some("1.0.0"));
        let turn = choose(&listing, &node, now()).next_change(now()).unwrap();
        assert!(choose(&listing, &node, turn).target.is_some());
        assert!(choose(&listing, &node, turn - Duration::from_secs(5)).target.is_none());
    }

    #[test]
    fn a_dead_end_stays_where_it_is() {
        let mut listing = listing(&["1.0.0", "2.0.0"]);
        listing.offer_mut(&version("1.0.0")).unwrap().dead_end = Some("install again".to_owned());
        let sentence = "1.0.0, which runs here, is a dead end: install again";
        assert_eq!(decide(&listing, &node(Some("1.0.0"))), (None, vec![sentence.to_owned()]));
        assert_eq!(decide(&listing, &node(None)).0, taken("2.0.0"));
    }

    #[test]
    fn only_a_recalled_release_is_left_backwards_and_only_to_where_its_recall_says() {
        let mut listing = listing(&["1.0.0", "1.1.0", "2.0.0"]);
        let to = |listing: &mut Listing, back: &str| {
            listing.offer_mut(&version("2.0.0")).unwrap().back = Some(Back::To(version(back)));
        };
        to(&mut listing, "1.0.0");
        let runs = node(Some("2.0.0"));
        assert_eq!(decide(&listing, &runs), (None, vec![]));
        listing.offer_mut(&version("2.0.0")).unwrap().recalled = Some("eats disks".to_owned());
        let said = "2.0.0 was recalled: eats disks".to_owned();
        assert_eq!(decide(&listing, &runs), (taken("1.0.0"), vec![said.clone()]));
        listing.offer_mut(&version("2.0.0")).unwrap().back = Some(Back::Stay);
        assert_eq!(decide(&listing, &runs), (None, vec![said.clone()]));
        // A partly installed recalled release is rolled back too.
        let part = Node { partial: Some(version("2.0.0")), ..node(Some("1.1.0")) };
        assert_eq!(decide(&listing, &part), (None, vec![said.clone()]));
        to(&mut listing, "1.1.0");
        assert_eq!(decide(&listing, &part), (taken("1.1.0"), vec![said.clone()]));
        assert!(choose(&listing, &part, now()).back);
        // The rollback continues while the older release is only partly installed.
        let between = Node { partial: Some(version("1.1.0")), ..node(Some("2.0.0")) };
        assert_eq!(decide(&listing, &between), (taken("1.1.0"), vec![said.clone()]));
        // A pacing server cannot hold back the rollback.
        let nothing = Paced { by: "a server".into(), ..Paced::default() };
        let paced = Node { paced: Some(nothing), ..part.clone() };
        assert_eq!(decide(&listing, &paced), (taken("1.1.0"), vec![said.clone()]));
        // A newer release with a fix takes precedence over the rollback.
        listing.releases.push(Offer::new(version("2.0.1"), Rollout::EVERYBODY));
        assert_eq!(decide(&listing, &runs), (taken("2.0.1"), vec![said]));
    }
}
