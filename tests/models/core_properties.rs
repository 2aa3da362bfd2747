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
    change::Change,
    cycle::{
        event::{AdminRequest, Event},
        explain::explain_agent_state,
        invariants::every_wait_has_a_reason,
        policy::{Mode, Policy},
        resume::resume_from_stored_state,
        state::{LockStoreSnapshot, Phase, PhaseEffectStatus, State},
        step::{Step, next_wakeup, step},
    },
    time::{BootId, Now},
    window::MaintenanceSchedule,
};
use proptest::{
    collection::vec,
    prelude::*,
    strategy::ValueTree,
    test_runner::{FileFailurePersistence, TestRunner},
};
use support::builders::{NIGHT, boot, now, policy};

use crate::{
    machine::{self, SimulatedRelease, image_release, package_release},
    next_actions::{self, FaultKinds},
    world::{
        Action, EffectFault, Implementation, ModelResult, Violation, World, WorldConfig, node_name,
    },
};

/// The number of phases in the update cycle.
const PHASE_COUNT: usize = 17;

/// The random inputs of one simulation: the fleet, its releases, and the choice of action at each
/// step.
#[derive(Clone, Debug)]
struct Simulation {
    nodes: usize,
    max_slots: u32,
    /// For each release: whether it needs a reboot, makes nodes unhealthy, and is a system image.
    releases: Vec<(bool, bool, bool)>,
    /// The start of the simulation, in seconds after the maintenance window opened.
    start_offset_secs: i64,
    /// Each level adds 7 % to the probability that a step injects a fault.
    fault_level: u8,
    /// For each step, two random numbers that select the category of action and the action within
    /// it.
    choices: Vec<(u8, u16)>,
}

fn simulations(nodes: std::ops::Range<usize>, length: usize) -> impl Strategy<Value = Simulation> {
    let release_flags = (any::<bool>(), prop::bool::weighted(0.2), prop::bool::weighted(0.3));
    let releases = vec(release_flags, 1..4);
    let choices = vec((0_u8..100, any::<u16>()), 1..length);
    (nodes, 1_u32..3, releases, 0_i64..86_400, 0_u8..4, choices).prop_map(
        |(nodes, max_slots, releases, start_offset_secs, fault_level, choices)| Simulation {
            nodes,
            max_slots,
            releases,
            start_offset_secs,
            fault_level,
            choices,
        },
    )
}

/// Calls `step` twice and asserts that it is deterministic.
fn checked_step(state: &State, policy: &Policy, now: Now, event: Event) -> Step {
    let first = step(state, policy, now, event.clone());
    assert_eq!(first, step(state, policy, now, event), "step must be deterministic");
    first
}

/// Calls `resume` and asserts that it is deterministic, and that an immediate second restart keeps
/// the phase, unless it fails the cycle.
fn checked_resume(state: State, boot: &BootId, policy: &Policy, now: Now) -> Step {
    let first = resume_from_stored_state(state.clone(), boot, policy, now);
    assert_eq!(
        first,
        resume_from_stored_state(state, boot, policy, now),
        "resume must be deterministic"
    );
    let again = resume_from_stored_state(first.state.clone(), boot, policy, now);
    let has_failed = matches!(again.state.phase, Phase::Failed { halted: false, .. });
    let (second_phase, first_phase) = (again.state.phase.name(), first.state.phase.name());
    assert!(
        has_failed || second_phase == first_phase,
        "resumed to {first_phase}, then to {second_phase}"
    );
    first
}

/// Checks that the new state survives serialization, that its next wake-up is in the future, and
/// that every wait has a reason.
fn check_state(step: &Step, policy: &Policy, now: Now) -> Result<(), String> {
    let state = &step.state;
    let file = serde_json::to_string(state).map_err(|error| error.to_string())?;
    let read: State = serde_json::from_str(&file).map_err(|error| format!("{file}: {error}"))?;
    if read != (State { store: LockStoreSnapshot::default(), ..state.clone() }) {
        return Err(format!("the state changed when it was saved and loaded: {file}"));
    }
    if next_wakeup(state, now) <= now.mono {
        return Err(format!(
            "the next wake-up is not in the future, so the agent would spin: {file}"
        ));
    }
    let explanation = explain_agent_state(state, policy, now);
    crate::verdicts_fit::check_verdicts_fit(state, policy, now)?;
    let mut verdicts = explanation.also.iter().chain([&explanation.verdict]);
    verdicts.try_for_each(every_wait_has_a_reason).map_err(|broken| broken.to_string())
}

