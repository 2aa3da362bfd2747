//! Breadth-first search of all worlds that are reachable from an initial world.

use std::collections::{HashMap, VecDeque};

use super::liveness;
use crate::{
    next_actions::{self, FaultKinds},
    world::{Action, Violation, World, WorldConfig},
};

/// A further check that every reachable world must pass.
pub type WorldCheck = fn(&World, &WorldConfig) -> Result<(), Violation>;

pub struct SearchResult {
    pub states: usize,
    pub steps: usize,
    /// The first invariant violation, and the shortest sequence of actions that leads to it.
    pub violation: Option<(Violation, Vec<String>)>,
}

struct Search<'a> {
    setup: &'a WorldConfig,
    /// Convergence is checked from about one in this many states.
    liveness_interval: u64,
    check_world: WorldCheck,
    root: World,
    /// Maps each visited world's fingerprint to the predecessor and the action that first reached
    /// it.
    seen: HashMap<u64, Option<(u64, Action)>>,
    converging: liveness::ConvergingStates,
    steps: usize,
}

/// Explores every world reachable from `root`, and stops at the first violation. Checks convergence
/// from about one in `liveness_interval` states.
pub fn explore(
    setup: &WorldConfig,
    root: World,
    faults: FaultKinds,
    liveness_interval: u64,
    check_world: WorldCheck,
) -> SearchResult {
    let mut search = Search {
        setup,
        liveness_interval,
        check_world,
        seen: HashMap::from([(root.fingerprint(), None)]),
        root: root.clone(),
        converging: liveness::ConvergingStates::new(),
        steps: 0,
    };
    let mut queue = VecDeque::from([root]);
    let mut violation = None;
    while let Some(world) = queue.pop_front() {
        if let Err((broken, path)) = search.expand(&world, faults, &mut queue) {
            violation = Some((broken, path));
            break;
        }
    }
    SearchResult { states: search.seen.len(), steps: search.steps, violation }
}

impl Search<'_> {
    fn expand(
        &mut self,
        world: &World,
        faults: FaultKinds,
        queue: &mut VecDeque<World>,
    ) -> Result<(), (Violation, Vec<String>)> {
        let from = world.fingerprint();
        (self.check_world)(world, self.setup).map_err(|broken| (broken, self.path_to(from)))?;
        if from.is_multiple_of(self.liveness_interval) {
            liveness::check_convergence(world.clone(), self.setup, &mut self.converging)
                .map_err(|broken| (broken, self.path_to(from)))?;
        }
        let mut next: Vec<(Action, u8)> =
            next_actions::fault_free_actions(world).into_iter().map(|action| (action, 0)).collect();
        next.extend((0..world.nodes.len()).map(|n| (Action::Deadline(n), 0)));
        if world.fault_budget > 0 {
            next.extend(
                next_actions::fault_actions(world, faults).into_iter().map(|action| (action, 1)),
            );
        }
        for (action, cost) in next {
            let mut after = world.clone();
            after.fault_budget -= cost;
            let happened = after.try_action(self.setup, action).map_err(|broken| {
                let mut path = self.path_to(from);
                path.push(format!("{action:?}"));
                (broken, path)
            })?;
            if !happened {
                continue;
            }
            self.steps += 1;
            let to = after.fingerprint();
            if let std::collections::hash_map::Entry::Vacant(entry) = self.seen.entry(to) {
                entry.insert(Some((from, action)));
                queue.push_back(after);
            }
        }
        Ok(())
    }

    /// Returns the actions that lead to the world with fingerprint `to`, each with the nodes'
    /// resulting phases.
    fn path_to(&self, to: u64) -> Vec<String> {
        let mut actions = Vec::new();
        let mut current = to;
        while let Some(Some((from, action))) = self.seen.get(&current) {
            actions.push(*action);
            current = *from;
        }
        let mut world = self.root.clone();
        let mut path = Vec::new();
        for action in actions.into_iter().rev() {
            world.try_action(self.setup, action).unwrap();
            path.push(format!("{action:?} → {}", world.describe_phases()));
        }
        path
    }
}
