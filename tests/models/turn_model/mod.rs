//! Model checking of the two rules that come after the slot: a group keeps its majority, and a version has
//! one first use. Services and power fail, agents crash, reports stay away, and writes get lost or arrive
//! late. Groups overlap, and some of them are halted or locked.
//!
//! Safety is checked whenever a machine goes down. Progress is checked from every state, with a fair
//! schedule: failed machines get their turn at once, and all others when the outage ends or is a week old.
//! While a group is stalled, the machines outside it still finish.

mod world;

use std::collections::{HashSet, VecDeque};

use world::{Action, Mutant, Scope, Stall, World};

const ACTIONS: [Action; 9] = [
    Action::Step,
    Action::Report,
    Action::LateWrite,
    Action::Recover,
    Action::Stall,
    Action::ServiceFails,
    Action::PowerFails,
    Action::Interrupt { gives_up: false },
    Action::Interrupt { gives_up: true },
];

const fn majority(
    groups: &'static [&'static str],
    updating: usize,
    max: usize,
    faults: u8,
) -> Scope {
    Scope {
        groups,
        stalls: None,
        updating,
        reliable: 0,
        max,
        faults,
        keeps_majority: true,
        version_works: None,
        mutant: Mutant::None,
    }
}

const fn first_use(groups: &'static [&'static str], works: bool, faults: u8) -> Scope {
    Scope {
        keeps_majority: false,
        version_works: Some(works),
        ..majority(groups, groups.len(), 2, faults)
    }
}

const PAIR: Scope = majority(&["g"; 2], 2, 1, 2);
const THREE: Scope = majority(&["g"; 3], 3, 1, 1);
const FIVE_WITH_TWO_SLOTS: Scope = Scope { reliable: 2, ..majority(&["g"; 5], 2, 2, 1) };
const BAD_VERSION: Scope = first_use(&["g", "h"], false, 2);

/// The first machine may fail, and is also in `h`. Without it, `g` has a majority to spare.
const fn failure_in_two_groups(stall: Stall) -> Scope {
    Scope {
        stalls: Some(("h", stall)),
        reliable: 4,
        ..majority(&["gh", "g", "g", "g", "g"], 2, 1, 1)
    }
}

const fn overlapping(
    groups: &'static [&'static str],
    stalled: &'static str,
    stall: Stall,
) -> Scope {
    Scope {
        stalls: Some((stalled, stall)),
        keeps_majority: false,
        ..majority(groups, groups.len(), 1, 0)
    }
}

/// Lets the machines take one step each, round after round, until they are finished. `known` has the
/// worlds from which that is known to happen.
fn run_fairly(
    scope: &Scope,
    mut world: World,
    only_failed: bool,
    known: &mut HashSet<u64>,
) -> Result<(), String> {
    let mut path = HashSet::new();
    while !world.is_finished(only_failed) {
        let fingerprint = world.fingerprint(only_failed);
        if known.contains(&fingerprint) {
            break;
        } else if !path.insert(fingerprint) {
            return Err(format!("the machines wait for ever in {world:?}"));
        }
        for index in 0..scope.groups.len() {
            for action in [Action::LateWrite, Action::Report, Action::Step] {
                world.apply(scope, index, action)?;
            }
        }
    }
    known.extend(path);
    Ok(())
}

fn check_progress(scope: &Scope, world: &World, known: &mut HashSet<u64>) -> Result<(), String> {
    let (mut repaired, mut later) = (world.clone(), world.clone());
    for index in 0..scope.groups.len() {
        repaired.apply(scope, index, Action::Recover)?;
    }
    run_fairly(scope, repaired, false, known)?;
    if world.has_lost_holder() {
        return Ok(());
    }
    run_fairly(scope, world.clone(), true, known)?;
    // In these scopes, no outage takes a majority, so nothing has to wait for a week.
    later.has_week_passed = scope.stalls.is_none();
    run_fairly(scope, later, false, known)
}

/// Returns the number of states, or the first violation and the way to it.
fn search(scope: &Scope) -> Result<usize, String> {
    let (mut seen, mut known) = (HashSet::new(), HashSet::new());
    let mut queue = VecDeque::from([(World::new(scope), Vec::new())]);
    while let Some((world, path)) = queue.pop_front() {
        check_progress(scope, &world, &mut known)
            .map_err(|why| format!("{why}, after {path:?}"))?;
        for step in (0..scope.groups.len()).flat_map(|index| ACTIONS.map(|action| (index, action)))
        {
            let mut next = world.clone();
            next.apply(scope, step.0, step.1)
                .map_err(|why| format!("{why}, after {path:?} and {step:?}"))?;
            if next != world && seen.insert(next.fingerprint(false)) {
                queue.push_back((next, [&path[..], &[step]].concat()));
            }
        }
    }
    Ok(seen.len())
}

fn assert_no_violation(scopes: &[Scope]) {
    for scope in scopes {
        let states = search(scope).unwrap_or_else(|why| panic!("{scope:?}: {why}"));
        assert!(states > 100, "{scope:?} has only {states} states");
    }
}

#[test]
fn a_group_keeps_its_majority_and_never_waits_for_ever() {
    assert_no_violation(&[PAIR, THREE, FIVE_WITH_TWO_SLOTS]);
}

#[test]
fn a_version_has_one_first_use_and_then_reaches_all() {
    let with_both_rules = Scope { version_works: Some(true), faults: 2, ..PAIR };
    assert_no_violation(&[
        BAD_VERSION,
        first_use(&["g", "g"], true, 1),
        first_use(&["g", "g", "h"], false, 0),
        with_both_rules,
    ]);
}

#[test]
fn a_stalled_machine_holds_up_no_other_group() {
    assert_no_violation(&[
        failure_in_two_groups(Stall::Halt),
        failure_in_two_groups(Stall::ManualLock),
        overlapping(&["gh", "gk", "k"], "h", Stall::OverdueHolder),
        overlapping(&["gh", "gk", "g"], "hk", Stall::Halt),
    ]);
}

#[test]
fn every_mutant_is_detected() {
    for (mutant, scope, expected) in [
        (Mutant::NoRollCall, PAIR, "no majority"),
        (Mutant::AnswersWithoutLooking, PAIR, "no majority"),
        (Mutant::ForgetsOtherHolders, FIVE_WITH_TWO_SLOTS, "no majority"),
        (Mutant::FailedMachineWaits, PAIR, "wait for ever"),
        (Mutant::OutageNeverExpires, PAIR, "wait for ever"),
        (Mutant::EndsUnseenFirstUses, BAD_VERSION, "a second machine"),
        (Mutant::SilenceEndsFirstUse, BAD_VERSION, "a second machine"),
        (Mutant::ReadsQuarantineFirst, BAD_VERSION, "a second machine"),
        (Mutant::StalledMachineGoesFirst, failure_in_two_groups(Stall::Halt), "wait for ever"),
        (
            Mutant::MakesWayOnlyInHalts,
            overlapping(&["gh", "g"], "h", Stall::ManualLock),
            "wait for ever",
        ),
    ] {
        let found = search(&Scope { mutant, ..scope });
        assert!(found.as_ref().is_err_and(|why| why.contains(expected)), "{mutant:?}: {found:?}");
    }
}
