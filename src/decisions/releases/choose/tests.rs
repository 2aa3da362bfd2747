use std::time::Duration;

use super::*;
use crate::{listing::RecallAction, rollout::Rollout};

fn parse_version(text: &str) -> Version {
    Version::parse(text).unwrap()
}

fn sample_channel_listing(versions: &[&str]) -> ChannelListing {
    let mut listing = ChannelListing::new("stable");
    let offers = versions.iter().map(|v| ReleaseOffer::new(parse_version(v), Rollout::ALL_NODES));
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
        system: None,
        without_set: BTreeSet::new(),
    }
}

fn partly_updated_node(current: &str, partial: &str) -> ChannelNodeFacts {
    ChannelNodeFacts { partial: Some(parse_version(partial)), ..sample_channel_node(Some(current)) }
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

fn chosen_version(listing: &ChannelListing, node: &ChannelNodeFacts) -> Option<String> {
    chosen_and_held_releases(listing, node).0
}

fn offer_mut<'a>(listing: &'a mut ChannelListing, version: &str) -> &'a mut ReleaseOffer {
    listing.find_offer_mut(&parse_version(version)).unwrap()
}

#[test]
fn highest_release_is_chosen_and_never_an_older_one() {
    let listing = sample_channel_listing(&["2026.10.0", "2026.8.0", "2026.9.0"]);
    for (current, expected) in [
        (None, Some("2026.10.0")),
        (Some("2026.9.0"), Some("2026.10.0")),
        (Some("2026.10.0"), None),
        (Some("2026.11.0"), None),
    ] {
        let (chosen, held) = chosen_and_held_releases(&listing, &sample_channel_node(current));
        assert_eq!((chosen.as_deref(), held), (expected, vec![]), "{current:?}");
    }
}

