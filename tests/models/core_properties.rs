//! Property tests that run random simulations of small fleets. Every invariant must hold at every
//! step, and once faults stop, all nodes must finish their updates.
//!
//! The simulations use `crate::world` with real delays, clock jumps, several releases, and a state
//! file that is serialized and parsed again at every crash. A failure prints the shortest failing
//! simulation and its seed, which is saved in `core_properties.regressions`.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::print_stdout,
    clippy::unnecessary_wraps,
    clippy::struct_excessive_bools,
    reason = "tests panic and print reports, builders wrap their results, and the models consist of flags"
)]

use std::{collections::BTreeSet, time::Duration};

use lockkeeper_core::{
    cycle::{
        event::Event,
        explain::explain,
        invariants::every_wait_has_a_reason,
        policy::Policy,
        resume::resume,
        state::{Phase, State, StoreSeen, Task},
        step::{Step, next_wakeup, step},
    },
    time::{BootId, Now},
    window::Schedule,
};
use proptest::{
    collection::vec,
    prelude::*,
    strategy::ValueTree,
    test_runner::{FileFailurePersistence, TestRunner},
};
use support::builders::{NIGHT, boot, now, policy};

use crate::chances::{self, Luck};
use crate::machine::{self, Release, image, release};
use crate::world::{Action, Outcomes, Rules, Setup, Violation, World, name};

/// The number of phases in the update cycle.
const PHASES: usize = 17;

/// The random inputs of one simulation: the fleet, its releases, and the choice of action at each
/// step.
#[derive(Clone, Debug)]
struct Life {
    nodes: usize,
    max: u32,
    /// For each release: whether it needs a reboot, makes nodes unhealthy, and is a system image.
    releases: Vec<(bool, bool, bool)>,
    /// The start of the simulation, in seconds after the maintenance window opened.
    begins: i64,
    /// Each level adds 7 % to the probability that a step injects a fault.
    trouble: u8,
    /// For each step, two random numbers that select the category of action and the action within
    /// it.
    chances: Vec<(u8, u16)>,
}

fn lives(nodes: std::ops::Range<usize>, length: usize) -> impl Strategy<Value = Life> {
    let one = (any::<bool>(), prop::bool::weighted(0.2), prop::bool::weighted(0.3));
    let releases = vec(one, 1..4);
    let chances = vec((0_u8..100, any::<u16>()), 1..length);
    (nodes, 1_u32..3, releases, 0_i64..86_400, 0_u8..4, chances).prop_map(
        |(nodes, max, releases, begins, trouble, chances)| Life {
            nodes,
            max,
            releases,
            begins,
            trouble,
            chances,
        },
    )
}

/// Calls `step` twice and asserts that it is deterministic.
fn same_step(state: &State, policy: &Policy, now: Now, event: Event) -> Step {
    let first = step(state, policy, now, event.clone());
    assert_eq!(first, step(state, policy, now, event), "step must be deterministic");
    first
}

/// Calls `resume` and asserts that it is deterministic, and that an immediate second restart keeps
/// the phase, unless it fails the cycle.
fn same_resume(state: State, boot: &BootId, policy: &Policy, now: Now) -> Step {
    let first = resume(state.clone(), boot, policy, now);
    assert_eq!(first, resume(state, boot, policy, now), "resume must be deterministic");
    let again = resume(first.state.clone(), boot, policy, now);
    let given_up = matches!(again.state.phase, Phase::Failed { halted: false, .. });
    let (is, was) = (again.state.phase.word(), first.state.phase.word());
    assert!(given_up || is == was, "resumed to {was}, then to {is}");
    first
}

/// Checks that the new state survives serialization, that its next wake-up is in the future, and
/// that every wait has a reason.
fn audit(step: &Step, policy: &Policy, now: Now) -> Result<(), String> {
    let state = &step.state;
    let file = serde_json::to_string(state).map_err(|error| error.to_string())?;
    let read: State = serde_json::from_str(&file).map_err(|error| format!("{file}: {error}"))?;
    if read != (State { store: StoreSeen::default(), ..state.clone() }) {
        return Err(format!("the state changed when it was saved and loaded: {file}"));
    }
    if next_wakeup(state, now) <= now.mono {
        return Err(format!("the next wake-up is not in the future, so the agent would spin: {file}"));
    }
    let explanation = explain(state, policy, now);
    let mut verdicts = explanation.also.iter().chain([&explanation.verdict]);
    verdicts.try_for_each(every_wait_has_a_reason).map_err(|broken| broken.to_string())
}

