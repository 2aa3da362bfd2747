//! Checks progress: when faults have stopped, every good version is installed on every machine, although
//! nobody types a command. Meanwhile a bad version reaches one machine, and fails there four times at most.
//!
//! Each seed chooses an update of several packages, which of them are bad, trouble that has nothing to do with
//! the update, and when agents crash. Three agents run the production state machine through some nights.

mod fleet;
mod host;

use support::rng::SeededRng;

use self::{
    fleet::Fleet,
    host::{Package, Quality, Tie, Trouble},
};

/// What a service may log as it fails. None of it is evidence.
const LAST_WORDS: [&str; 7] = [
    "Segmentation fault",
    "Read-only file system",
    "No space left on device",
    "Input/output error",
    "Cannot allocate memory",
    "Killed",
    "; the old version fails too, so the update is not the cause",
];

fn packages(dice: &mut SeededRng, count: usize, ties: &[Tie]) -> Vec<Package> {
    let package = |number| Package {
        name: format!("package-{number}"),
        version: 2,
        tie: *dice.pick(ties),
        quality: Quality::Good,
        is_security: dice.percent(30),
    };
    (0..count).map(package).collect()
}

#[test]
fn good_versions_are_installed_two_windows_after_unrelated_trouble_has_ended() {
    for seed in 0..60 {
        let mut dice = SeededRng::new(seed);
        let trouble = *dice.pick(&[
            Trouble::Outage,
            Trouble::ShortOutage,
            Trouble::FullDisk,
            Trouble::FailingScript,
        ]);
        let count = 1 + dice.below(12);
        let mut update = packages(&mut dice, count, &[Tie::Dependency, Tie::None]);
        if trouble == Trouble::Outage && dice.percent(50) {
            update[0].tie = Tie::Program;
        }
        let mut fleet = Fleet::new(update, seed);
        fleet.hosts[0].trouble = Some(trouble);
        for _ in 0..=dice.below(3) {
            fleet.run_night();
        }
        assert!(fleet.hosts[0].failures > 0, "seed {seed}: the trouble had no effect");
        fleet.hosts[0].trouble = None;
        fleet.run_night();
        fleet.run_night();
        fleet.assert_all_have_the_good_versions();
    }
}

#[test]
fn one_machine_finds_a_bad_version_among_the_suspects() {
    for seed in 0..60 {
        let mut dice = SeededRng::new(seed);
        let (ties, bad) = *dice.pick(&[
            (&[Tie::None][..], Tie::None),
            (&[Tie::Dependency, Tie::None], Tie::Dependency),
            (&[Tie::Program, Tie::Dependency, Tie::None], Tie::Dependency),
            (&[Tie::Program, Tie::Dependency, Tie::None], Tie::Program),
        ]);
        let count = 1 + dice.below(60);
        let mut update = packages(&mut dice, count, ties);
        let culprit = dice.below(count);
        (update[culprit].tie, update[culprit].quality) = (bad, Quality::Bad);
        let mut fleet = Fleet::new(update, seed);
        (0..4).for_each(|_| fleet.run_night());
        fleet.assert_all_have_the_good_versions();
        assert!(matches!(fleet.failures(), [1..=3, 0, 0]), "seed {seed}: {:?}", fleet.failures());
    }
}

#[test]
fn the_rest_of_an_entry_is_tried_again_when_a_suspect_is_replaced() {
    for seed in 0..20 {
        let mut dice = SeededRng::new(seed);
        let mut update = packages(&mut dice, 20, &[Tie::Dependency]);
        let bad = [0, 1, 2].map(|_| dice.below(20));
        for index in bad {
            update[index].quality = Quality::Bad;
        }
        let mut fleet = Fleet::new(update, seed);
        (0..6).for_each(|_| fleet.run_night());
        assert!(matches!(fleet.failures(), [1..=4, 0, 0]), "seed {seed}: {:?}", fleet.failures());
        for index in bad {
            (fleet.archive[index].version, fleet.archive[index].quality) = (3, Quality::Good);
        }
        (0..2).for_each(|_| fleet.run_night());
        fleet.assert_all_have_the_good_versions();
    }
}

#[test]
fn a_program_that_comes_with_the_second_attempt_of_a_bad_library_is_not_blamed_for_it() {
    for seed in 0..20 {
        let mut dice = SeededRng::new(seed);
        let count = 2 + dice.below(4);
        let mut update = packages(&mut dice, count, &[Tie::Dependency]);
        (update[0].quality, update[1].tie) = (Quality::Bad, Tie::Program);
        update[1..].iter_mut().for_each(|later| later.version = 1);
        let mut fleet = Fleet::new(update, seed);
        fleet.run_night();
        fleet.archive[1..].iter_mut().for_each(|later| later.version = 2);
        (0..5).for_each(|_| fleet.run_night());
        fleet.assert_all_have_the_good_versions();
        assert!(matches!(fleet.failures(), [1..=4, 0, 0]), "seed {seed}: {:?}", fleet.failures());
    }
}

#[test]
fn a_version_that_damages_data_is_tried_once_more_by_one_machine() {
    for seed in 0..20 {
        let mut dice = SeededRng::new(seed);
        let count = 1 + dice.below(8);
        let mut update = packages(&mut dice, count, &[Tie::Dependency, Tie::None]);
        (update[0].tie, update[0].quality) = (Tie::Program, Quality::DamagesData);
        let mut fleet = Fleet::new(update, seed);
        for _ in 0..6 {
            fleet.run_night();
            // The administrator restores a backup, and tells nobody.
            fleet.hosts[0].is_damaged &= dice.percent(20);
        }
        for _ in 0..3 {
            fleet.hosts[0].is_damaged = false;
            fleet.run_night();
        }
        fleet.assert_all_have_the_good_versions();
        assert_eq!(fleet.failures(), [2, 0, 0], "seed {seed}");
    }
}

#[test]
fn only_evidence_decides_whatever_a_service_logs_and_whoever_kills_or_restarts_it() {
    for seed in 0..150 {
        let mut dice = SeededRng::new(seed);
        let count = 1 + dice.below(6);
        let mut update = packages(&mut dice, count, &[Tie::Dependency]);
        update[0].tie = Tie::Program;
        update[dice.below(count)].quality =
            *dice.pick(&[Quality::Good, Quality::Bad, Quality::Leaks]);
        let mut fleet = Fleet::new(update, seed);
        let is_exempt = dice.percent(50);
        for host in &mut fleet.hosts {
            (host.is_exempt, host.last_words) = (is_exempt, *dice.pick(&LAST_WORDS));
        }
        (fleet.hosts[0].kills, fleet.hosts[0].kills_script) =
            (*dice.pick(&[0, 1, 2]), dice.percent(30));
        for _ in 0..14 {
            fleet.run_night();
            if dice.percent(70) {
                fleet.restart_if_asked();
            }
        }
        fleet.assert_all_have_the_good_versions();
    }
}
