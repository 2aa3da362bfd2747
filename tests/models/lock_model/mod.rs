//! Model checking of the lock protocol for one to three nodes in one or two groups. The production
//! decisions (`core::lock::turn`) run against a model of etcd in which responses are lost, writes
//! arrive late, agents crash, leases expire and admins intervene.
//!
//! Admissions are checked with the same rules as histories of a real etcd
//! (`support/trace/rules.rs`). `MODEL_DEEPER=1` allows one more fault in each search.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]

mod canonical;
mod convert;
mod store;
mod world;

use std::collections::hash_map::{DefaultHasher, Entry};
use std::collections::{HashMap, HashSet, VecDeque};
use std::hash::{Hash as _, Hasher as _};

use store::{ModelConfig, Mutant};
use world::{Action, World};

/// The node id and the groups of each agent process, and the total number of groups.
type Topology = (Vec<(u8, Vec<usize>)>, usize);

fn two_nodes_in_one_group() -> Topology {
    (vec![(0, vec![0]), (1, vec![0])], 1)
}

/// The first node is in both groups, and shares each group with one other node.
fn three_nodes_in_two_groups() -> Topology {
    (vec![(0, vec![0, 1]), (1, vec![1]), (2, vec![0])], 2)
}

fn two_nodes_in_both_groups() -> Topology {
    (vec![(0, vec![0, 1]), (1, vec![0, 1])], 2)
}

/// A machine and its clone, which have the same node id.
fn node_and_its_clone() -> Topology {
    (vec![(0, vec![0]), (0, vec![0])], 1)
}

struct SearchResult {
    states: usize,
    violation: Option<(String, Vec<Action>)>,
}

struct Search<'a> {
    config: &'a ModelConfig,
    root: World,
    seen: HashMap<u64, Option<(u64, Action)>>,
    /// Fingerprints of the worlds from which every process is known to finish.
    converging: HashSet<u64>,
}

fn fingerprint(world: &World) -> u64 {
    let mut hasher = DefaultHasher::new();
    world.hash(&mut hasher);
    hasher.finish()
}

fn successor(config: &ModelConfig, world: &World, action: Action) -> Result<World, String> {
    let mut next = world.clone();
    next.apply_action(config, action)?;
    Ok(next.canonical())
}

/// Explores every world that is reachable in a topology with at most `max_faults` faults.
fn search((procs, groups): Topology, max_faults: u8, mutant: Mutant) -> SearchResult {
    // With three nodes, reordered watch events make the state space too large.
    let reorder_watch_events = procs.len() < 3;
    let config = ModelConfig { procs, reorder_watch_events, mutant };
    let deeper = u8::from(std::env::var_os("MODEL_DEEPER").is_some());
    let root = World::new(&config, groups, max_faults + deeper).canonical();
    let seen = HashMap::from([(fingerprint(&root), None)]);
    let mut search =
        Search { config: &config, root: root.clone(), seen, converging: HashSet::new() };
    let mut queue = VecDeque::from([root]);
    while let Some(world) = queue.pop_front() {
        if let Err(broken) = search.expand(&world, &mut queue) {
            return SearchResult { states: search.seen.len(), violation: Some(broken) };
        }
    }
    SearchResult { states: search.seen.len(), violation: None }
}

impl Search<'_> {
    fn expand(
        &mut self,
        world: &World,
        queue: &mut VecDeque<World>,
    ) -> Result<(), (String, Vec<Action>)> {
        let from = fingerprint(world);
        // Delayed writes may still arrive or may be lost, so the world must converge in both cases.
        let lost = World { delayed_writes: Vec::new(), ..world.clone() }.canonical();
        for world in [world, &lost] {
            self.check_convergence(world).map_err(|why| (why, self.path_to(from, None)))?;
        }
        for action in world.possible_actions(self.config) {
            let next = successor(self.config, world, action)
                .map_err(|why| (why, self.path_to(from, Some(action))))?;
            if let Entry::Vacant(entry) = self.seen.entry(fingerprint(&next)) {
                entry.insert(Some((from, action)));
                queue.push_back(next);
            }
        }
        Ok(())
    }

    /// Checks that every process finishes if no further fault happens. A waiter wakes up only for
    /// the events that it watches.
    fn check_convergence(&mut self, world: &World) -> Result<(), String> {
        let mut world = World { fault_budget: 0, ..world.clone() };
        let mut visited = Vec::new();
        loop {
            let current = fingerprint(&world);
            if self.converging.contains(&current) {
                break;
            }
            if visited.contains(&current) {
                return Err("livelock: the processes repeat the same states forever".to_owned());
            }
            visited.push(current);
            match world.next_fault_free_action(self.config) {
                Some(action) => world = successor(self.config, &world, action)?,
                None if world.all_finished() => break,
                None => {
                    return Err(format!(
                        "deadlock: no process can make progress: {:?}",
                        world.procs
                    ));
                }
            }
        }
        self.converging.extend(visited);
        Ok(())
    }

    fn path_to(&self, mut from: u64, last: Option<Action>) -> Vec<Action> {
        let mut path: Vec<Action> = last.into_iter().collect();
        while let Some(Some((before, action))) = self.seen.get(&from) {
            path.push(*action);
            from = *before;
        }
        assert_eq!(from, fingerprint(&self.root));
        path.reverse();
        path
    }
}

fn assert_no_violation(topology: Topology, max_faults: u8) {
    let found = search(topology, max_faults, Mutant::None);
    if let Some((why, path)) = found.violation {
        panic!("{why}, after\n{path:#?}");
    }
    assert!(
        found.states > 100,
        "the search visited only {} states, too few to be meaningful",
        found.states
    );
}

#[test]
fn two_nodes_in_one_group_share_its_slot() {
    assert_no_violation(two_nodes_in_one_group(), 2);
}

#[test]
fn three_nodes_in_two_groups_share_the_slots() {
    assert_no_violation(three_nodes_in_two_groups(), 1);
}

#[test]
fn two_nodes_in_the_same_two_groups_share_the_slots() {
    assert_no_violation(two_nodes_in_both_groups(), 1);
}

#[test]
fn a_cloned_node_never_shares_a_slot_with_its_original() {
    assert_no_violation(node_and_its_clone(), 2);
}

#[test]
fn every_mutant_is_detected() {
    for (mutant, topology, max_faults) in [
        (Mutant::NoTicketGuard, two_nodes_in_one_group(), 2),
        (Mutant::NoSlotsGuard, two_nodes_in_one_group(), 2),
        (Mutant::IgnoresSettle, two_nodes_in_one_group(), 2),
        (Mutant::NoSettleGuard, two_nodes_in_one_group(), 2),
        (Mutant::NoHaltGuard, two_nodes_in_one_group(), 2),
        (Mutant::NoReadBack, two_nodes_in_one_group(), 2),
        (Mutant::GroupByGroup, two_nodes_in_both_groups(), 0),
        (Mutant::IgnoresQueueOrder, three_nodes_in_two_groups(), 0),
        (Mutant::KeepsPartialSlots, two_nodes_in_both_groups(), 2),
        (Mutant::ReleaseIgnoresNonce, node_and_its_clone(), 2),
    ] {
        let found = search(topology, max_faults, mutant);
        let (why, path) =
            found.violation.unwrap_or_else(|| panic!("mutant {mutant:?} was not detected"));
        let path: Vec<_> = path.iter().map(|action| format!("{action:?}")).collect();
        println!("{mutant:?}: {why}, after\n  {}", path.join("\n  "));
    }
}