fn real() -> Rules {
    Rules { step: same_step, resume: same_resume, ..Rules::real() }
}

fn setup(life: &Life, rules: Rules) -> Setup {
    let policies = |n| {
        // Every second node installs updates during a boot.
        let nightly = Policy { at_boot: n % 2 == 1, ..policy(&name(n)) };
        let off = Policy { act: false, ..nightly.clone() };
        let always = Policy { schedule: Schedule::default(), ..nightly.clone() };
        [nightly, off, always]
    };
    let releases: Vec<Release> = (1..)
        .zip(&life.releases)
        .map(
            |(version, &(reboots, bad, whole))| {
                if whole { image(version, bad) } else { release(version, reboots, bad) }
            },
        )
        .collect();
    Setup {
        rules,
        releases,
        policies: (0..life.nodes).map(policies).collect(),
        supply: true,
        finite: false,
        audit,
    }
}

/// Maps one pair of random numbers to the next action.
fn choose(world: &World, life: &Life, (kind, which): (u8, u16)) -> Option<Action> {
    let pick = |actions: &[Action]| {
        (!actions.is_empty()).then(|| actions[usize::from(which) % actions.len()])
    };
    let delays = [100, 1_000, 5_000, 30_000, 61_000, 600_000, 3_600_000, 6 * 3_600_000];
    match kind {
        k if k < life.trouble * 7 => pick(&chances::unlucky(world, Luck::all())),
        k if k < 32 => pick(&delays.map(Action::Advance)),
        k if k < 38 => pick(&[
            Action::Store(false),
            Action::Store(true),
            Action::Store(true),
            Action::SetWall(-7200),
            Action::SetWall(26_000),
            Action::Publish,
            Action::Policy(0),
            Action::Policy(2),
        ]),
        _ => {
            let actions = [chances::ordinary(world), chances::soft_reboots(world)].concat();
            pick(&actions).or_else(|| pick(&delays.map(Action::Advance)))
        }
    }
}

/// The crashes and power cuts injected so far, as pairs of the fault's name and the phase that it
/// hit.
type Seen = BTreeSet<(&'static str, &'static str)>;

/// Runs the random actions of a simulation, then checks that the fleet converges without further
/// faults.
fn live(life: &Life, rules: Rules) -> Outcomes<()> {
    let setup = setup(life, rules);
    let (world, log) = begin(life, &setup, &mut Seen::new())?;
    settle(world, &setup).map_err(|broken| with_log(&broken, &log))
}

fn begin(life: &Life, setup: &Setup, seen: &mut Seen) -> Outcomes<(World, Vec<String>)> {
    let fresh = State::new("nonce".to_owned(), boot(1), now(NIGHT, 0));
    let mut world = World::new(setup, vec![fresh; life.nodes], life.max, 0);
    world.channel = 1;
    world.wall = NIGHT - 3600 + life.begins;
    let mut log = Vec::new();
    for chance in &life.chances {
        let Some(action) = choose(&world, life, *chance) else { continue };
        match action {
            Action::Crash(n) => seen.insert(("crash", world.word(n))),
            Action::PowerCut(n) => seen.insert(("power cut", world.word(n))),
            _ => false,
        };
        let happened = world.act(setup, action);
        log.push(format!("{action:?} → {}", world.phases()));
        happened.map_err(|broken| with_log(&broken, &log))?;
    }
    Ok((world, log))
}

fn with_log(broken: &Violation, log: &[String]) -> Violation {
    Violation(format!("{}, after\n  {}", broken.0, log.join("\n  ")))
}

/// The number of fault-free rounds within which a fleet must converge.
const ROUNDS: usize = 3_000;
/// A fleet counts as idle after this many rounds without a phase change. At ten minutes per round,
/// that is longer than the interval between two update checks.
const QUIET_ROUNDS: usize = 8;

