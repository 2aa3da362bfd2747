//! The liveness check: once faults stop, a fleet must finish its work and release all slots.

use std::collections::{HashMap, HashSet};

use crate::world::{Action, ModelResult, Violation, World, WorldConfig};

/// The number of fault-free rounds within which every fleet must converge.
const MAX_ROUNDS: usize = 400;

/// Fingerprints of the worlds that are already known to converge.
pub type ConvergingStates = HashSet<u64>;

/// Runs fault-free rounds until the world stops changing, then lets an admin fix failed nodes and
/// resume the group. Fails unless all nodes end up idle with every slot free.
pub fn check_convergence(
    mut world: World,
    setup: &WorldConfig,
    converging: &mut ConvergingStates,
) -> ModelResult<()> {
    world.fault_budget = 0;
    let mut trail = Vec::new();
    for _ in 0..MAX_ROUNDS {
        let before = world.fingerprint();
        if converging.contains(&before) {
            converging.extend(trail);
            return Ok(());
        }
        trail.push(before);
        for late in [false, true] {
            if world.fingerprint() == before {
                run_round(&mut world, setup, late)?;
            }
        }
        if world.fingerprint() == before {
            world.check_no_node_is_stuck()?;
            if !try_admin_repair(&mut world, setup)? && !world.pass_reboot_interval() {
                world.check_converged(setup)?;
                converging.extend(trail);
                return Ok(());
            }
        }
    }
    Err(Violation(format!("no convergence after {MAX_ROUNDS} rounds: {}", world.describe_phases())))
}

/// Runs fault-free rounds, without an admin, until the world stops changing, and has it judged. `known` has the
/// results by fingerprint.
pub fn judge_at_rest<T: Copy>(
    mut world: World,
    setup: &WorldConfig,
    known: &mut HashMap<u64, T>,
    judge: impl Fn(&World) -> ModelResult<T>,
) -> ModelResult<T> {
    world.fault_budget = 0;
    let mut trail = Vec::new();
    let result = loop {
        let before = world.fingerprint();
        if let Some(result) = known.get(&before) {
            break *result;
        }
        trail.push(before);
        for late in [false, true] {
            if world.fingerprint() == before {
                run_round(&mut world, setup, late)?;
            }
        }
        if world.fingerprint() == before || trail.len() == MAX_ROUNDS {
            break judge(&world)?;
        }
    };
    known.extend(trail.into_iter().map(|fingerprint| (fingerprint, result)));
    Ok(result)
}

/// Performs each fault-free action once. If `late` is set, effect outcomes arrive after every
/// timeout has expired.
fn run_round(world: &mut World, setup: &WorldConfig, late: bool) -> ModelResult<()> {
    world.try_action(setup, Action::SetWindowOpen(true))?;
    world.try_action(setup, Action::SetPolicy(0))?;
    for n in 0..world.nodes.len() {
        if !world.holds_slot(n) {
            // An admin who locked the node manually eventually unlocks it.
            world.try_action(setup, Action::Unlock(n))?;
        }
        world.try_action(setup, Action::Start(n))?;
        let ids: Vec<_> = world.nodes[n].agent.in_flight.iter().map(|flight| flight.id).collect();
        for id in ids {
            world.try_action(setup, Action::Execute(n, id))?;
            world.try_action(setup, Action::UnitEnds(n, true))?;
            let deliver = if late { Action::DeliverLate(n, id) } else { Action::Deliver(n, id) };
            world.try_action(setup, deliver)?;
        }
        world.try_action(setup, Action::UnitEnds(n, true))?;
        world.try_action(setup, Action::DownloadEnds(n))?;
        world.try_action(setup, Action::Reboot(n))?;
        world.try_action(setup, Action::Recover(n))?;
        world.try_action(setup, Action::Deadline(n))?;
    }
    Ok(())
}

/// Lets an admin fix or resume a fleet that makes no more progress. Returns false if that changed
/// nothing.
fn try_admin_repair(world: &mut World, setup: &WorldConfig) -> ModelResult<bool> {
    let before = world.fingerprint();
    world.admin_fixes_or_resumes(setup)?;
    Ok(world.fingerprint() != before)
}
