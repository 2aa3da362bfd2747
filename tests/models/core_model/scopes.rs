//! The fleet configurations that the model checker searches, with one test for each.

use std::time::Duration;

use lockkeeper_core::{
    cycle::{
        policy::{Mode, Policy},
        state::{RebootRequest, State},
    },
    window::MaintenanceSchedule,
};
use support::builders::{NIGHT, idle_state, now, policy, rollback_request, staged_state};

use super::explore::{SearchResult, WorldCheck, explore};
use crate::{
    machine::{SimulatedRelease, image_release, package_release},
    next_actions::FaultKinds,
    verdicts_fit::check_verdicts_fit,
    world::{Implementation, World, WorldConfig, node_name},
};

/// The bounds of one search: the fleet, its releases, and the faults that may be injected.
pub struct SearchScope {
    pub nodes: usize,
    pub max_slots: u32,
    pub releases: Vec<SimulatedRelease>,
    /// The state in which every node's agent starts.
    pub initial_state: State,
    pub faults: FaultKinds,
    pub fault_budget: u8,
    pub checks_enabled: bool,
    /// Nodes roll back a release that failed.
    pub roll_back: bool,
    /// A node that has rolled back, and knows the suspects, does not halt the group.
    pub continues_after_rollback: bool,
    /// Nodes install releases during a dedicated boot.
    pub at_boot: bool,
    /// Convergence is checked from about one in this many states.
    pub liveness_interval: u64,
    pub check_world: WorldCheck,
}

impl Default for SearchScope {
    /// Returns a scope with one node that has staged a good release, which needs a reboot.
    fn default() -> Self {
        let releases = vec![package_release(1, true, false)];
        Self {
            nodes: 1,
            max_slots: 1,
            initial_state: state_with_first_release_staged(&releases),
            releases,
            faults: FaultKinds::default(),
            fault_budget: 0,
            checks_enabled: false,
            roll_back: true,
            continues_after_rollback: false,
            at_boot: false,
            liveness_interval: 1,
            check_world: |_, _| Ok(()),
        }
    }
}

/// Returns the state of an agent that has staged the first release.
pub fn state_with_first_release_staged(releases: &[SimulatedRelease]) -> State {
    let mut state = staged_state(now(NIGHT, 0));
    state.staged.as_mut().unwrap().plan = releases[0].plan.clone();
    state.staged.take_if(|_| releases[0].images.is_some());
    state.changes.available.ready =
        releases.iter().filter_map(|release| release.images.clone()).collect();
    state
}

/// Returns a scope with one node that has staged a release and then finds a newer one.
pub fn scope_with_newer_release() -> SearchScope {
    let releases = vec![package_release(1, false, false), package_release(2, false, false)];
    SearchScope {
        initial_state: state_with_first_release_staged(&releases),
        releases,
        checks_enabled: true,
        ..SearchScope::default()
    }
}

/// Returns the state of an agent with a pending reboot request from an admin.
pub fn state_with_reboot_request() -> State {
    let at = now(NIGHT, 0);
    let mut state = idle_state(at);
    state.request = Some(RebootRequest { at: at.wall, now: false, rehearsal: false, order: None });
    state
}

/// Returns a scope with one node that runs the first release and has a pending rollback request.
fn scope_with_rollback_request() -> SearchScope {
    let scope = SearchScope::default();
    let rollback = Some(rollback_request(scope.releases[0].plan.id.clone(), false));
    SearchScope { initial_state: State { rollback, ..idle_state(now(NIGHT, 0)) }, ..scope }
}

fn policies(n: usize, scope: &SearchScope) -> [Policy; 3] {
    let SearchScope { roll_back, continues_after_rollback, at_boot, .. } = *scope;
    let nightly = Policy {
        verify_settle: Duration::ZERO,
        roll_back,
        continues_after_rollback,
        at_boot,
        images_start_cycle: true,
        ..policy(&node_name(n))
    };
    let off = Policy { mode: Mode::Off, ..nightly.clone() };
    let always = Policy { schedule: MaintenanceSchedule::default(), ..nightly.clone() };
    [nightly, off, always]
}

pub fn search_scope(scope: &SearchScope, rules: Implementation) -> SearchResult {
    let setup = WorldConfig {
        implementation: rules,
        releases: scope.releases.clone(),
        policies: (0..scope.nodes).map(|n| policies(n, scope)).collect(),
        checks_enabled: scope.checks_enabled,
        finite: true,
        resume_is_safe: scope.faults.resumes,
        check_step: |step, policy, now| check_verdicts_fit(&step.state, policy, now),
    };
    let states = vec![scope.initial_state.clone(); scope.nodes];
    explore(
        &setup,
        World::new(&setup, states, scope.max_slots, scope.fault_budget),
        scope.faults,
        scope.liveness_interval,
        scope.check_world,
    )
}

