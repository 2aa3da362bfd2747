//! Runs the routine's decisions over many hours, against a model of the archive and the machines.
#![allow(clippy::unwrap_used, reason = "tests")]

mod recalls;

use std::{collections::BTreeMap, fmt::Write as _, time::Duration};

use jiff::{SignedDuration, Timestamp};
use lockkeeper_core::{
    packages::version::NamedVersion,
    quarantine::{Lift, Quarantine, QuarantineChange, QuarantineEntry},
};
use lockkeeper_releases::{
    listing::{ChannelListing, ReleaseOffer},
    package_index::{IndexEntry, parse_kept_index},
    rollout::Rollout,
    routine_report::RoutineReport,
};
use semver::Version;

use crate::{
    blame::Blame,
    catalog::Catalog,
    compose::{LeftOut, Supply, Wanted, installed_packages},
    followers::{Follower, Health, System},
    promotion::{Evidence, SoakTimes, note_witnesses},
    state::RoutineState,
};

const CHANNELS: [&str; 3] = ["alpha", "beta", "stable"];
const SOAK: SoakTimes =
    SoakTimes { ordinary: Duration::from_hours(48), security: Duration::from_hours(12) };

/// Makes an index of entries such as `a=2;Depends: b`. One that ends with `!` is a security fix.
fn index<S: AsRef<str>>(entries: impl IntoIterator<Item = S>) -> String {
    entries.into_iter().fold(String::new(), |mut text, entry| {
        let entry = entry.as_ref().replace('!', ";X-Security: yes").replace(';', "\n");
        let (name, rest) = entry.split_once('=').unwrap();
        let _ = writeln!(text, "Package: {name}\nArchitecture: amd64\nVersion: {rest}\n");
        text
    })
}

