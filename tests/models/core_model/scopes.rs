//! The fleet configurations that the model checker searches, with one test for each.

use std::time::Duration;

use lockkeeper_core::{
    cycle::{
        policy::Policy,
        state::{Request, State},
    },
    window::Schedule,
};
use support::builders::{NIGHT, now, policy, quiet, rollback_request, staged};

use super::explore::{Found, explore};
use crate::{
    chances::Luck,
    machine::{Release, image, release},
    world::{Rules, Setup, World, name},
};

/// The bounds of one search: the fleet, its releases, and the faults that may be injected.
pub struct Scope {
    pub nodes: usize,
    pub max: u32,
    pub releases: Vec<Release>,
    /// The state in which every node's agent starts.
    pub start: State,
    pub luck: Luck,
    pub budget: u8,
    pub supply: bool,
    /// Nodes roll back a release that failed.
    pub roll_back: bool,
    /// Nodes install releases during a dedicated boot.
    pub at_boot: bool,
    /// Convergence is checked from about one in this many states.
    pub sample: u64,
}

impl Default for Scope {
    /// Returns a scope with one node that has staged a good release, which needs a reboot.
    fn default() -> Self {
        let releases = vec![release(1, true, false)];
        Self {
            nodes: 1,
            max: 1,
            start: has_staged(&releases),
            releases,
            luck: Luck::default(),
            budget: 0,
            supply: false,
            roll_back: true,
            at_boot: false,
            sample: 1,
        }
    }
}

/// Returns the state of an agent that has staged the first release.
pub fn has_staged(releases: &[Release]) -> State {
    let mut state = staged(now(NIGHT, 0));
    state.staged.as_mut().unwrap().plan = releases[0].plan.clone();
    state
}

/// Returns a scope with one node that has staged a release and then finds a newer one.
pub fn newer_release() -> Scope {
    let releases = vec![release(1, false, false), release(2, false, false)];
    Scope { start: has_staged(&releases), releases, supply: true, ..Scope::default() }
}

/// Returns the state of an agent with a pending reboot request from an admin.
pub fn asked() -> State {
    let at = now(NIGHT, 0);
    let mut state = quiet(at);
    state.request = Some(Request { at: at.wall, now: false, rehearsal: false });
    state
}

/// Returns a scope with one node that runs the first release and has a pending rollback request.
fn requested_rollback() -> Scope {
    let scope = Scope::default();
    let rollback = Some(rollback_request(scope.releases[0].plan.id.clone(), false));
    Scope { start: State { rollback, ..quiet(now(NIGHT, 0)) }, ..scope }
}

fn policies(n: usize, scope: &Scope) -> [Policy; 3] {
    let (roll_back, at_boot) = (scope.roll_back, scope.at_boot);
    let nightly = Policy { verify_settle: Duration::ZERO, roll_back, at_boot, ..policy(&name(n)) };
    let off = Policy { act: false, ..nightly.clone() };
    let always = Policy { schedule: Schedule::default(), ..nightly.clone() };
    [nightly, off, always]
}

pub fn search(scope: &Scope, rules: Rules) -> Found {
    let setup = Setup {
        rules,
        releases: scope.releases.clone(),
        policies: (0..scope.nodes).map(|n| policies(n, scope)).collect(),
        supply: scope.supply,
        finite: true,
        audit: |_, _, _| Ok(()),
    };
    let states = vec![scope.start.clone(); scope.nodes];
    explore(&setup, World::new(&setup, states, scope.max, scope.budget), scope.luck, scope.sample)
}

/// Adjusts a test's fault budget, since each extra fault multiplies the number of states.
/// `MODEL_DEEPER` adds one fault, and `MODEL_QUICK` removes one if the budget is above one.
fn budget(usual: u8) -> u8 {
    let is_set = |name| std::env::var_os(name).is_some();
    usual + u8::from(is_set("MODEL_DEEPER")) - u8::from(is_set("MODEL_QUICK") && usual > 1)
}

fn holds(what: &str, scope: Scope) {
    let scope = &Scope { budget: budget(scope.budget), ..scope };
    let found = search(scope, Rules::real());
    println!("{what}: {} states, {} steps", found.states, found.steps);
    if let Some((broken, way)) = found.violation {
        panic!("{what}: {}\n  {}", broken.0, way.join("\n  "));
    }
    assert!(found.states > 50, "{what}: only {} states", found.states);
}

fn mishaps() -> Luck {
    Luck { asks: false, force: false, ..Luck::all() }
}

fn bad() -> Vec<Release> {
    vec![release(1, true, true)]
}

fn without_reboot() -> Vec<Release> {
    vec![release(1, false, false)]
}

#[test]
fn one_node_survives_any_three_mishaps() {
    holds("one node", Scope { luck: mishaps(), budget: 3, ..Scope::default() });
}

#[test]
fn one_node_that_updates_at_boot_survives_any_three_mishaps() {
    let scope = Scope { at_boot: true, ..Scope::default() };
    holds("one node, at boot", Scope { luck: mishaps(), budget: 3, ..scope });
}

#[test]
fn one_node_with_a_bad_release_at_boot_goes_back_and_halts() {
    let scope = Scope { releases: bad(), at_boot: true, ..Scope::default() };
    holds("one node, bad, at boot", Scope { luck: mishaps(), budget: 2, ..scope });
}