fn settle(mut world: World, setup: &Setup) -> Outcomes<()> {
    world.act(setup, Action::Store(true))?;
    world.act(setup, Action::Policy(2))?;
    let mut quiet = 0;
    for _ in 0..ROUNDS {
        let before = world.phases();
        round(&mut world, setup, quiet)?;
        let resting = world.rests().is_ok() && world.phases() == before;
        quiet = if resting { quiet + 1 } else { 0 };
        if quiet <= QUIET_ROUNDS {
            continue;
        }
        if world.is_quiet(setup).is_ok() {
            return ended(&world, setup);
        }
        world.admin_helps(setup)?;
        quiet = 0;
    }
    world.rests()?;
    world.is_quiet(setup)?;
    Err(Violation(format!("no convergence after {ROUNDS} rounds: {}", world.phases())))
}

/// Performs each fault-free action once, then advances the clock to the next wake-up, or by ten
/// minutes if the fleet is idle.
fn round(world: &mut World, setup: &Setup, quiet: usize) -> Outcomes<()> {
    for n in 0..world.nodes.len() {
        if !world.holds(n) {
            world.act(setup, Action::Unlock(n))?;
        }
        world.act(setup, Action::Start(n))?;
        let ids: Vec<_> = world.nodes[n].agent.flight.iter().map(|flight| flight.id).collect();
        for id in ids {
            world.act(setup, Action::Carry(n, id))?;
            world.act(setup, Action::UnitEnds(n, true))?;
            world.act(setup, Action::Deliver(n, id))?;
        }
        world.act(setup, Action::UnitEnds(n, true))?;
        world.act(setup, Action::DownloadEnds(n))?;
        world.act(setup, Action::Reboot(n))?;
        world.act(setup, Action::Recover(n))?;
    }
    let wakeups = (0..world.nodes.len()).map(|n| {
        let now = world.now(n);
        next_wakeup(&world.nodes[n].agent.state, now).0 - now.mono.0
    });
    let next = wakeups.min().unwrap_or(0).max(1);
    world.act(setup, Action::Advance(if quiet > 0 { 600_000 } else { next }))?;
    Ok(())
}

/// Checks that each node has installed or denied the newest release, and has not skipped a needed
/// reboot.
fn ended(world: &World, setup: &Setup) -> Outcomes<()> {
    for (n, node) in world.nodes.iter().enumerate() {
        let newest = machine::version_installed(&setup.releases, world.channel).unwrap();
        let denied = node.agent.state.denied.contains_key(&newest.plan.id);
        if node.machine.installed < world.channel && !denied {
            return Err(Violation(format!("{} never gets release {}", name(n), world.channel)));
        }
        if node.machine.needs_reboot && node.agent.state.rebooted_for.is_empty() {
            return Err(Violation(format!("{} never reboots", name(n))));
        }
    }
    Ok(())
}

/// Returns the proptest settings. `PROPTEST_CASES` overrides the number of simulations.
fn config() -> ProptestConfig {
    let asked = std::env::var_os("PROPTEST_CASES").map(|_| ProptestConfig::default().cases);
    ProptestConfig {
        cases: asked.unwrap_or(100),
        max_shrink_iters: 20_000,
        max_shrink_time: 20_000,
        failure_persistence: Some(Box::new(FileFailurePersistence::WithSource("regressions"))),
        ..ProptestConfig::default()
    }
}

fn lives_well(life: &Life) -> Result<(), TestCaseError> {
    live(life, real()).map_err(|broken| TestCaseError::fail(broken.0))
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn one_node_keeps_invariants_and_converges(simulation in lives(1..2, 300)) {
        lives_well(&simulation)?;
    }

    #[test]
    fn small_fleets_keep_invariants_and_converge(simulation in lives(2..4, 500)) {
        lives_well(&simulation)?;
    }
}

#[test]
fn a_life_with_a_system_tries_it_once_and_keeps_it_or_comes_back() {
    for (bad, boots, installed) in [(false, 2, 1), (true, 3, 0)] {
        let life = Life {
            nodes: 1,
            max: 1,
            releases: vec![(false, bad, true)],
            begins: 3600,
            trouble: 0,
            chances: Vec::new(),
        };
        let setup = setup(&life, real());
        let fresh = State::new("nonce".to_owned(), boot(1), now(NIGHT, 0));
        let mut world = World::new(&setup, vec![fresh], 1, 0);
        for _ in 0..400 {
            round(&mut world, &setup, 0).unwrap();
        }
        let machine = &world.nodes[0].machine;
        assert_eq!((machine.boot, machine.installed, machine.trying), (boots, installed, false));
        assert_eq!(world.slots.halt.is_some(), bad);
    }
}

