//! Mutation tests: deliberately broken agents and lock stores that the search must detect. They
//! show that a search without violations is meaningful.

use lockkeeper_core::{
    cycle::{
        effect::{Effect, EffectId},
        event::{EffectOutcome, Event},
        policy::Policy,
        resume::resume_from_stored_state,
        state::{CycleOutcome, FailureCause, Phase, PhaseEffectStatus, PreparationTask, State},
        step::{Step, step},
    },
    health::Evidence,
    lock::semaphore::{GroupSemaphore, LockSlotHolder, SemaphoreRefusal},
    quarantine::{Lift, QuarantineChange},
    time::{BootId, Now},
    window::MaintenanceSchedule,
};
use support::builders::{NIGHT, wall};

use super::scopes::{
    SearchScope, scope_with_newer_release, search_scope, state_with_first_release_staged,
    state_with_reboot_request,
};
use crate::{
    machine::{SimulatedRelease, image_release, package_release},
    next_actions::FaultKinds,
    world::Implementation,
};

/// Searches `scope` with a mutant implementation, and returns the message of the violation that the
/// search must find.
pub fn expect_violation(rules: Implementation, scope: &SearchScope) -> String {
    let found = search_scope(scope, rules);
    let (broken, path) = found.violation.expect("the search must detect the mutant");
    println!("found after {} states, {} actions: {}", found.states, path.len(), broken.0);
    broken.0
}

fn scope_with_crash() -> SearchScope {
    SearchScope {
        faults: FaultKinds { crashes: true, ..FaultKinds::default() },
        fault_budget: 1,
        ..SearchScope::default()
    }
}

fn scope_with_operation_failure() -> SearchScope {
    SearchScope {
        faults: FaultKinds { operation_failures: true, ..FaultKinds::default() },
        fault_budget: 1,
        ..SearchScope::default()
    }
}

fn scope_with_policy_change() -> SearchScope {
    SearchScope {
        faults: FaultKinds { policy_changes: true, ..FaultKinds::default() },
        fault_budget: 1,
        ..SearchScope::default()
    }
}

fn single_release(reboots: bool, bad: bool) -> Vec<SimulatedRelease> {
    vec![package_release(1, reboots, bad)]
}

pub fn with_step(step: fn(&State, &Policy, Now, Event) -> Step) -> Implementation {
    Implementation { step, ..Implementation::production() }
}

/// A node that quarantines nothing, so that only the halt protects the others.
fn step_without_quarantine(state: &State, policy: &Policy, now: Now, event: Event) -> Step {
    let mut result = step(state, policy, now, event);
    for (_, effect) in &mut result.effects {
        if let Effect::Quarantine { change, .. } = effect {
            **change = QuarantineChange::Lift(Lift::new("nothing", ("nobody", ""), now.wall));
        }
    }
    result
}

fn with_resume(resume: fn(State, &BootId, &Policy, Now) -> Step) -> Implementation {
    Implementation { resume, ..Implementation::production() }
}

/// Rewrites a step so that it enters `phase` and issues only `effect`.
fn redirect_step(mut result: Step, phase: Phase, effect: Effect) -> Step {
    let id = EffectId(result.state.next_effect);
    result.state.phase = phase;
    result.state.task =
        PhaseEffectStatus::Running { id, tries: 0, since: None, error: String::new() };
    result.state.next_effect += 1;
    result.effects = vec![(id, effect)];
    result
}

#[test]
fn detects_slot_released_before_verification() {
    fn skip_verification(result: Step) -> Step {
        match result.state.phase.clone() {
            Phase::Verifying { job, .. } => redirect_step(
                result,
                Phase::Returning { job, ended: CycleOutcome::Done },
                Effect::Undrain,
            ),
            _ => result,
        }
    }
    let mutant =
        with_step(|state, policy, now, event| skip_verification(step(state, policy, now, event)));
    assert_eq!(
        expect_violation(mutant, &SearchScope::default()),
        "down implies holder: web-0 is down without a slot"
    );
}

#[test]
fn detects_slot_released_without_undrain() {
    let mutant = with_step(|state, policy, now, event| {
        let result = step(state, policy, now, event);
        match result.state.phase.clone() {
            Phase::Returning { job, ended } => {
                redirect_step(result, Phase::Releasing { job, ended }, Effect::Release)
            }
            _ => result,
        }
    });
    let found = expect_violation(mutant, &SearchScope::default());
    assert_eq!(found, "web-0: an undrain follows every drain: confirming → releasing");
}