fn checked_implementation() -> Implementation {
    Implementation { step: checked_step, resume: checked_resume, ..Implementation::production() }
}

fn world_config(simulation: &Simulation, rules: Implementation) -> WorldConfig {
    let policies = |n| {
        // Every second node installs updates during a boot. Every second fleet goes on after a rollback.
        let continues_after_rollback = simulation.start_offset_secs % 2 == 1;
        let nightly =
            Policy { at_boot: n % 2 == 1, continues_after_rollback, ..policy(&node_name(n)) };
        let off = Policy { mode: Mode::Off, ..nightly.clone() };
        let always = Policy { schedule: MaintenanceSchedule::default(), ..nightly.clone() };
        [nightly, off, always]
    };
    let releases: Vec<SimulatedRelease> = (1..)
        .zip(&simulation.releases)
        .map(|(version, &(reboots, bad, is_image))| {
            if is_image {
                image_release(version, bad)
            } else {
                package_release(version, reboots, bad)
            }
        })
        .collect();
    WorldConfig {
        implementation: rules,
        releases,
        policies: (0..simulation.nodes).map(policies).collect(),
        checks_enabled: true,
        finite: false,
        resume_is_safe: false,
        check_step: check_state,
    }
}

/// Maps one pair of random numbers to the next action.
fn choose_action(
    world: &World,
    simulation: &Simulation,
    (kind, index): (u8, u16),
) -> Option<Action> {
    let pick = |actions: &[Action]| {
        (!actions.is_empty()).then(|| actions[usize::from(index) % actions.len()])
    };
    let delays = [100, 1_000, 5_000, 30_000, 61_000, 600_000, 3_600_000, 6 * 3_600_000];
    match kind {
        k if k < simulation.fault_level * 7 => {
            pick(&next_actions::fault_actions(world, FaultKinds::all()))
        }
        k if k < 32 => pick(&delays.map(Action::Advance)),
        k if k < 38 => pick(&[
            Action::SetStoreUp(false),
            Action::SetStoreUp(true),
            Action::SetStoreUp(true),
            Action::ShiftWallClock(-7200),
            Action::ShiftWallClock(26_000),
            Action::Publish,
            Action::SetPolicy(0),
            Action::SetPolicy(2),
        ]),
        _ => {
            let actions =
                [next_actions::fault_free_actions(world), next_actions::soft_reboot_actions(world)]
                    .concat();
            pick(&actions).or_else(|| pick(&delays.map(Action::Advance)))
        }
    }
}

/// The crashes and power cuts injected so far, as pairs of the fault's name and the phase that it
/// hit.
type CrashCoverage = BTreeSet<(&'static str, &'static str)>;

/// Runs the random actions of a simulation, then checks that the fleet converges without further
/// faults.
fn run_simulation(simulation: &Simulation, rules: Implementation) -> ModelResult<()> {
    let setup = world_config(simulation, rules);
    let (world, log) = run_random_actions(simulation, &setup, &mut CrashCoverage::new())?;
    run_until_converged(world, &setup).map_err(|broken| with_log(&broken, &log))
}

fn run_random_actions(
    simulation: &Simulation,
    setup: &WorldConfig,
    seen: &mut CrashCoverage,
) -> ModelResult<(World, Vec<String>)> {
    let fresh = State::new("nonce".to_owned(), boot(1), now(NIGHT, 0));
    let mut world = World::new(setup, vec![fresh; simulation.nodes], simulation.max_slots, 0);
    world.newest_version = 1;
    world.wall = NIGHT - 3600 + simulation.start_offset_secs;
    let mut log = Vec::new();
    for choice in &simulation.choices {
        let Some(action) = choose_action(&world, simulation, *choice) else { continue };
        match action {
            Action::Crash(n) => seen.insert(("crash", world.phase_name(n))),
            Action::PowerCut(n) => seen.insert(("power cut", world.phase_name(n))),
            _ => false,
        };
        let happened = world.try_action(setup, action);
        log.push(format!("{action:?} → {}", world.describe_phases()));
        happened.map_err(|broken| with_log(&broken, &log))?;
    }
    Ok((world, log))
}