/// Adjusts a test's fault budget, since each extra fault multiplies the number of states.
/// `MODEL_DEEPER` adds one fault, and `MODEL_QUICK` removes one if the budget is above one.
fn adjusted_fault_budget(usual: u8) -> u8 {
    let is_set = |name| std::env::var_os(name).is_some();
    usual + u8::from(is_set("MODEL_DEEPER")) - u8::from(is_set("MODEL_QUICK") && usual > 1)
}

pub fn assert_no_violation(label: &str, scope: SearchScope) {
    let scope = &SearchScope { fault_budget: adjusted_fault_budget(scope.fault_budget), ..scope };
    let found = search_scope(scope, Implementation::production());
    println!("{label}: {} states, {} steps", found.states, found.steps);
    if let Some((broken, path)) = found.violation {
        panic!("{label}: {}\n  {}", broken.0, path.join("\n  "));
    }
    assert!(found.states > 50, "{label}: only {} states", found.states);
}

pub fn faults_without_admins() -> FaultKinds {
    FaultKinds { admin_requests: false, admin_overrides: false, ..FaultKinds::all() }
}

fn bad_release() -> Vec<SimulatedRelease> {
    vec![package_release(1, true, true)]
}

fn release_without_reboot() -> Vec<SimulatedRelease> {
    vec![package_release(1, false, false)]
}

#[test]
fn one_node_survives_any_three_faults() {
    assert_no_violation(
        "one node",
        SearchScope { faults: faults_without_admins(), fault_budget: 3, ..SearchScope::default() },
    );
}

#[test]
fn one_node_that_updates_at_boot_survives_any_three_faults() {
    let scope = SearchScope { at_boot: true, ..SearchScope::default() };
    assert_no_violation(
        "one node, at boot",
        SearchScope { faults: faults_without_admins(), fault_budget: 3, ..scope },
    );
}

#[test]
fn one_node_rolls_back_a_bad_release_installed_at_boot_and_halts() {
    let scope = SearchScope { releases: bad_release(), at_boot: true, ..SearchScope::default() };
    assert_no_violation(
        "one node, bad, at boot",
        SearchScope { faults: faults_without_admins(), fault_budget: 2, ..scope },
    );
}

#[test]
fn one_node_that_updates_at_boot_performs_a_requested_reboot_once() {
    let faults = FaultKinds { admin_overrides: false, ..FaultKinds::all() };
    let mut start = state_with_reboot_request();
    start.staged = state_with_first_release_staged(&release_without_reboot()).staged;
    let scope = SearchScope {
        initial_state: start,
        releases: release_without_reboot(),
        at_boot: true,
        ..SearchScope::default()
    };
    assert_no_violation(
        "one node, reboot requested, at boot",
        SearchScope { faults, fault_budget: 2, ..scope },
    );
}

#[test]
fn one_node_with_a_trial_image_survives_any_three_faults() {
    let releases = vec![image_release(1, false)];
    let scope = SearchScope {
        initial_state: state_with_first_release_staged(&releases),
        releases,
        ..SearchScope::default()
    };
    assert_no_violation(
        "one node, image",
        SearchScope { faults: faults_without_admins(), fault_budget: 3, ..scope },
    );
}

#[test]
fn one_node_rolls_back_a_bad_image_and_halts_even_with_rollback_disabled() {
    for roll_back in [true, false] {
        let releases = vec![image_release(1, true)];
        let start = state_with_first_release_staged(&releases);
        let scope =
            SearchScope { releases, initial_state: start, roll_back, ..SearchScope::default() };
        assert_no_violation(
            "one node, bad image",
            SearchScope { faults: faults_without_admins(), fault_budget: 2, ..scope },
        );
    }
}

#[test]
fn bad_image_reaches_only_one_of_two_nodes() {
    let releases = vec![image_release(1, true)];
    let scope = SearchScope {
        initial_state: state_with_first_release_staged(&releases),
        releases,
        nodes: 2,
        ..SearchScope::default()
    };
    assert_no_violation(
        "two nodes, bad image",
        SearchScope {
            faults: faults_without_admins(),
            fault_budget: 1,
            liveness_interval: 8,
            ..scope
        },
    );
}

#[test]
fn one_node_survives_faults_and_admin_interventions() {
    assert_no_violation(
        "one node, admins",
        SearchScope { faults: FaultKinds::all(), fault_budget: 2, ..SearchScope::default() },
    );
}

#[test]
fn one_node_performs_a_requested_reboot_once() {
    let faults = FaultKinds { admin_overrides: false, ..FaultKinds::all() };
    let scope = SearchScope {
        initial_state: state_with_reboot_request(),
        releases: release_without_reboot(),
        ..SearchScope::default()
    };
    assert_no_violation(
        "one node, reboot requested",
        SearchScope { faults, fault_budget: 3, ..scope },
    );
}