#[test]
fn detects_undrain_skipped_after_restart() {
    let mutant = with_resume(|mut state, boot, policy, now| {
        if let Phase::Returning { job, ended } = state.phase {
            state.phase = Phase::Releasing { job, ended };
        }
        resume_from_stored_state(state, boot, policy, now)
    });
    assert_eq!(expect_violation(mutant, &scope_with_crash()), "web-0 is still drained");
}

#[test]
fn detects_restart_mistaken_for_reboot() {
    let mutant = with_resume(|mut state, boot, policy, now| {
        let other = BootId("another".to_owned());
        if let Phase::Rebooting { boot, .. } = &mut state.phase {
            boot.clone_from(&other);
        }
        state.boot_id = other;
        resume_from_stored_state(state, boot, policy, now)
    });
    let found = expect_violation(mutant, &scope_with_crash());
    assert!(found.starts_with("web-0 reboots in"), "{found}");
}

#[test]
fn detects_abandoning_a_reboot_that_may_still_happen() {
    let mutant = with_step(|state, policy, now, event| {
        let mut state = state.clone();
        if let (Phase::Rebooting { requests, .. }, Event::Done { .. }) = (&mut state.phase, &event)
        {
            *requests = 1;
        }
        step(&state, policy, now, event)
    });
    let faults = FaultKinds { crashes: true, operation_failures: true, ..FaultKinds::default() };
    let found = expect_violation(
        mutant,
        &SearchScope { faults, fault_budget: 2, ..SearchScope::default() },
    );
    assert_eq!(found, "web-0: only a boot id proves a reboot: rebooting → restoring");
}

#[test]
fn detects_slot_released_while_a_reboot_may_still_happen() {
    let mutant = with_step(|state, policy, now, event| {
        let mut state = state.clone();
        if let Phase::Failed { cause, .. } = &mut state.phase {
            *cause = FailureCause::Health;
        }
        step(&state, policy, now, event)
    });
    let found = expect_violation(mutant, &SearchScope::default());
    assert!(found.starts_with("web-0 reboots in"), "{found}");
}

#[test]
fn detects_lost_reboot_that_is_not_requested_again() {
    let mutant = with_step(|state, policy, now, event| {
        let waits = matches!(state.phase, Phase::Rebooting { .. });
        if waits && event == Event::Tick {
            return Step { state: state.clone(), effects: Vec::new(), ignored: None };
        }
        step(state, policy, now, event)
    });
    assert_eq!(
        expect_violation(mutant, &scope_with_operation_failure()),
        "web-0 is stuck: rebooting"
    );
}

#[test]
fn detects_failure_that_does_not_halt_the_group() {
    let mutant = with_step(|state, policy, now, event| {
        let mut result = step(state, policy, now, event);
        if let Phase::Failed { halted, .. } = &mut result.state.phase {
            if !*halted {
                let at = now.mono.plus(std::time::Duration::from_secs(30));
                let since = wall(NIGHT);
                result.state.task =
                    PhaseEffectStatus::Later { at, tries: 0, error: String::new(), since };
                result.effects.clear();
            }
            *halted = true;
        }
        result
    });
    let scope = SearchScope { releases: single_release(false, true), ..SearchScope::default() };
    assert_eq!(expect_violation(mutant, &scope), "web-0 failed and the group goes on");
}

#[test]
fn detects_slot_released_after_rollback_before_the_group_is_halted() {
    let mutant = with_step(|state, policy, now, event| {
        let mut state = state.clone();
        if let Phase::Confirming { job } = &mut state.phase {
            job.note_halt_written();
        }
        step_without_quarantine(&state, policy, now, event)
    });
    // The request to halt the group is lost, so the second node also installs the bad release.
    let faults = FaultKinds { lost_responses: true, ..FaultKinds::default() };
    let scope = SearchScope {
        nodes: 2,
        releases: single_release(false, true),
        faults,
        ..SearchScope::default()
    };
    let found = expect_violation(mutant, &SearchScope { fault_budget: 1, ..scope });
    assert!(found.contains("bad release"), "{found}");
}

