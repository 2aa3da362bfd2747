//! Tests what later releases leave out after a recall, or after a rollback by hand.

use lockkeeper_core::{packages::version::NamedVersion, quarantine::QuarantineEntry};
use semver::Version;

use super::World;

#[test]
fn a_recalled_version_stays_out_although_no_earlier_release_has_its_package() {
    for machines in [&[0][..], &[0, 1, 2], &[2]] {
        let mut world = World::new();
        for &machine in machines {
            world.machines[machine].installed.insert("z".to_owned(), "1".to_owned());
        }
        world.offer("z=2");
        world.pass(1);
        let bad = Version::new(2027, 1, 1);
        world.listings[0].recall_release(&bad, "slow", None, world.now).unwrap();
        world.offer("a=2");
        world.pass(200);
        assert_eq!(world.updated(2), "a=2", "{machines:?}");
        world.assert_says("problem: left out: z 2: 2027.1.1 was recalled");
    }
}

#[test]
fn a_recall_does_not_blame_a_source_that_the_good_release_has_too() {
    // A further package of the source a, and a rebuild of it.
    for (name, version, expected) in
        [("z", "1;Source: a", "b 2"), ("a", "1+b1;Source: a (1)", "a 1+b1, b 2")]
    {
        let mut world = World::new();
        world.machines[0].installed.insert(name.to_owned(), "1".to_owned());
        world.archive.insert(name.to_owned(), version.to_owned());
        world.offer("b=2");
        world.pass(2);
        let (good, bad) = (Version::new(2027, 1, 0), Version::new(2027, 1, 1));
        world.listings[0].recall_release(&bad, "slow", Some(&good), world.now).unwrap();
        world.pass(1);
        assert_eq!(world.state.failed.get(&good), None, "{name}");
        world.assert_says(&format!("problem: left out: {expected}: 2027.1.1 was recalled"));
    }
}

#[test]
fn versions_that_a_person_has_taken_back_do_not_return_until_the_bad_one_is_named() {
    let (good, bad) = (Version::new(2027, 1, 0), Version::new(2027, 1, 1));
    for is_recall in [true, false] {
        let mut world = World::new();
        world.offer("a=2 b=2");
        world.pass(10);
        if is_recall {
            world.offer("c=2");
            world.pass(1);
            world.listings[0].recall_release(&bad, "slow", None, world.now).unwrap();
        } else {
            (world.machines[0].release, world.machines[0].is_open) = (Some(good.clone()), false);
            world.pass(1);
            world.machines[0].is_open = true;
        }
        for version in 2..9 {
            world.offer(&format!("c={version}"));
            world.pass(100);
        }
        assert_eq!(world.updated(2), "c=8");
        world.assert_says("problem: left out: a 2, b 2: 2027.1.1 was");
        let entry =
            QuarantineEntry::new([NamedVersion::new("b", "2")], None, ("root", "slow"), world.now);
        world.quarantine.entries.push(entry);
        world.pass(100);
        assert_eq!(world.updated(2), "a=2 c=8");
    }
}

#[test]
fn the_bad_version_of_a_recall_can_be_named_by_its_binary_package() {
    let mut world = World::new();
    world.offer("a=2 b=2;Source:other");
    world.pass(10);
    world.listings[0].recall_release(&Version::new(2027, 1, 1), "slow", None, world.now).unwrap();
    world.pass(10);
    world.assert_says("problem: left out: a 2, other 2");
    let named = [NamedVersion::new("b", "2")];
    world.quarantine.entries.push(QuarantineEntry::new(named, None, ("root", "slow"), world.now));
    world.pass(200);
    assert_eq!(world.updated(2), "a=2");
}

#[test]
fn a_recall_after_a_failed_release_leaves_out_what_has_changed_since_the_last_good_one() {
    let mut world = World::new();
    world.offer("a=2 b=2");
    world.pass(1);
    let named = [NamedVersion::new("a", "2")];
    world.quarantine.entries.push(QuarantineEntry::new(named, None, ("root", "slow"), world.now));
    world.pass(2);
    world.listings[0].recall_release(&Version::new(2027, 1, 2), "slow", None, world.now).unwrap();
    world.offer("c=2");
    world.pass(120);
    assert_eq!(world.updated(2), "c=2");
    world.assert_says("problem: left out: b 2: 2027.1.2 was recalled");
}

#[test]
fn the_recall_of_the_first_release_leaves_out_what_the_other_machines_lack() {
    let mut world = World::without_releases();
    world.offer("a=2 b=2");
    world.pass(10);
    world.listings[0].recall_release(&Version::new(2027, 1, 0), "slow", None, world.now).unwrap();
    world.offer("c=2");
    world.pass(120);
    assert_eq!(world.updated(2), "c=2");
    world.assert_says("problem: left out: a 2, b 2: 2027.1.0 was recalled");
}