#[test]
fn one_node_finds_and_stages_an_update() {
    let scope = SearchScope {
        checks_enabled: true,
        initial_state: idle_state(now(NIGHT, 0)),
        ..SearchScope::default()
    };
    assert_no_violation(
        "one node, checks",
        SearchScope { faults: faults_without_admins(), fault_budget: 2, ..scope },
    );
}

#[test]
fn one_node_never_waits_for_a_download_while_drained() {
    let scope =
        SearchScope { roll_back: false, liveness_interval: 8, ..scope_with_newer_release() };
    assert_no_violation(
        "one node, downloads",
        SearchScope { faults: faults_without_admins(), fault_budget: 2, ..scope },
    );
}

#[test]
fn one_node_with_a_bad_release_keeps_its_slot_and_halts() {
    let scope = SearchScope { releases: bad_release(), roll_back: false, ..SearchScope::default() };
    assert_no_violation(
        "one node, bad release, no rollback",
        SearchScope { faults: faults_without_admins(), fault_budget: 3, ..scope },
    );
}

#[test]
fn one_node_rolls_back_a_bad_release_and_halts() {
    let scope = SearchScope { releases: bad_release(), ..SearchScope::default() };
    assert_no_violation(
        "one node, bad release",
        SearchScope { faults: faults_without_admins(), fault_budget: 3, ..scope },
    );
}

#[test]
fn one_node_that_needs_no_reboot_survives_any_three_faults() {
    let scope = SearchScope { releases: release_without_reboot(), ..SearchScope::default() };
    assert_no_violation(
        "one node, no reboot",
        SearchScope { faults: faults_without_admins(), fault_budget: 3, ..scope },
    );
}

#[test]
fn one_node_rolls_back_on_request_despite_faults_and_admin_interventions() {
    assert_no_violation(
        "one node, rollback",
        SearchScope {
            faults: faults_without_admins(),
            fault_budget: 3,
            ..scope_with_rollback_request()
        },
    );
    assert_no_violation(
        "one node, rollback, admins",
        SearchScope { faults: FaultKinds::all(), fault_budget: 2, ..scope_with_rollback_request() },
    );
}

#[test]
fn two_nodes_roll_back_on_request_one_at_a_time() {
    let scope = SearchScope {
        nodes: 2,
        faults: faults_without_admins(),
        fault_budget: 1,
        liveness_interval: 8,
        ..scope_with_rollback_request()
    };
    assert_no_violation("two nodes, rollback", scope);
}

#[test]
fn two_nodes_survive_any_two_faults() {
    assert_no_violation(
        "two nodes",
        SearchScope {
            nodes: 2,
            faults: faults_without_admins(),
            fault_budget: 2,
            liveness_interval: 16,
            ..SearchScope::default()
        },
    );
}

#[test]
fn two_nodes_survive_admin_interventions() {
    assert_no_violation(
        "two nodes, admins",
        SearchScope {
            nodes: 2,
            faults: FaultKinds::all(),
            fault_budget: 1,
            liveness_interval: 8,
            ..SearchScope::default()
        },
    );
}

#[test]
fn two_nodes_with_two_slots_survive_one_fault() {
    assert_no_violation(
        "two nodes at once",
        SearchScope {
            nodes: 2,
            max_slots: 2,
            faults: faults_without_admins(),
            fault_budget: 1,
            liveness_interval: 8,
            ..SearchScope::default()
        },
    );
}

#[test]
fn bad_release_reaches_only_one_of_two_nodes() {
    let scope = SearchScope {
        nodes: 2,
        releases: bad_release(),
        faults: faults_without_admins(),
        fault_budget: 2,
        liveness_interval: 8,
        ..SearchScope::default()
    };
    assert_no_violation("two nodes, bad release", scope);
}

#[test]
fn three_nodes_survive_one_fault() {
    assert_no_violation(
        "three nodes",
        SearchScope {
            nodes: 3,
            faults: faults_without_admins(),
            fault_budget: 1,
            liveness_interval: 8,
            ..SearchScope::default()
        },
    );
}

#[test]
fn three_nodes_with_two_slots_are_never_all_down() {
    assert_no_violation(
        "three nodes, two at once",
        SearchScope {
            nodes: 3,
            max_slots: 2,
            faults: faults_without_admins(),
            fault_budget: 0,
            liveness_interval: 8,
            ..SearchScope::default()
        },
    );
}

#[test]
fn bad_release_reaches_only_one_of_three_nodes() {
    let scope = SearchScope {
        nodes: 3,
        releases: bad_release(),
        faults: faults_without_admins(),
        fault_budget: 1,
        liveness_interval: 8,
        ..SearchScope::default()
    };
    assert_no_violation("three nodes, bad release", scope);
}