#[test]
fn detects_store_that_grants_more_than_max_slots() {
    fn admit_ignoring_max(
        slots: &GroupSemaphore,
        claim: &LockSlotHolder,
    ) -> Result<GroupSemaphore, SemaphoreRefusal> {
        let admitted = GroupSemaphore { max: u32::MAX, ..slots.clone() }.admit(claim, 0)?;
        Ok(GroupSemaphore { max: slots.max, ..admitted })
    }
    let mutant = Implementation { admit: admit_ignoring_max, ..Implementation::production() };
    let found = expect_violation(mutant, &SearchScope { nodes: 2, ..SearchScope::default() });
    assert!(found.starts_with("at most max down"), "{found}");
}

#[test]
fn detects_store_that_grants_slots_in_a_halted_group() {
    fn admit_ignoring_halt(
        slots: &GroupSemaphore,
        claim: &LockSlotHolder,
    ) -> Result<GroupSemaphore, SemaphoreRefusal> {
        let admitted = GroupSemaphore { halt: None, ..slots.clone() }.admit(claim, 0)?;
        Ok(GroupSemaphore { halt: slots.halt.clone(), ..admitted })
    }
    let mutant =
        Implementation { admit: admit_ignoring_halt, ..with_step(step_without_quarantine) };
    // The first node releases its slot once it is fixed, so only the halt stops the second node.
    let scope =
        SearchScope { nodes: 2, releases: single_release(false, true), ..SearchScope::default() };
    let found = expect_violation(mutant, &scope);
    assert!(found.contains("bad release"), "{found}");
}

#[test]
fn detects_slot_leaked_on_leaving_the_queue() {
    let mutant = Implementation { report_held: |_| false, ..Implementation::production() };
    // The reboot request must be cancelled. Otherwise the node queues again and finds its leaked
    // slot.
    let faults = FaultKinds { admin_requests: true, ..FaultKinds::default() };
    let found = expect_violation(
        mutant,
        &SearchScope {
            faults,
            fault_budget: 1,
            initial_state: state_with_reboot_request(),
            ..SearchScope::default()
        },
    );
    assert!(found.ends_with("is left"), "{found}");
}

#[test]
fn detects_installation_dropped_after_restart() {
    let mutant = with_resume(|mut state, boot, policy, now| {
        if let Phase::Applying { job, .. } = state.phase {
            state.phase = Phase::Returning { job, ended: CycleOutcome::Aborted };
        }
        resume_from_stored_state(state, boot, policy, now)
    });
    let found = expect_violation(mutant, &scope_with_crash());
    assert_eq!(found, "web-0: an apply is never cancelled: applying → returning");
}

#[test]
fn detects_slot_release_skipped_after_restart() {
    let mutant = with_resume(|mut state, boot, policy, now| {
        if let Phase::Releasing { .. } = state.phase {
            state.phase = Phase::Steady;
            state.staged = None;
        }
        resume_from_stored_state(state, boot, policy, now)
    });
    // The node is still published as draining, and the lock store still lists it as a holder.
    assert_eq!(expect_violation(mutant, &scope_with_crash()), "web-0 is stuck: steady");
}

#[test]
fn detects_slot_taken_without_a_grant() {
    let mutant = with_step(|state, policy, now, event| match &state.phase {
        Phase::Queued { job } if event == Event::Tick => {
            let phase = Phase::Preflight { job: job.clone() };
            redirect_step(step(state, policy, now, event), phase, Effect::Preflight)
        }
        _ => step(state, policy, now, event),
    });
    let found = expect_violation(mutant, &SearchScope { nodes: 2, ..SearchScope::default() });
    assert!(found.starts_with("down implies holder"), "{found}");
}

#[test]
fn detects_reboot_on_unknown_evidence() {
    let mutant = with_step(|state, policy, now, mut event| {
        if let Event::Done { outcome: EffectOutcome::RebootEvidenceRead(evidence), .. } = &mut event
            && matches!(evidence, Evidence::Unknown { .. })
        {
            *evidence = Evidence::Yes { reasons: vec!["who knows".to_owned()] };
        }
        step(state, policy, now, event)
    });
    let scope =
        SearchScope { releases: single_release(false, false), ..scope_with_operation_failure() };
    assert_eq!(expect_violation(mutant, &scope), "web-0 reboots for no reason");
}