#[test]
fn one_node_that_updates_at_boot_and_is_asked_for_a_reboot_makes_it_once() {
    let luck = Luck { force: false, ..Luck::all() };
    let mut start = asked();
    start.staged = has_staged(&without_reboot()).staged;
    let scope = Scope { start, releases: without_reboot(), at_boot: true, ..Scope::default() };
    holds("one node, reboot requested, at boot", Scope { luck, budget: 2, ..scope });
}

#[test]
fn one_node_that_tries_a_system_survives_any_three_mishaps() {
    let releases = vec![image(1, false)];
    let scope = Scope { start: has_staged(&releases), releases, ..Scope::default() };
    holds("one node, image", Scope { luck: mishaps(), budget: 3, ..scope });
}

#[test]
fn one_node_leaves_a_bad_system_and_halts_whatever_is_configured() {
    for roll_back in [true, false] {
        let releases = vec![image(1, true)];
        let start = has_staged(&releases);
        let scope = Scope { releases, start, roll_back, ..Scope::default() };
        holds("one node, bad image", Scope { luck: mishaps(), budget: 2, ..scope });
    }
}

#[test]
fn two_nodes_stop_a_bad_system_at_the_first() {
    let releases = vec![image(1, true)];
    let scope = Scope { start: has_staged(&releases), releases, nodes: 2, ..Scope::default() };
    holds("two nodes, bad image", Scope { luck: mishaps(), budget: 1, sample: 8, ..scope });
}

#[test]
fn one_node_survives_mishaps_and_admins() {
    holds("one node, admins", Scope { luck: Luck::all(), budget: 2, ..Scope::default() });
}

#[test]
fn one_node_that_is_asked_for_a_reboot_makes_it_once() {
    let luck = Luck { force: false, ..Luck::all() };
    let scope = Scope { start: asked(), releases: without_reboot(), ..Scope::default() };
    holds("one node, reboot requested", Scope { luck, budget: 3, ..scope });
}

#[test]
fn one_node_checks_and_stages_for_itself() {
    let scope = Scope { supply: true, start: quiet(now(NIGHT, 0)), ..Scope::default() };
    holds("one node, checks", Scope { luck: mishaps(), budget: 2, ..scope });
}

#[test]
fn one_node_is_never_drained_for_a_download() {
    let scope = Scope { roll_back: false, sample: 8, ..newer_release() };
    holds("one node, downloads", Scope { luck: mishaps(), budget: 2, ..scope });
}

#[test]
fn one_node_with_a_bad_release_keeps_its_slot_and_halts() {
    let scope = Scope { releases: bad(), roll_back: false, ..Scope::default() };
    holds("one node, bad release, no rollback", Scope { luck: mishaps(), budget: 3, ..scope });
}

#[test]
fn one_node_with_a_bad_release_goes_back_and_halts() {
    let scope = Scope { releases: bad(), ..Scope::default() };
    holds("one node, bad release", Scope { luck: mishaps(), budget: 3, ..scope });
}

#[test]
fn one_node_without_a_reboot_survives_any_three_mishaps() {
    let scope = Scope { releases: without_reboot(), ..Scope::default() };
    holds("one node, no reboot", Scope { luck: mishaps(), budget: 3, ..scope });
}

#[test]
fn one_node_rolls_back_on_request_despite_mishaps_and_admins() {
    holds("one node, rollback", Scope { luck: mishaps(), budget: 3, ..requested_rollback() });
    holds(
        "one node, rollback, admins",
        Scope { luck: Luck::all(), budget: 2, ..requested_rollback() },
    );
}

#[test]
fn two_nodes_roll_back_on_request_one_at_a_time() {
    let scope = Scope { nodes: 2, luck: mishaps(), budget: 1, sample: 8, ..requested_rollback() };
    holds("two nodes, rollback", scope);
}

#[test]
fn two_nodes_survive_any_two_mishaps() {
    holds(
        "two nodes",
        Scope { nodes: 2, luck: mishaps(), budget: 2, sample: 16, ..Scope::default() },
    );
}

#[test]
fn two_nodes_survive_admins() {
    holds(
        "two nodes, admins",
        Scope { nodes: 2, luck: Luck::all(), budget: 1, sample: 8, ..Scope::default() },
    );
}

#[test]
fn two_nodes_at_once_survive_a_mishap() {
    holds(
        "two nodes at once",
        Scope { nodes: 2, max: 2, luck: mishaps(), budget: 1, sample: 8, ..Scope::default() },
    );
}

#[test]
fn two_nodes_stop_a_bad_release_at_the_first() {
    let scope = Scope {
        nodes: 2,
        releases: bad(),
        luck: mishaps(),
        budget: 2,
        sample: 8,
        ..Scope::default()
    };
    holds("two nodes, bad release", scope);
}

#[test]
fn three_nodes_survive_a_mishap() {
    holds(
        "three nodes",
        Scope { nodes: 3, luck: mishaps(), budget: 1, sample: 8, ..Scope::default() },
    );
}

#[test]
fn three_nodes_with_two_slots_are_never_all_down() {
    holds(
        "three nodes, two at once",
        Scope { nodes: 3, max: 2, luck: mishaps(), budget: 0, sample: 8, ..Scope::default() },
    );
}

#[test]
fn three_nodes_stop_a_bad_release_at_the_first() {
    let scope = Scope {
        nodes: 3,
        releases: bad(),
        luck: mishaps(),
        budget: 1,
        sample: 8,
        ..Scope::default()
    };
    holds("three nodes, bad release", scope);
}