fn with_log(broken: &Violation, log: &[String]) -> Violation {
    Violation(format!("{}, after\n  {}", broken.0, log.join("\n  ")))
}

/// The number of fault-free rounds within which a fleet must converge.
const MAX_ROUNDS: usize = 3_000;
/// A fleet counts as idle after this many rounds without a phase change. At ten minutes per round,
/// that is longer than the interval between two update checks.
const IDLE_ROUNDS: usize = 8;

fn run_until_converged(mut world: World, setup: &WorldConfig) -> ModelResult<()> {
    world.try_action(setup, Action::SetStoreUp(true))?;
    world.try_action(setup, Action::SetPolicy(2))?;
    let mut idle_rounds = 0;
    for _ in 0..MAX_ROUNDS {
        let before = world.describe_phases();
        run_round(&mut world, setup, idle_rounds)?;
        let is_idle = world.check_no_node_is_stuck().is_ok() && world.describe_phases() == before;
        idle_rounds = if is_idle { idle_rounds + 1 } else { 0 };
        if idle_rounds <= IDLE_ROUNDS {
            continue;
        }
        if world.check_converged(setup).is_ok() {
            return check_final_releases(&world, setup);
        }
        world.admin_fixes_or_resumes(setup)?;
        idle_rounds = 0;
    }
    world.check_no_node_is_stuck()?;
    world.check_converged(setup)?;
    Err(Violation(format!("no convergence after {MAX_ROUNDS} rounds: {}", world.describe_phases())))
}

/// Performs each fault-free action once, then advances the clock to the next wake-up, or by ten
/// minutes if the fleet is idle.
fn run_round(world: &mut World, setup: &WorldConfig, idle_rounds: usize) -> ModelResult<()> {
    for n in 0..world.nodes.len() {
        if !world.holds_slot(n) {
            world.try_action(setup, Action::Unlock(n))?;
        }
        world.try_action(setup, Action::Start(n))?;
        let ids: Vec<_> = world.nodes[n].agent.in_flight.iter().map(|flight| flight.id).collect();
        for id in ids {
            world.try_action(setup, Action::Execute(n, id))?;
            world.try_action(setup, Action::UnitEnds(n, true))?;
            world.try_action(setup, Action::Deliver(n, id))?;
        }
        world.try_action(setup, Action::UnitEnds(n, true))?;
        world.try_action(setup, Action::DownloadEnds(n))?;
        world.try_action(setup, Action::Reboot(n))?;
        world.try_action(setup, Action::Recover(n))?;
    }
    let wakeups = (0..world.nodes.len()).map(|n| {
        let now = world.now(n);
        next_wakeup(&world.nodes[n].agent.state, now).0 - now.mono.0
    });
    let next = wakeups.min().unwrap_or(0).max(1);
    world.try_action(setup, Action::Advance(if idle_rounds > 0 { 600_000 } else { next }))?;
    Ok(())
}

/// Checks that each node has installed the newest release unless that is denied or quarantined, and
/// has not skipped a needed reboot.
fn check_final_releases(world: &World, setup: &WorldConfig) -> ModelResult<()> {
    for (n, node) in world.nodes.iter().enumerate() {
        let newest = machine::release_by_version(&setup.releases, world.newest_version).unwrap();
        let denied = node.agent.state.denied.contains_key(&newest.plan.id)
            || node.agent.state.quarantine.refusal(&Change::from(&newest.plan)).is_some();
        if node.machine.installed < world.newest_version && !denied {
            return Err(Violation(format!(
                "{} never gets release {}",
                node_name(n),
                world.newest_version
            )));
        }
        if node.machine.needs_reboot && node.agent.state.rebooted_for.is_empty() {
            return Err(Violation(format!("{} never reboots", node_name(n))));
        }
    }
    Ok(())
}