fn names(set: &[IndexEntry<'_>]) -> String {
    set.iter()
        .map(|entry| format!("{}={}", entry.name, entry.version))
        .collect::<Vec<_>>()
        .join(" ")
}

#[test]
fn a_set_has_the_newest_versions_that_can_go_together() {
    // The machines have version 1 of a, b and c, and version 2 of b is left out.
    for (archive, earlier, expected) in [
        (&["a=2", "c=2", "other=1"][..], &[][..], "a=2 c=2"),
        (
            &["a=2;Depends: new (>= 2) | other", "new=2;Pre-Depends: deep", "deep=1", "other=1"],
            &[],
            "a=2 deep=1 new=2",
        ),
        (&["a=2;Depends: mta", "exim=1;Provides: mta"], &[], "a=2 exim=1"),
        (&["a=2;Depends: exim | mta", "exim=1", "c=1;Provides: mta"], &[], "a=2 c=1"),
        (&["a=2;Depends: b (>= 1)", "b=2"], &["a=1", "b=1"], "a=2 b=1"),
        (&["a=2;Depends: b (>= 1)", "b=2"], &[], "a=2"),
        (
            &["a=2;Depends: b (>= 2)", "b=2", "c=2;Depends: a (= 2)"],
            &["a=1", "b=1", "c=1"],
            "a=1 b=1 c=1",
        ),
        (&["a=2;Depends: abi-2", "b=2;Provides: abi-2"], &["a=1", "b=1"], "a=1 b=1"),
        (
            &["a=2;Breaks: b (<< 2)", "b=2", "c=2;Conflicts: b"],
            &["a=1", "b=1", "c=1"],
            "a=1 b=1 c=2",
        ),
        (&["a=2", "b=2", "c=2"], &["a=1", "b=1;Depends: a (= 1)", "c=1"], "a=1 b=1 c=2"),
        (&["a=2;Source: b", "b=2"], &["a=1;Source: b", "b=1"], "a=1 b=1"),
        (&["a=2;Source: s", "b=2;Source: s"], &["a=1;Source: s", "b=1;Source: s"], "a=1 b=1"),
        (&["a=2;Phased-Update-Percentage: 10", "c=2;Depends: from-elsewhere"], &["a=1"], "a=1 c=2"),
        (&["a=1"], &["a=2", "c=1"], "a=2 c=1"),
    ] {
        let (archive, earlier) = (index(archive), index(earlier));
        let wanted: Wanted<'_> = ["a", "b", "c"].map(|name| ((name, "amd64"), Some("1"))).into();
        let offered = parse_kept_index(&archive).map(|entry| (500, entry));
        let supply = Supply::new("amd64", wanted, offered, parse_kept_index(&earlier));
        let left_out = LeftOut::from([(NamedVersion::new("b", "2"), String::new())]);
        assert_eq!(names(&supply.compose(&left_out).set), expected, "{archive}");
    }
}

struct Machine {
    channel: &'static str,
    release: Option<Version>,
    installed: BTreeMap<String, String>,
    health: Health,
    /// Whether it installs releases.
    is_open: bool,
}

struct World {
    now: Timestamp,
    archive: BTreeMap<String, String>,
    /// The versions with which a machine fails, and whether its quarantine's entry names them.
    broken: Vec<(NamedVersion, bool)>,
    machines: Vec<Machine>,
    quarantine: Quarantine,
    is_retrying: bool,
    listings: Vec<ChannelListing>,
    releases: BTreeMap<Version, String>,
    state: RoutineState,
    waits: Vec<String>,
}

impl World {
    /// Returns three machines that run a release with version 1 of the packages a to h.
    fn new() -> Self {
        let mut world = Self::without_releases();
        world.pass(100);
        assert_eq!(world.machines[2].release, Some(Version::new(2027, 1, 0)));
        world
    }

    fn without_releases() -> Self {
        let installed: BTreeMap<_, _> =
            ('a'..='h').map(|name| (name.to_string(), "1".to_owned())).collect();
        let machine = |channel| Machine {
            channel,
            release: None,
            installed: installed.clone(),
            health: Health::Good,
            is_open: true,
        };
        Self {
            now: "2027-01-01T00:00:00Z".parse().unwrap(),
            archive: installed.clone(),
            broken: Vec::new(),
            machines: CHANNELS.map(machine).into(),
            quarantine: Quarantine::default(),
            is_retrying: false,
            listings: CHANNELS.map(ChannelListing::new).into(),
            releases: BTreeMap::new(),
            state: RoutineState::default(),
            waits: Vec::new(),
        }
    }

    fn offer(&mut self, versions: &str) {
        let versions = versions.split(' ').filter_map(|one| one.split_once('='));
        self.archive.extend(versions.map(|(name, version)| (name.to_owned(), version.to_owned())));
    }

    /// Returns the packages of a channel's machine that are past version 1.
    fn updated(&self, machine: usize) -> String {
        let updated =
            self.machines[machine].installed.iter().filter(|(_, version)| *version != "1");
        updated.map(|(name, version)| format!("{name}={version}")).collect::<Vec<_>>().join(" ")
    }

    fn pass(&mut self, hours: usize) {
        for _ in 0..hours {
            self.run_timer();
            (0..self.machines.len()).for_each(|machine| self.install(machine));
            self.now += SignedDuration::from_hours(1);
        }
    }

    fn run_timer(&mut self) {
        let system = System::new("debian", "bookworm", "amd64").unwrap();
        let inventory = |machine: &Machine| {
            machine
                .installed
                .iter()
                .map(|(name, version)| format!("{name}:amd64 {version}"))
                .collect::<Vec<_>>()
                .join("\n")
        };
        let inventories: Vec<String> = self.machines.iter().map(inventory).collect();
        let retried = self.quarantine.entries.iter().filter(|_| self.is_retrying);
        let followers =
            self.machines.iter().zip(&inventories).map(|(machine, inventory)| Follower {
                id: machine.channel,
                name: machine.channel,
                channel: machine.channel,
                release: machine.release.clone(),
                taken_back: Vec::new(),
                obstacle: None,
                system: Some(system.clone()),
                health: machine.health.clone(),
                retries: retried.clone().map(|entry| &*entry.id).collect(),
                inventory: vec![inventory],
                awaited: Vec::new(),
            });
        let followers: Vec<_> = followers.collect();
        let texts = self.releases.clone();
        let listed = texts.iter().filter(|(version, _)| {
            self.listings.iter().any(|one| one.find_offer(version).is_some())
        });
        let releases = listed.map(|(version, text)| {
            (version.clone(), [(system.clone(), parse_kept_index(text).collect())].into())
        });
        let catalog = Catalog { listings: self.listings.clone(), releases: releases.collect() };
        let blame = Blame::new(&catalog, &followers, &self.quarantine, &mut self.state, self.now);
        note_witnesses(&catalog, &followers, &mut self.state, self.now);
        let (state, now) = (&self.state, self.now);
        let evidence = Evidence {
            catalog: &catalog,
            followers: &followers,
            blame: &blame,
            state,
            soak: SOAK,
            now,
        };
        self.waits.clear();
        for at in 1..CHANNELS.len() {
            let (earlier, later) = self.listings.split_at_mut(at);
            let step = evidence.step(earlier, &later[0]);
            self.waits.extend(step.waits.into_iter().map(|wait| wait.text));
            if let Some((version, _)) = step.promote {
                later[0].promote_release(&earlier[at - 1], &version, Rollout::ALL_NODES).unwrap();
            }
        }
        for at in 0..CHANNELS.len() {
            let obsolete =
                evidence.obsolete_releases(&self.listings[at], self.listings.get(at + 1), 2);
            self.listings[at].releases.retain(|offer| !obsolete.contains(&offer.version));
        }
        let archive = index(self.archive.iter().map(|(name, version)| format!("{name}={version}")));
        let earlier = catalog.releases.values().flat_map(BTreeMap::values).flatten().copied();
        let wanted = installed_packages(&followers).remove(&system).unwrap();
        let supply = Supply::new(
            "amd64",
            wanted,
            parse_kept_index(&archive).map(|entry| (500, entry)),
            earlier,
        );
        let proposal = blame.propose(&[(system.clone(), supply)].into());
        let mut report = RoutineReport::default();
        blame.report_held(&proposal, &mut report);
        self.waits.extend(report.waits);
        self.waits.extend(report.problems.iter().map(|text| format!("problem: {text}")));
        if blame.is_news(&proposal, catalog.releases.last_key_value(), state) {
            let mark = |entry: &IndexEntry<'_>| {
                let source =
                    entry.field("Source").map_or_default(|name| format!(";Source: {name}"));
                let security = if entry.is_security { "!" } else { "" };
                format!("{}={}{source}{security}", entry.name, entry.version)
            };
            let version = catalog.next_version(now);
            self.releases.insert(version.clone(), index(proposal.sets[&system].iter().map(mark)));
            self.listings[0].add_release(ReleaseOffer::new(version, Rollout::ALL_NODES)).unwrap();
        }
    }

    fn install(&mut self, number: usize) {
        let machine = &mut self.machines[number];
        let listing =
            self.listings.iter().find(|listing| listing.channel == machine.channel).unwrap();
        let newest = listing.releases.iter().rfind(|offer| offer.recalled.is_none());
        let Some(version) = newest.map(|offer| &offer.version).filter(|_| machine.is_open) else {
            return;
        };
        let mut updates: Vec<_> =
            parse_kept_index(&self.releases[version]).map(|entry| entry.binary()).collect();
        updates
            .retain(|new| machine.installed.get(&new.name).is_some_and(|old| *old < new.version));
        let release = NamedVersion::new("release", &version.to_string());
        if updates
            .iter()
            .chain([&release])
            .any(|named| self.quarantine.keep_back_reason(named).is_some())
        {
            return;
        }
        if let Some((bad, is_named)) = self.broken.iter().find(|(bad, _)| updates.contains(bad)) {
            let suspect = if *is_named { bad.clone() } else { release };
            let entry =
                QuarantineEntry::new([suspect], None, (machine.channel, "it fails"), self.now);
            self.quarantine
                .entries
                .push(QuarantineEntry { node: Some(machine.channel.to_owned()), ..entry });
        } else {
            machine.installed.extend(updates.into_iter().map(|new| (new.name, new.version)));
            machine.release = Some(version.clone());
        }
    }

    #[track_caller]
    fn assert_says(&self, text: &str) {
        assert!(self.waits.iter().any(|wait| wait.contains(text)), "{:#?}", self.waits);
    }
}

