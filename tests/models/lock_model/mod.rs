//! Model checking of the lock protocol for one to three nodes in one or two groups. The production
//! decisions (`core::lock::turn`) run against a model of etcd in which responses are lost, writes
//! arrive late, agents crash, leases expire and admins intervene.
//!
//! Admissions are checked with the same rules as histories of a real etcd
//! (`support/trace/rules.rs`). `MODEL_DEEPER=1` allows one more fault in each search.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]

mod real;
mod same;
mod store;
mod world;

use std::collections::hash_map::{DefaultHasher, Entry};
use std::collections::{HashMap, HashSet, VecDeque};
use std::hash::{Hash as _, Hasher as _};

use store::{Cast, Mutant};
use world::{Action, World};

/// The node id and the groups of each agent process, and the total number of groups.
type Scope = (Vec<(u8, Vec<usize>)>, usize);

fn two_in_one() -> Scope {
    (vec![(0, vec![0]), (1, vec![0])], 1)
}

/// The first node is in both groups, and shares each group with one other node.
fn three_in_two() -> Scope {
    (vec![(0, vec![0, 1]), (1, vec![1]), (2, vec![0])], 2)
}

fn two_across_two() -> Scope {
    (vec![(0, vec![0, 1]), (1, vec![0, 1])], 2)
}

/// A machine and its clone, which have the same node id.
fn a_clone() -> Scope {
    (vec![(0, vec![0]), (0, vec![0])], 1)
}

struct Found {
    states: usize,
    broken: Option<(String, Vec<Action>)>,
}

struct Search<'a> {
    cast: &'a Cast,
    root: World,
    seen: HashMap<u64, Option<(u64, Action)>>,
    /// Fingerprints of the worlds from which every process is known to finish.
    good: HashSet<u64>,
}

fn fingerprint(world: &World) -> u64 {
    let mut hasher = DefaultHasher::new();
    world.hash(&mut hasher);
    hasher.finish()
}

fn after(cast: &Cast, world: &World, action: Action) -> Result<World, String> {
    let mut next = world.clone();
    next.take(cast, action)?;
    Ok(next.canonical())
}

/// Explores every world that is reachable in a topology with at most `max_faults` faults.
fn search((procs, groups): Scope, mishaps: u8, mutant: Mutant) -> Found {
    // With three nodes, reordered watch events make the state space too large.
    let hears_by_half = procs.len() < 3;
    let cast = Cast { procs, hears_by_half, mutant };
    let deeper = u8::from(std::env::var_os("MODEL_DEEPER").is_some());
    let root = World::new(&cast, groups, mishaps + deeper).canonical();
    let seen = HashMap::from([(fingerprint(&root), None)]);
    let mut search = Search { cast: &cast, root: root.clone(), seen, good: HashSet::new() };
    let mut queue = VecDeque::from([root]);
    while let Some(world) = queue.pop_front() {
        if let Err(broken) = search.expand(&world, &mut queue) {
            return Found { states: search.seen.len(), broken: Some(broken) };
        }
    }
    Found { states: search.seen.len(), broken: None }
}

impl Search<'_> {
    fn expand(
        &mut self,
        world: &World,
        queue: &mut VecDeque<World>,
    ) -> Result<(), (String, Vec<Action>)> {
        let from = fingerprint(world);
        // Delayed writes may still arrive or may be lost, so the world must converge in both cases.
        let lost = World { flying: Vec::new(), ..world.clone() }.canonical();
        for world in [world, &lost] {
            self.ends_well(world).map_err(|why| (why, self.way(from, None)))?;
        }
        for action in world.actions(self.cast) {
            let next = after(self.cast, world, action)
                .map_err(|why| (why, self.way(from, Some(action))))?;
            if let Entry::Vacant(place) = self.seen.entry(fingerprint(&next)) {
                place.insert(Some((from, action)));
                queue.push_back(next);
            }
        }
        Ok(())
    }

    /// Checks that every process finishes if no further fault happens. A waiter wakes up only for
    /// the events that it watches.
    fn ends_well(&mut self, world: &World) -> Result<(), String> {
        let mut world = World { mishaps: 0, ..world.clone() };
        let mut way = Vec::new();
        loop {
            let here = fingerprint(&world);
            if self.good.contains(&here) {
                break;
            }
            if way.contains(&here) {
                return Err("livelock: the processes repeat the same states forever".to_owned());
            }
            way.push(here);
            match world.fair(self.cast) {
                Some(action) => world = after(self.cast, &world, action)?,
                None if world.at_rest() => break,
                None => return Err(format!("deadlock: no process can make progress: {:?}", world.procs)),
            }
        }
        self.good.extend(way);
        Ok(())
    }

    fn way(&self, mut from: u64, last: Option<Action>) -> Vec<Action> {
        let mut way: Vec<Action> = last.into_iter().collect();
        while let Some(Some((before, action))) = self.seen.get(&from) {
            way.push(*action);
            from = *before;
        }
        assert_eq!(from, fingerprint(&self.root));
        way.reverse();
        way
    }
}

fn holds(scope: Scope, mishaps: u8) {
    let found = search(scope, mishaps, Mutant::None);
    if let Some((why, way)) = found.broken {
        panic!("{why}, after\n{way:#?}");
    }
    assert!(found.states > 100, "the search visited only {} states, too few to be meaningful", found.states);
}

#[test]
fn two_nodes_in_one_group_share_its_slot() {
    holds(two_in_one(), 2);
}

#[test]
fn three_nodes_in_two_groups_share_the_slots() {
    holds(three_in_two(), 1);
}

#[test]
fn two_nodes_in_the_same_two_groups_share_the_slots() {
    holds(two_across_two(), 1);
}

#[test]
fn a_cloned_node_never_shares_a_slot_with_its_original() {
    holds(a_clone(), 2);
}

#[test]
fn every_deliberate_mistake_is_found() {
    for (mutant, scope, mishaps) in [
        (Mutant::NoTicketGuard, two_in_one(), 2),
        (Mutant::NoSlotsGuard, two_in_one(), 2),
        (Mutant::IgnoresSettle, two_in_one(), 2),
        (Mutant::NoSettleGuard, two_in_one(), 2),
        (Mutant::NoHaltGuard, two_in_one(), 2),
        (Mutant::NoReadBack, two_in_one(), 2),
        (Mutant::GroupByGroup, two_across_two(), 0),
        (Mutant::AnybodyTries, three_in_two(), 0),
        (Mutant::KeepsAPart, two_across_two(), 2),
        (Mutant::ReleasesAnybody, a_clone(), 2),
    ] {
        let found = search(scope, mishaps, mutant);
        let (why, way) = found.broken.unwrap_or_else(|| panic!("mutant {mutant:?} was not detected"));
        let way: Vec<_> = way.iter().map(|action| format!("{action:?}")).collect();
        println!("{mutant:?}: {why}, after\n  {}", way.join("\n  "));
    }
}