/// Generates simulations from a fixed seed, so that they are identical in every test run.
fn fixed_lives(count: usize) -> impl Iterator<Item = Life> {
    let mut runner = TestRunner::deterministic();
    let strategy = lives(1..2, 400);
    (0..count).map(move |_| strategy.new_tree(&mut runner).unwrap().current())
}

#[test]
fn agents_die_in_every_phase() {
    let mut seen = Seen::new();
    let phases = |seen: &Seen, kind: &str| -> BTreeSet<&str> {
        seen.iter().filter(|(what, _)| *what == kind).map(|(_, phase)| *phase).collect()
    };
    let kinds = ["crash", "power cut"];
    for life in fixed_lives(5000) {
        begin(&life, &setup(&life, real()), &mut seen).unwrap();
        if kinds.iter().all(|kind| phases(&seen, kind).len() == PHASES) {
            return;
        }
    }
    let found = kinds.map(|kind| phases(&seen, kind));
    panic!("crashes and power cuts hit only {found:?}, not all {PHASES} phases");
}

/// Mutation test: the simulations prove nothing unless they detect deliberately broken agents.
#[test]
fn wrong_agents_are_found_out() {
    let forgets_wishes: Rules = Rules {
        step: |state, policy, now, event| {
            let mut state = state.clone();
            if let Phase::Releasing { .. } = state.phase {
                state.request = None;
            }
            step(&state, policy, now, event)
        },
        ..real()
    };
    let takes_restarts_for_reboots = Rules {
        resume: |mut state, boot, policy, now| {
            if let Phase::Rebooting { boot, .. } = &mut state.phase {
                boot.0.clear();
            }
            state.boot_id.0.clear();
            resume(state, boot, policy, now)
        },
        ..real()
    };
    let waits_for_ever = Rules {
        step: |state, policy, now, event| {
            let mut right = step(state, policy, now, event);
            if let Task::Later { at, .. } = &mut right.state.task {
                *at = at.plus(Duration::from_secs(1_000_000_000));
            }
            right
        },
        ..real()
    };
    let gives_back_unseen = Rules {
        step: |state, policy, now, event| {
            let mut right = step(state, policy, now, event);
            if let Phase::Verifying { job, .. } = right.state.phase.clone() {
                right.state.phase = Phase::Confirming { job };
            }
            right
        },
        ..real()
    };
    let wrong = [forgets_wishes, takes_restarts_for_reboots, waits_for_ever, gives_back_unseen];
    for (n, rules) in wrong.into_iter().enumerate() {
        let found = fixed_lives(1000).position(|life| live(&life, rules).is_err());
        println!("mutant {n} was detected in simulation {found:?}");
        assert!(found.is_some(), "mutant {n} was not detected");
    }
}

#[test]
fn a_life_without_trouble_installs_and_reboots() {
    // Sanity check for the other tests: the same helpers do drive a fleet through a complete
    // update.
    let life = Life {
        nodes: 2,
        max: 1,
        releases: vec![(true, false, false)],
        begins: 3600,
        trouble: 0,
        chances: Vec::new(),
    };
    let setup = setup(&life, real());
    let fresh = State::new("nonce".to_owned(), boot(1), now(NIGHT, 0));
    let mut world = World::new(&setup, vec![fresh; 2], 1, 0);
    let mut seen = std::collections::BTreeSet::new();
    for _ in 0..200 {
        round(&mut world, &setup, 0).unwrap();
        seen.extend(world.nodes.iter().map(|node| node.agent.state.phase.word()));
    }
    let boots: Vec<u32> = world.nodes.iter().map(|node| node.machine.boot).collect();
    assert_eq!(boots, [2, 3], "each node reboots once, and the second needs an extra boot to install the update");
    assert!(world.nodes.iter().all(|node| node.machine.installed == 1));
    world.is_quiet(&setup).unwrap();
    assert_eq!(seen.len(), 14, "every phase except the short-lived and the failure phases: {seen:?}");
}