#[test]
fn a_release_soaks_in_each_channel_and_a_security_fix_for_less() {
    for (offer, hours) in [("a=2", 48), ("a=2!", 12)] {
        let mut world = World::new();
        world.offer(offer);
        world.pass(1 + hours);
        assert_eq!([0, 1].map(|machine| world.updated(machine)), ["a=2", ""]);
        world.assert_says("beta waits for 2027.1.1: alpha has been healthy with it since");
        world.pass(1 + hours);
        assert_eq!([1, 2].map(|machine| world.updated(machine)), ["a=2", ""]);
        world.pass(1);
        assert_eq!(
            (world.updated(2), world.releases.len(), world.waits.len()),
            ("a=2".to_owned(), 2, 0)
        );
    }
}

#[test]
fn frequent_releases_do_not_keep_each_other_back_and_are_pruned() {
    let mut world = World::new();
    for version in 200..260 {
        world.offer(&format!("a={version}"));
        world.pass(6);
    }
    assert_eq!(world.updated(2), "a=243");
    world.pass(100);
    assert_eq!(
        world.listings.iter().map(|listing| listing.releases.len()).collect::<Vec<_>>(),
        [2; 3]
    );
}

#[test]
fn only_a_healthy_machine_vouches_for_a_release() {
    for (health, restarts_the_soak) in
        [(Health::Bad as fn(_) -> _, true), (Health::Unknown, true), (Health::Busy, false)]
    {
        let mut world = World::new();
        world.offer("a=2");
        world.pass(40);
        world.machines[0].health = health("is unwell".to_owned());
        world.pass(200);
        world.assert_says("beta waits for 2027.1.1: alpha is unwell");
        assert_eq!(world.updated(1), "");
        world.machines[0].health = Health::Good;
        world.pass(47);
        assert_eq!(world.updated(1).is_empty(), restarts_the_soak);
    }
}

