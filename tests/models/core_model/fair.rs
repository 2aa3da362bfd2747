//! The liveness check: once faults stop, a fleet must finish its work and release all slots.

use std::collections::HashSet;

use crate::world::{Action, Outcomes, Setup, Violation, World};

/// The number of fault-free rounds within which every fleet must converge.
const ROUNDS: usize = 400;

/// Fingerprints of the worlds that are already known to converge.
pub type Good = HashSet<u64>;

/// Runs fault-free rounds until the world stops changing, then lets an admin fix failed nodes and
/// resume the group. Fails unless all nodes end up idle with every slot free.
pub fn ends_well(mut world: World, setup: &Setup, good: &mut Good) -> Outcomes<()> {
    world.budget = 0;
    let mut trail = Vec::new();
    for _ in 0..ROUNDS {
        let before = world.fingerprint();
        if good.contains(&before) {
            good.extend(trail);
            return Ok(());
        }
        trail.push(before);
        for late in [false, true] {
            if world.fingerprint() == before {
                round(&mut world, setup, late)?;
            }
        }
        if world.fingerprint() == before {
            world.rests()?;
            if !admin(&mut world, setup)? {
                world.is_quiet(setup)?;
                good.extend(trail);
                return Ok(());
            }
        }
    }
    Err(Violation(format!("no convergence after {ROUNDS} rounds: {}", world.phases())))
}

/// Performs each fault-free action once. If `late` is set, effect outcomes arrive after every
/// timeout has expired.
fn round(world: &mut World, setup: &Setup, late: bool) -> Outcomes<()> {
    world.act(setup, Action::Window(true))?;
    world.act(setup, Action::Policy(0))?;
    for n in 0..world.nodes.len() {
        if !world.holds(n) {
            // An admin who locked the node manually eventually unlocks it.
            world.act(setup, Action::Unlock(n))?;
        }
        world.act(setup, Action::Start(n))?;
        let ids: Vec<_> = world.nodes[n].agent.flight.iter().map(|flight| flight.id).collect();
        for id in ids {
            world.act(setup, Action::Carry(n, id))?;
            world.act(setup, Action::UnitEnds(n, true))?;
            let deliver = if late { Action::DeliverLate(n, id) } else { Action::Deliver(n, id) };
            world.act(setup, deliver)?;
        }
        world.act(setup, Action::UnitEnds(n, true))?;
        world.act(setup, Action::DownloadEnds(n))?;
        world.act(setup, Action::Reboot(n))?;
        world.act(setup, Action::Recover(n))?;
        world.act(setup, Action::Deadline(n))?;
    }
    Ok(())
}

/// Lets an admin fix or resume a fleet that makes no more progress. Returns false if that changed
/// nothing.
fn admin(world: &mut World, setup: &Setup) -> Outcomes<bool> {
    let before = world.fingerprint();
    world.admin_helps(setup)?;
    Ok(world.fingerprint() != before)
}