#[test]
fn detects_reboot_outside_the_window() {
    let mutant = with_step(|state, policy, now, event| {
        let always = Policy { schedule: MaintenanceSchedule::default(), ..policy.clone() };
        step(state, &always, now, event)
    });
    let found = expect_violation(mutant, &scope_with_policy_change());
    assert!(found.starts_with("web-0: no reboot outside the window"), "{found}");
}

#[test]
fn detects_reboot_request_lost_at_the_end_of_a_cycle() {
    let mutant = with_step(|state, policy, now, event| {
        let mut state = state.clone();
        if let Phase::Releasing { .. } = state.phase {
            state.request = None;
        }
        step(&state, policy, now, event)
    });
    let scope = SearchScope {
        initial_state: state_with_reboot_request(),
        releases: single_release(false, false),
        ..scope_with_operation_failure()
    };
    assert_eq!(expect_violation(mutant, &scope), "web-0 is stuck: steady");
}

#[test]
fn detects_update_check_still_awaited_after_the_slot_is_granted() {
    let mutant = with_step(|state, policy, now, event| {
        let mut result = step(state, policy, now, event);
        if state.phase.job_holding_slot().is_none()
            && result.state.preparation.task == PreparationTask::Idle
        {
            result.state.preparation.task = state.preparation.task.clone();
        }
        result
    });
    let scope = SearchScope {
        checks_enabled: true,
        initial_state: state_with_first_release_staged(&single_release(true, false)),
        ..SearchScope::default()
    };
    let found = expect_violation(mutant, &scope);
    assert!(found.contains("no check or staging during a cycle"), "{found}");
}

/// A mutant `step` whose preflight only probes for blockers and leaves downloads running.
fn step_without_cancelling_downloads(
    state: &State,
    policy: &Policy,
    now: Now,
    event: Event,
) -> Step {
    let mut result = step(state, policy, now, event);
    for (_, effect) in &mut result.effects {
        if *effect == Effect::Preflight {
            *effect = Effect::Probe;
        }
    }
    result
}

#[test]
fn detects_drained_node_waiting_for_a_download() {
    let mutant =
        Implementation { cancels_downloads: false, ..with_step(step_without_cancelling_downloads) };
    let found =
        expect_violation(mutant, &SearchScope { checks_enabled: true, ..SearchScope::default() });
    assert_eq!(found, "web-0 is drained, and apply waits for a download");
}

#[test]
fn detects_download_that_deletes_the_plan_of_a_drained_node() {
    let found =
        expect_violation(with_step(step_without_cancelling_downloads), &scope_with_newer_release());
    assert_eq!(found, "web-0 is drained for a plan that a download deleted");
}

#[test]
fn detects_recovered_node_waiting_for_a_download() {
    let mutant = Implementation { cancels_downloads: false, ..Implementation::production() };
    let found = expect_violation(
        mutant,
        &SearchScope { checks_enabled: true, roll_back: false, ..scope_with_operation_failure() },
    );
    assert_eq!(found, "web-0 is drained, and confirm waits for a download");
}

#[test]
fn detects_image_that_is_never_confirmed() {
    let mutant = with_step(|state, policy, now, event| {
        let mut result = step(state, policy, now, event);
        if let Phase::Confirming { job } = result.state.phase.clone() {
            let phase = Phase::Returning { job, ended: CycleOutcome::Done };
            result = redirect_step(result, phase, Effect::Undrain);
        }
        result
    });
    let releases = vec![image_release(1, false)];
    let scope = SearchScope {
        initial_state: state_with_first_release_staged(&releases),
        releases,
        ..SearchScope::default()
    };
    assert_eq!(expect_violation(mutant, &scope), "web-0 runs what was never confirmed");
}

#[test]
fn detects_slot_release_that_never_finishes() {
    let mutant = with_step(|state, policy, now, event| {
        let result = step(state, policy, now, event);
        match (&state.phase, &result.state.phase) {
            (Phase::Releasing { .. }, Phase::Steady) => {
                let phase = state.phase.clone();
                redirect_step(result, phase, Effect::Release)
            }
            _ => result,
        }
    });
    assert_eq!(expect_violation(mutant, &SearchScope::default()), "web-0 is stuck: releasing");
}