#[test]
fn a_channel_without_machines_gives_no_evidence_of_its_own() {
    let mut world = World::new();
    world.machines.remove(1);
    world.offer("a=2");
    world.pass(50);
    assert_eq!(world.updated(1), "a=2");
    world.machines.remove(0);
    world.offer("a=3");
    world.pass(200);
    assert_eq!(world.updated(0), "a=2");
    world.assert_says("no machine of the fleet follows alpha");
}

#[test]
fn every_broken_version_stays_behind_and_all_others_reach_stable() {
    let all = "a=2 b=2! c=2 d=2 e=2! f=2 g=2 h=2";
    let pairs = ('a'..='h').flat_map(|one| (one..='h').map(move |other| [one, other]));
    for (broken, is_named) in pairs.flat_map(|pair| [(pair, true), (pair, false)]) {
        let mut world = World::new();
        world.broken =
            broken.map(|name| (NamedVersion::new(&name.to_string(), "2"), is_named)).into();
        world.offer(all);
        world.pass(130);
        let good: Vec<_> = all.split(' ').filter(|one| !one.starts_with(broken)).collect();
        assert_eq!(world.updated(2), good.join(" ").replace('!', ""), "{broken:?} {is_named}");
        assert!(world.quarantine.entries.iter().all(|entry| entry.by == "alpha"));
        let failures = world.quarantine.entries.len();
        assert!(broken[0] != broken[1] || failures <= 4, "{failures} failures for {broken:?}");
        world.assert_says(&format!("{} 2", broken[0]));
        for name in broken {
            world.offer(&format!("{name}=3"));
        }
        world.pass(100);
        assert_eq!(world.updated(2).split(' ').count(), 8, "{broken:?} {is_named}");
    }
}

#[test]
fn a_version_that_only_beta_has_is_stopped_there() {
    let mut world = World::new();
    world.machines[0].installed.remove("c");
    world.broken = vec![(NamedVersion::new("c", "2"), false)];
    world.offer("a=2 c=2 d=2");
    world.pass(3);
    world.assert_says("no machine of alpha has c 2");
    world.pass(400);
    assert_eq!(world.updated(2), "a=2 d=2");
}