/// Returns the proptest settings. `PROPTEST_CASES` overrides the number of simulations.
fn config() -> ProptestConfig {
    let cases_from_env =
        std::env::var_os("PROPTEST_CASES").map(|_| ProptestConfig::default().cases);
    ProptestConfig {
        cases: cases_from_env.unwrap_or(100),
        max_shrink_iters: 20_000,
        max_shrink_time: 20_000,
        failure_persistence: Some(Box::new(FileFailurePersistence::WithSource("regressions"))),
        ..ProptestConfig::default()
    }
}

fn check_simulation(simulation: &Simulation) -> Result<(), TestCaseError> {
    run_simulation(simulation, checked_implementation())
        .map_err(|broken| TestCaseError::fail(broken.0))
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn one_node_keeps_invariants_and_converges(simulation in simulations(1..2, 300)) {
        check_simulation(&simulation)?;
    }

    #[test]
    fn small_fleets_keep_invariants_and_converge(simulation in simulations(2..4, 500)) {
        check_simulation(&simulation)?;
    }
}

#[test]
fn image_is_tried_once_and_then_kept_or_rolled_back() {
    for (bad, boots, installed) in [(false, 2, 1), (true, 3, 0)] {
        let simulation = Simulation {
            nodes: 1,
            max_slots: 1,
            releases: vec![(false, bad, true)],
            start_offset_secs: 3600,
            fault_level: 0,
            choices: Vec::new(),
        };
        let setup = world_config(&simulation, checked_implementation());
        let fresh = State::new("nonce".to_owned(), boot(1), now(NIGHT, 0));
        let mut world = World::new(&setup, vec![fresh], 1, 0);
        for _ in 0..400 {
            run_round(&mut world, &setup, 0).unwrap();
        }
        let machine = &world.nodes[0].machine;
        assert_eq!((machine.boot, machine.installed, machine.on_trial), (boots, installed, false));
        assert_eq!(world.slots.halt.is_some(), bad);
    }
}

#[test]
fn an_update_that_has_failed_after_a_requested_reboot_is_tried_again_with_a_reboot() {
    let simulation = Simulation {
        nodes: 1,
        max_slots: 1,
        releases: vec![(false, false, false)],
        start_offset_secs: 3600,
        fault_level: 0,
        choices: Vec::new(),
    };
    let setup = world_config(&simulation, checked_implementation());
    let fresh = State::new("nonce".to_owned(), boot(1), now(NIGHT, 0));
    let mut world = World::new(&setup, vec![fresh], 1, 0);
    world.try_action(&setup, Action::Halt).unwrap();
    (0..20).for_each(|_| run_round(&mut world, &setup, 0).unwrap());
    for action in [Action::AdminRequest(0, AdminRequest::Reboot { now: true }), Action::Resume] {
        world.try_action(&setup, action).unwrap();
    }
    for _ in 0..600 {
        // No health check can run after the first reboot.
        if world.phase_name(0) == "verifying"
            && world.nodes[0].agent.state.denied.is_empty()
            && world.nodes[0].machine.boot == 2
            && world.nodes[0].agent.state.quarantine.retries.is_empty()
        {
            world.try_action(&setup, Action::Advance(3_600_000)).unwrap();
            let id = world.nodes[0].agent.in_flight[0].id;
            for action in
                [Action::InjectFault(0, id, EffectFault::NotExecuted), Action::Deliver(0, id)]
            {
                world.try_action(&setup, action).unwrap();
            }
        } else {
            run_round(&mut world, &setup, 0).unwrap();
        }
    }
    run_until_converged(world, &setup).unwrap();
}

/// Generates simulations from a fixed seed, so that they are identical in every test run.
fn seeded_simulations(count: usize) -> impl Iterator<Item = Simulation> {
    let mut runner = TestRunner::deterministic();
    let strategy = simulations(1..2, 400);
    (0..count).map(move |_| strategy.new_tree(&mut runner).unwrap().current())
}

