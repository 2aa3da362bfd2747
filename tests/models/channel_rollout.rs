//! Simulates a large fleet during a gradual rollout. Each node decides independently with the
//! production code, and the fleet as a whole must follow the planned ramp.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]

use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    time::Duration,
};

use jiff::Timestamp;
use lockkeeper_releases::{
    choose::{ChannelNodeFacts, choose_release},
    listing::{ChannelListing, ReleaseOffer},
    rollout::Rollout,
};
use semver::Version;

const NODES: usize = 20_000;
const DAY: u64 = 24 * 60 * 60;
const MINUTE: u64 = 60;

/// A seeded random number generator (Marsaglia's xorshift), so that every run is identical.
struct Random(u64);

impl Random {
    fn below(&mut self, end: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0 % end
    }
}

fn rollout_start() -> Timestamp {
    Timestamp::from_second(1_800_000_000).unwrap()
}

fn listing_with_one_day_ramp(version: Version) -> ChannelListing {
    let mut listing = ChannelListing::new("stable");
    listing.releases.push(ReleaseOffer::new(Version::new(1, 0, 0), Rollout::ALL_NODES));
    let ramp = Rollout::Ramp { start: rollout_start(), seconds: DAY, from: 0.0 };
    listing.releases.push(ReleaseOffer::new(version, ramp));
    listing
}

/// Maps each node's number to the time at which it takes the release, in seconds after the rollout
/// starts. Nodes poll every 45 ± 5 minutes, and also when the rollout reaches them.
fn simulate_adoption_times(listing: &ChannelListing, random: &mut Random) -> BTreeMap<usize, u64> {
    let mut taken = BTreeMap::new();
    for number in 0..NODES {
        let node = ChannelNodeFacts {
            id: format!("{:032x}", number * 7919),
            partial: None,
            current: Some(Version::new(1, 0, 0)),
            agent_version: Version::new(1, 0, 0),
            within: None,
            denied: BTreeSet::new(),
            pacing: None,
            system: None,
            without_set: BTreeSet::new(),
        };
        let mut now = rollout_start() - Duration::from_secs(random.below(45 * MINUTE));
        loop {
            let choice = choose_release(listing, &node, now);
            if choice.target.is_some() {
                break;
            }
            let poll = now + Duration::from_secs(40 * MINUTE + random.below(10 * MINUTE));
            now = choice.next_rollout_arrival(now).map_or(poll, |turn| turn.min(poll));
            assert!(
                now < rollout_start() + Duration::from_secs(2 * DAY),
                "node {number} never gets the release"
            );
        }
        let after = now.duration_since(rollout_start()).as_secs();
        taken.insert(
            number,
            u64::try_from(after).expect("no node takes the release before the rollout starts"),
        );
    }
    taken
}

#[test]
#[allow(clippy::cast_precision_loss)]
fn fleet_follows_a_one_day_ramp_within_one_percent() {
    let taken =
        simulate_adoption_times(&listing_with_one_day_ramp(Version::new(2, 0, 0)), &mut Random(42));
    let mut worst: f64 = 0.0;
    for second in (0..=DAY + 60).step_by(60) {
        let reached = taken.values().filter(|at| **at <= second).count() as f64 / NODES as f64;
        let planned = (second as f64 / DAY as f64).min(1.0);
        worst = worst.max((reached - planned).abs());
    }
    println!("{NODES} nodes, worst difference {:.2} %", worst * 100.0);
    assert!(worst <= 0.01, "{worst}");
}

#[test]
#[allow(clippy::cast_precision_loss)]
fn each_release_reaches_different_nodes_first() {
    let first_tenth = |version: Version| -> HashSet<usize> {
        let taken = simulate_adoption_times(&listing_with_one_day_ramp(version), &mut Random(7));
        let mut nodes: Vec<_> = taken.into_iter().collect();
        nodes.sort_by_key(|(_, at)| *at);
        nodes.into_iter().take(NODES / 10).map(|(node, _)| node).collect()
    };
    let tenths = [(2, 0), (2, 1), (3, 0)].map(|(a, b)| first_tenth(Version::new(a, b, 0)));
    for (left, right) in [(0, 1), (0, 2), (1, 2)] {
        let both = tenths[left].intersection(&tenths[right]).count();
        let overlap = both as f64 / (NODES / 10) as f64;
        println!(
            "overlap between the first 10 % of nodes of two releases: {:.1} %",
            overlap * 100.0
        );
        assert!((0.08..=0.12).contains(&overlap), "{overlap}");
    }
}