#[test]
fn a_version_that_alpha_holds_back_is_named_as_untried() {
    let mut world = World::new();
    world.offer("a=2 b=2");
    world.pass(1);
    world.machines[0].installed.insert("b".to_owned(), "1".to_owned());
    world.machines[0].is_open = false;
    world.pass(1);
    world.assert_says("no machine of alpha has b 2");
}

#[test]
fn a_version_stays_on_offer_while_its_machine_tries_it_again() {
    let mut world = World::new();
    (world.broken, world.is_retrying) = (vec![(NamedVersion::new("a", "2"), true)], true);
    world.offer("a=2");
    world.pass(24);
    world.assert_says("a 2 has failed on alpha, which tries it again");
    (world.broken, world.quarantine) = Default::default();
    world.pass(100);
    assert_eq!((world.updated(2), world.releases.len()), ("a=2".to_owned(), 2));
}

#[test]
fn a_version_returns_only_after_a_lift_and_in_a_new_release() {
    let mut world = World::new();
    world.offer("a=2");
    world.pass(10);
    let entry =
        QuarantineEntry::new([NamedVersion::new("a", "2")], None, ("root", "doubts"), world.now);
    world.quarantine.entries.push(entry);
    world.pass(2);
    // The entry ends by itself.
    let entries = std::mem::take(&mut world.quarantine.entries);
    world.pass(120);
    world.assert_says("left out: a 2: an administrator had quarantined it");
    assert_eq!(world.updated(1), "");
    world.quarantine.entries = entries;
    world.pass(1);
    let lift = QuarantineChange::Lift(Lift::new("a", ("root", ""), world.now));
    world.quarantine = world.quarantine.with_change(&lift).unwrap();
    world.pass(120);
    assert_eq!(world.updated(2), "a=2");
    assert!(world.listings[1].find_offer(&Version::new(2027, 1, 1)).is_none());
}

#[test]
fn a_lift_counts_even_if_the_timer_has_not_seen_its_entry() {
    let mut world = World::new();
    world.offer("a=2");
    let add = |world: &mut World| {
        let versions = [NamedVersion::new("a", "2")];
        let entry = QuarantineEntry::new(versions, None, ("root", "doubts"), world.now);
        world.quarantine.entries.push(entry);
    };
    let add_and_lift = |world: &mut World| {
        add(world);
        let lift = QuarantineChange::Lift(Lift::new("a", ("root", ""), world.now));
        world.quarantine = world.quarantine.with_change(&lift).unwrap();
        world.now += SignedDuration::from_mins(1);
    };
    // This lift is older than the entry, which then ends by itself.
    add_and_lift(&mut world);
    add(&mut world);
    world.pass(1);
    world.quarantine.entries.clear();
    world.pass(120);
    assert_eq!(world.updated(0), "");

    let backup = world.state.clone();
    add_and_lift(&mut world);
    world.pass(1);
    world.state = backup;
    world.pass(120);
    assert_eq!(world.updated(2), "a=2");
}

#[test]
fn a_later_release_does_not_carry_the_versions_of_a_paused_one_on() {
    let mut world = World::new();
    world.offer("a=2");
    world.pass(2);
    world.listings[0].pause_rollout(&Version::new(2027, 1, 1), world.now).unwrap();
    world.offer("b=2!");
    world.pass(100);
    assert_eq!(world.updated(1), "");
    world.assert_says("it has the updates of 2027.1.1");
    world.offer("a=3");
    world.pass(100);
    assert_eq!(world.updated(1), "a=3 b=2");
}

#[test]
fn a_barrier_is_promoted_before_later_releases_and_a_paused_release_is_not() {
    let mut world = World::new();
    world.offer("a=2");
    world.pass(2);
    world.listings[0].releases[1].barrier = Some("a step".to_owned());
    world.offer("b=2!");
    world.pass(40);
    assert_eq!(world.updated(1), "");
    world.listings[0].pause_rollout(&Version::new(2027, 1, 1), world.now).unwrap();
    world.pass(100);
    world.assert_says("its rollout in alpha is paused");
    world.listings[0].set_rollout_share(&Version::new(2027, 1, 1), 1.0).unwrap();
    world.pass(2);
    assert_eq!(world.updated(1), "a=2 b=2");
}