#[test]
fn simulations_inject_crashes_and_power_cuts_in_every_phase() {
    let mut seen = CrashCoverage::new();
    let phases = |seen: &CrashCoverage, kind: &str| -> BTreeSet<&str> {
        seen.iter().filter(|(fault, _)| *fault == kind).map(|(_, phase)| *phase).collect()
    };
    let kinds = ["crash", "power cut"];
    for simulation in seeded_simulations(5000) {
        run_random_actions(
            &simulation,
            &world_config(&simulation, checked_implementation()),
            &mut seen,
        )
        .unwrap();
        if kinds.iter().all(|kind| phases(&seen, kind).len() == PHASE_COUNT) {
            return;
        }
    }
    let found = kinds.map(|kind| phases(&seen, kind));
    panic!("crashes and power cuts hit only {found:?}, not all {PHASE_COUNT} phases");
}

/// Mutation test: the simulations prove nothing unless they detect deliberately broken agents.
#[test]
fn simulations_detect_mutant_agents() {
    let forgets_reboot_requests: Implementation = Implementation {
        step: |state, policy, now, event| {
            let mut state = state.clone();
            if let Phase::Releasing { .. } = state.phase {
                state.request = None;
            }
            step(&state, policy, now, event)
        },
        ..checked_implementation()
    };
    let mistakes_restarts_for_reboots = Implementation {
        resume: |mut state, boot, policy, now| {
            if let Phase::Rebooting { boot, .. } = &mut state.phase {
                boot.0.clear();
            }
            state.boot_id.0.clear();
            resume_from_stored_state(state, boot, policy, now)
        },
        ..checked_implementation()
    };
    let never_retries = Implementation {
        step: |state, policy, now, event| {
            let mut result = step(state, policy, now, event);
            if let PhaseEffectStatus::Later { at, .. } = &mut result.state.task {
                *at = at.plus(Duration::from_secs(1_000_000_000));
            }
            result
        },
        ..checked_implementation()
    };
    let skips_verification = Implementation {
        step: |state, policy, now, event| {
            let mut result = step(state, policy, now, event);
            if let Phase::Verifying { job, .. } = result.state.phase.clone() {
                result.state.phase = Phase::Confirming { job };
            }
            result
        },
        ..checked_implementation()
    };
    let mutants =
        [forgets_reboot_requests, mistakes_restarts_for_reboots, never_retries, skips_verification];
    for (n, rules) in mutants.into_iter().enumerate() {
        let found = seeded_simulations(1000)
            .position(|simulation| run_simulation(&simulation, rules).is_err());
        println!("mutant {n} was detected in simulation {found:?}");
        assert!(found.is_some(), "mutant {n} was not detected");
    }
}

#[test]
fn fault_free_simulation_installs_and_reboots() {
    // Sanity check for the other tests: the same helpers do drive a fleet through a complete
    // update.
    let simulation = Simulation {
        nodes: 2,
        max_slots: 1,
        releases: vec![(true, false, false)],
        start_offset_secs: 3600,
        fault_level: 0,
        choices: Vec::new(),
    };
    let setup = world_config(&simulation, checked_implementation());
    let fresh = State::new("nonce".to_owned(), boot(1), now(NIGHT, 0));
    let mut world = World::new(&setup, vec![fresh; 2], 1, 0);
    let mut seen = std::collections::BTreeSet::new();
    for _ in 0..200 {
        run_round(&mut world, &setup, 0).unwrap();
        seen.extend(world.nodes.iter().map(|node| node.agent.state.phase.name()));
    }
    let boots: Vec<u32> = world.nodes.iter().map(|node| node.machine.boot).collect();
    assert_eq!(
        boots,
        [2, 3],
        "each node reboots once, and the second needs an extra boot to install the update"
    );
    assert!(world.nodes.iter().all(|node| node.machine.installed == 1));
    world.check_converged(&setup).unwrap();
    assert_eq!(
        seen.len(),
        14,
        "every phase except the short-lived and the failure phases: {seen:?}"
    );
}