#[test]
fn every_barrier_is_installed_before_later_releases() {
    let mut listing = sample_channel_listing(&["1.0.0", "1.1.0", "1.2.0", "1.3.0", "1.4.0"]);
    for barrier in ["1.1.0", "1.3.0"] {
        offer_mut(&mut listing, barrier).barrier = Some("new format".to_owned());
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
    offer_mut(&mut listing, "1.1.0").recalled = Some("broken".to_owned());
    assert_eq!(chosen_version(&listing, &sample_channel_node(None)).unwrap(), "1.3.0");
    assert_eq!(chosen_version(&listing, &sample_channel_node(Some("1.0.0"))).unwrap(), "1.3.0");
    offer_mut(&mut listing, "1.3.0").recalled = Some("broken".to_owned());
    assert_eq!(chosen_version(&listing, &sample_channel_node(Some("1.0.0"))).unwrap(), "1.4.0");
}

#[test]
fn each_hold_reason_has_a_message() {
    type Mutation = fn(&mut ReleaseOffer, &mut ChannelNodeFacts);
    let cases: [(Mutation, &str); 9] = [
        (|o, _| o.recalled = Some("boots no more".into()), "2.0.0 was recalled: boots no more"),
        (
            |o, n| n.denied = [o.version.clone()].into(),
            "2.0.0 failed on this machine (run `rebootctl allow 2.0.0` to try it again)",
        ),
        (|_, n| n.within = Some("<2".parse().unwrap()), "2.0.0 is not within <2"),
        (
            |_, n| {
                n.pacing =
                    Some(PacerResponse { server: "a server".into(), ..PacerResponse::default() });
            },
            "2.0.0 is not currently allowed for this machine by a server",
        ),
        (
            |o, _| o.from = Some(">=1.5".parse().unwrap()),
            "2.0.0 can only be installed as an update from >=1.5",
        ),
        (|o, _| o.min_agent = Some(parse_version("1.3.0")), "2.0.0 needs lockkeeper 1.3.0"),
        (|o, _| o.expires = Some(fixed_now()), "2.0.0 expired at 2027-01-15T08:00:00Z"),
        (
            |o, _| o.rollout = Rollout::Share(0.0),
            "2.0.0 is offered to 0 %, this machine is at 51.4 %, and the rollout does not advance automatically",
        ),
        (
            |o, _| {
                let start = fixed_now() - Duration::from_secs(36_000);
                o.rollout = Rollout::Ramp { start, seconds: 86_400, from: 0.0 };
            },
            "2.0.0 is offered to 41.7 %, this machine is at 51.4 %, about 2027-01-15T10:20:07Z",
        ),
    ];
    for (change, sentence) in cases {
        let (mut listing, mut node) =
            (sample_channel_listing(&["2.0.0"]), sample_channel_node(Some("1.0.0")));
        change(&mut listing.releases[0], &mut node);
        assert_eq!(chosen_and_held_releases(&listing, &node), (None, vec![sentence.to_owned()]));
    }
}

#[test]
fn allowed_release_is_the_target_or_else_the_running_release() {
    let mut listing = sample_channel_listing(&["1.0.0", "2.0.0"]);
    let wanted = |listing: &ChannelListing, current: Option<&str>| {
        let node = sample_channel_node(current);
        let offer =
            choose_release(listing, &node, fixed_now()).allowed_release(listing, &node).cloned();
        offer.map(|offer| offer.version.to_string())
    };
    assert_eq!(wanted(&listing, None).unwrap(), "2.0.0");
    listing.releases[1].rollout = Rollout::Share(0.0);
    assert_eq!(wanted(&listing, Some("1.0.0")).unwrap(), "1.0.0");
    assert_eq!(wanted(&listing, Some("0.9.0")).unwrap(), "1.0.0");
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
    let part = partly_updated_node("1.0.0", "3.0.0");
    assert_eq!(
        chosen_version(&listing, &part).unwrap(),
        "3.0.0",
        "the partly installed release is completed"
    );
    let denied = ChannelNodeFacts { denied: [parse_version("3.0.0")].into(), ..part.clone() };
    assert_eq!(chosen_version(&listing, &denied), None);
    offer_mut(&mut listing, "3.0.0").rollout = Rollout::Share(0.0);
    assert_eq!(chosen_version(&listing, &part), None);
    offer_mut(&mut listing, "3.0.0").recalled = Some("broken".to_owned());
    assert_eq!(chosen_version(&listing, &part), None, "the recall names no rollback target");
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
    offer_mut(&mut listing, "1.0.0").dead_end = Some("install again".to_owned());
    let sentence = "1.0.0, which runs here, is a dead end: install again";
    assert_eq!(
        chosen_and_held_releases(&listing, &sample_channel_node(Some("1.0.0"))),
        (None, vec![sentence.to_owned()])
    );
    assert_eq!(chosen_version(&listing, &sample_channel_node(None)).unwrap(), "2.0.0");
}

#[test]
fn rollback_needs_a_recall_and_follows_its_target() {
    let mut listing = sample_channel_listing(&["1.0.0", "1.1.0", "2.0.0"]);
    let roll_back_to = |version| Some(RecallAction::RollBackTo(parse_version(version)));
    offer_mut(&mut listing, "2.0.0").recall_action = roll_back_to("1.0.0");
    let running = sample_channel_node(Some("2.0.0"));
    assert_eq!(chosen_and_held_releases(&listing, &running), (None, vec![]));
    offer_mut(&mut listing, "2.0.0").recalled = Some("eats disks".to_owned());
    let chosen_after_recall = |listing: &ChannelListing, node: &ChannelNodeFacts| {
        let (chosen, held) = chosen_and_held_releases(listing, node);
        assert_eq!(held, ["2.0.0 was recalled: eats disks"], "{node:?}");
        chosen
    };
    assert_eq!(chosen_after_recall(&listing, &running).unwrap(), "1.0.0");
    offer_mut(&mut listing, "2.0.0").recall_action = Some(RecallAction::Stay);
    assert_eq!(chosen_after_recall(&listing, &running), None);
    // A partly installed recalled release is rolled back too.
    let part = partly_updated_node("1.1.0", "2.0.0");
    assert_eq!(chosen_after_recall(&listing, &part), None);
    offer_mut(&mut listing, "2.0.0").recall_action = roll_back_to("1.1.0");
    assert_eq!(chosen_after_recall(&listing, &part).unwrap(), "1.1.0");
    assert_eq!(choose_release(&listing, &part, fixed_now()).direction, ReleaseDirection::Rollback);
    // The rollback continues while the older release is only partly installed.
    let between = partly_updated_node("2.0.0", "1.1.0");
    assert_eq!(chosen_after_recall(&listing, &between).unwrap(), "1.1.0");
    // A pacing server cannot hold back the rollback.
    let nothing = PacerResponse { server: "a server".into(), ..PacerResponse::default() };
    let paced = ChannelNodeFacts { pacing: Some(nothing), ..part };
    assert_eq!(chosen_after_recall(&listing, &paced).unwrap(), "1.1.0");
    // A newer release with a fix takes precedence over the rollback.
    listing.releases.push(ReleaseOffer::new(parse_version("2.0.1"), Rollout::ALL_NODES));
    assert_eq!(chosen_after_recall(&listing, &running).unwrap(), "2.0.1");
}

fn recall(listing: &mut ChannelListing, version: &str, back_to: Option<&str>) {
    let back_to = back_to.map(parse_version);
    listing.recall_release(&parse_version(version), "bad", back_to.as_ref(), fixed_now()).unwrap();
}

#[test]
fn later_releases_reach_a_node_that_took_a_mistyped_version() {
    let mut listing = sample_channel_listing(&["2026.6.0", "20260.7.0"]);
    let add = |listing: &mut ChannelListing, version| {
        listing.add_release(ReleaseOffer::new(parse_version(version), Rollout::ALL_NODES)).unwrap();
    };
    let chosen = |listing: &ChannelListing, current| {
        let choice = choose_release(listing, &sample_channel_node(Some(current)), fixed_now());
        choice.target.map(|offer| (offer.version.to_string(), choice.direction))
    };
    add(&mut listing, "2026.8.0");
    assert_eq!(chosen(&listing, "20260.7.0"), None, "it is not recalled yet");
    recall(&mut listing, "20260.7.0", None);
    let replacement = |version: &str| Some((version.to_owned(), ReleaseDirection::Replacement));
    assert_eq!(chosen(&listing, "20260.7.0"), replacement("2026.8.0"));
    add(&mut listing, "2026.9.0");
    assert_eq!(chosen(&listing, "20260.7.0"), replacement("2026.9.0"));
    recall(&mut listing, "2026.9.0", None);
    assert_eq!(chosen(&listing, "2026.9.0"), None, "2026.8.0 is older, and no rollback target");
    recall(&mut listing, "2026.8.0", None);
    assert_eq!(chosen(&listing, "20260.7.0"), None, "2026.6.0 was published before it");
}

#[test]
fn rollback_is_not_held_by_the_conditions_of_an_update() {
    type Mutation = fn(&mut ChannelListing);
    let changes: [Mutation; 4] = [
        |listing| listing.releases[0].rollout = Rollout::Share(0.0),
        |listing| listing.releases[0].expires = Some(fixed_now()),
        |listing| listing.releases[0].from = Some("<1".parse().unwrap()),
        |listing| listing.releases[1].dead_end = Some("install again".to_owned()),
    ];
    for change in changes {
        let mut listing = sample_channel_listing(&["1.0.0", "2.0.0"]);
        recall(&mut listing, "2.0.0", Some("1.0.0"));
        change(&mut listing);
        let chosen = chosen_version(&listing, &sample_channel_node(Some("2.0.0")));
        assert_eq!(chosen.as_deref(), Some("1.0.0"), "{listing:?}");
    }
}

#[test]
fn only_a_hold_that_will_not_pass_is_lasting() {
    let mut listing = sample_channel_listing(&["1.0.0", "2.0.0", "3.0.0"]);
    listing.releases[1].rollout = Rollout::Share(0.0);
    listing.releases[2].min_agent = Some(parse_version("9.0.0"));
    let hold = |current| {
        let choice = choose_release(&listing, &sample_channel_node(Some(current)), fixed_now());
        choice.lasting_hold().map(ToString::to_string)
    };
    assert_eq!(hold("1.0.0"), None, "the rollout of 2.0.0 is still to come");
    assert_eq!(hold("2.0.0").unwrap(), "3.0.0 needs lockkeeper 9.0.0");
    assert_eq!(hold("3.0.0"), None);
}

#[test]
fn release_after_a_recall_with_a_rollback_may_downgrade_too() {
    for later in ["3.1.0", "6.0.0"] {
        let mut listing = sample_channel_listing(&["3.0.0", "5.0.0"]);
        recall(&mut listing, "5.0.0", Some("3.0.0"));
        listing.add_release(ReleaseOffer::new(parse_version(later), Rollout::ALL_NODES)).unwrap();
        let choice = choose_release(&listing, &sample_channel_node(Some("5.0.0")), fixed_now());
        assert_eq!(choice.target.unwrap().version, parse_version(later));
        assert_eq!(choice.direction, ReleaseDirection::InsteadOfRollback);
    }
}
