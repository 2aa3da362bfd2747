//! The safety invariants of the update cycle. Each is a function that returns an error if the
//! invariant is violated.
//!
//! The agent's driver checks the single-node invariants after every step, and refuses to act on a
//! state that violates one. Tests check all of them in table tests, random runs and exhaustive
//! searches.

use std::collections::BTreeSet;

use super::{
    deferral,
    effect::Effect,
    failure::Halt,
    gate,
    policy::Policy,
    state::{CycleOutcome, Job, Phase, PreparationTask, State},
    step::Step,
    verdict::Verdict,
};
use crate::{lock::semaphore::GroupSemaphore, time::Now};

/// How often one cycle may issue its installation effect. A repeated effect attaches to an
/// installation that is still running.
pub(crate) const MAX_APPLY_ATTEMPTS: u32 = 10;
/// How often one cycle may issue its rollback effect. A repeated effect attaches to a rollback that
/// is still running.
pub(crate) const MAX_ROLLBACK_ATTEMPTS: u32 = 10;
/// How often a reboot is requested before the cycle fails.
pub(crate) const MAX_REBOOT_REQUESTS: u32 = 5;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{invariant}: {details}")]
pub struct InvariantViolation {
    pub invariant: &'static str,
    pub details: String,
}

type InvariantResult = Result<(), InvariantViolation>;

fn invariant_violation_error(
    invariant: &'static str,
    details: impl Into<String>,
) -> InvariantResult {
    Err(InvariantViolation { invariant, details: details.into() })
}

/// Checks that at most `max` nodes of a lock group are down.
pub fn down_nodes_stay_within_limit(
    slots: &GroupSemaphore,
    down: &BTreeSet<String>,
) -> InvariantResult {
    if down.len() > slots.max as usize {
        return invariant_violation_error(
            "at most max down",
            format!("{down:?} are down, max is {}", slots.max),
        );
    }
    Ok(())
}

/// Checks that every node that is down holds a lock slot.
pub fn every_down_node_holds_slot(
    slots: &GroupSemaphore,
    down: &BTreeSet<String>,
) -> InvariantResult {
    match down.iter().find(|node| slots.holder(node).is_none()) {
        Some(node) => invariant_violation_error(
            "down implies holder",
            format!("{node} is down without a slot"),
        ),
        None => Ok(()),
    }
}

/// Checks that a node leaves the slot-holding phases only through `Releasing`.
pub(crate) fn slot_is_left_only_by_release(before: &State, after: &State) -> InvariantResult {
    let left =
        before.phase.job_holding_slot().is_some() && after.phase.job_holding_slot().is_none();
    if left && !matches!(before.phase, Phase::Releasing { .. }) {
        let transition = format!("{} → {}", before.phase.name(), after.phase.name());
        return invariant_violation_error("a slot is left only by releasing it", transition);
    }
    Ok(())
}

/// Checks that a node enters the slot-holding phases only after the lock store has granted it a
/// slot.
pub(crate) fn slot_holding_begins_with_grant(before: &State, after: &State) -> InvariantResult {
    let entered =
        before.phase.job_holding_slot().is_none() && after.phase.job_holding_slot().is_some();
    let allowed = matches!(
        (&before.phase, &after.phase),
        (Phase::Queued { .. }, Phase::Preflight { .. })
            | (Phase::Leaving, Phase::Releasing { ended: CycleOutcome::Aborted, .. })
    );
    if entered && !allowed {
        let transition = format!("{} → {}", before.phase.name(), after.phase.name());
        return invariant_violation_error("holding begins with a grant", transition);
    }
    Ok(())
}

/// Checks that only a new boot id counts as proof of a reboot. Within the same boot, the node may
/// leave `Rebooting` only for `Failed`, or after its only reboot request was refused. A plan that
/// was to be installed during boot is aborted in that case; after a real reboot, its result is
/// fetched in `Applying`.
pub(crate) fn only_boot_id_proves_reboot(before: &State, after: &State) -> InvariantResult {
    let Phase::Rebooting { boot, requests, .. } = &before.phase else { return Ok(()) };
    let same_boot = *boot == after.boot_id;
    let ok = match &after.phase {
        Phase::Rebooting { .. } | Phase::Failed { .. } => true,
        Phase::Restoring { .. } => !same_boot || *requests <= 1,
        Phase::Applying { job, .. } => !same_boot && job.at_boot,
        Phase::Returning { job, ended: CycleOutcome::Aborted } => *requests <= 1 && job.at_boot,
        _ => false,
    };
    if !ok {
        return invariant_violation_error(
            "only a boot id proves a reboot",
            format!("rebooting → {}", after.phase.name()),
        );
    }
    Ok(())
}

fn issues_reboot(step: &Step) -> bool {
    let mut effects = step.effects.iter();
    effects.any(|(_, effect)| matches!(effect, Effect::Reboot(_) | Effect::ApplyAtBoot { .. }))
}

/// Checks that no reboot is issued outside a maintenance window, unless an administrator asked to
/// ignore the windows or a kernel has failed its trial.
pub(crate) fn no_reboot_outside_window(step: &Step, policy: &Policy, now: Now) -> InvariantResult {
    let Some(job) = step.state.phase.job_holding_slot().filter(|_| issues_reboot(step)) else {
        return Ok(());
    };
    let is_first_request = matches!(step.state.phase, Phase::Rebooting { requests: 1, .. });
    if is_first_request && deferral::is_reboot_deferred(&step.state, policy, now, job) {
        return invariant_violation_error("no reboot outside the window", "the reboot is deferred");
    }
    match gate::may_reboot(policy, now, job) {
        Ok(()) => Ok(()),
        Err(verdict) => invariant_violation_error("no reboot outside the window", verdict.text),
    }
}

/// Checks that reboots without an update obey the rate limit. Repeating an earlier reboot request
/// is exempt.
pub(crate) fn reboots_are_rate_limited(step: &Step, now: Now) -> InvariantResult {
    let Phase::Rebooting { job, requests: 1, .. } = &step.state.phase else { return Ok(()) };
    match gate::check_reboot_rate_limit(&step.state, now, job) {
        Err(verdict) if issues_reboot(step) => {
            invariant_violation_error("reboots have a limit", verdict.text)
        }
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Checks that no reboot is issued while an image is on trial, except to roll that image back.
pub(crate) fn no_reboot_during_image_trial(step: &Step) -> InvariantResult {
    let reboots = step.effects.iter().any(|(_, effect)| matches!(effect, Effect::Reboot(_)));
    match step.state.phase.job_holding_slot() {
        Some(job) if reboots && job.is_image_trial() => {
            invariant_violation_error("no reboot during an image trial", step.state.phase.name())
        }
        _ => Ok(()),
    }
}

/// Checks that disruptive effects are issued only while the node holds a lock slot.
pub(crate) fn disruption_requires_slot(step: &Step) -> InvariantResult {
    let disruptive = step.effects.iter().find(|(_, effect)| match effect {
        Effect::Drain
        | Effect::Apply(_)
        | Effect::RollBack(_)
        | Effect::Reboot(_)
        | Effect::ApplyAtBoot { .. }
        | Effect::FinishApplyAtBoot(_)
        | Effect::Repair
        | Effect::Restore
        | Effect::Undrain => true,
        Effect::Check
        | Effect::Stage(_)
        | Effect::Probe
        | Effect::Preflight
        | Effect::AcquireSlot { .. }
        | Effect::LeaveQueue
        | Effect::Record
        | Effect::ReadRebootEvidence
        | Effect::Verify(_)
        | Effect::Confirm(_)
        | Effect::Release
        | Effect::Halt(_)
        | Effect::Quarantine { .. } => false,
    });
    match disruptive {
        Some((_, effect)) if step.state.phase.job_holding_slot().is_none() => {
            invariant_violation_error("disruptive effects require a slot", effect.name())
        }
        _ => Ok(()),
    }
}

/// Checks that no update check or staging runs while a cycle changes the node. Their results would
/// be unreliable, and must not outlive the cycle.
pub(crate) fn no_check_or_staging_during_cycle(state: &State) -> InvariantResult {
    if !state.may_check_for_updates() && state.preparation.task != PreparationTask::Idle {
        return invariant_violation_error("no check or staging during a cycle", state.phase.name());
    }
    Ok(())
}

/// Checks that one cycle stays within its limits on installation, rollback and reboot attempts.
pub fn attempts_are_bounded(state: &State) -> InvariantResult {
    match &state.phase {
        Phase::Applying { attempts: orders, .. } if *orders > MAX_APPLY_ATTEMPTS => {
            invariant_violation_error("attempts are bounded", format!("{orders} applies"))
        }
        Phase::Undoing { attempts: orders, .. } if *orders > MAX_ROLLBACK_ATTEMPTS => {
            invariant_violation_error("attempts are bounded", format!("{orders} rollbacks"))
        }
        Phase::Rebooting { requests, .. } if *requests > MAX_REBOOT_REQUESTS => {
            invariant_violation_error("attempts are bounded", format!("{requests} reboot requests"))
        }
        _ => Ok(()),
    }
}

/// Checks that an installation or a rollback is never abandoned midway. Its phase may end only with
/// the effect's outcome, or on resuming after a reboot (`effect_ended` is true in both cases).
pub(crate) fn apply_is_never_cancelled(
    before: &State,
    after: &State,
    effect_ended: bool,
) -> InvariantResult {
    let (from, to) = (before.phase.name(), after.phase.name());
    if ["applying", "undoing"].contains(&from) && from != to && !effect_ended {
        return invariant_violation_error("an apply is never cancelled", format!("{from} → {to}"));
    }
    Ok(())
}

/// Checks that a plan is never installed while it is denied on this node, or while it is being
/// rolled back on request. The exception is the return to new versions that were healthier than the old.
pub(crate) fn denied_plan_is_never_applied(step: &Step, before: &State) -> InvariantResult {
    let job = step.state.phase.job_holding_slot();
    if job.is_some_and(|job| job.is_contained() && job.first_failure().is_some()) {
        return Ok(());
    }
    let rolls_back = job.is_some_and(Job::is_rollback);
    for (_, effect) in &step.effects {
        if let Effect::Apply(plan) | Effect::ApplyAtBoot { plan, .. } = effect
            && (rolls_back || before.denied.contains_key(plan))
        {
            return invariant_violation_error("a denied plan is never applied", plan.short());
        }
    }
    Ok(())
}

/// Checks that no installation begins with a version that the agent knows to be quarantined, and that
/// the slot is not released before the lock store has been told of a failure.
pub(crate) fn quarantine_is_obeyed_and_written(step: &Step, before: &State) -> InvariantResult {
    let was_unchanged = matches!(before.phase, Phase::Draining { .. } | Phase::Recording { .. });
    if let Phase::Applying { job, .. } | Phase::Rebooting { job, .. } = &step.state.phase
        && was_unchanged
        && gate::is_job_quarantined(&step.state, job)
    {
        return invariant_violation_error("a quarantined version is never installed", &job.reason);
    }
    let releases = step.effects.iter().any(|(_, effect)| *effect == Effect::Release);
    if releases && step.state.quarantine.unwritten.is_some() {
        let invariant = "the quarantine is written before the slot is released";
        return invariant_violation_error(invariant, step.state.phase.name());
    }
    Ok(())
}

/// Checks that a plan is rolled back only if it failed or an administrator requested it, and only
/// once without a further request. Also checks that a node whose plan failed has halted the group before it returns to
/// service.
pub(crate) fn rollback_requires_failure_or_request(step: &Step) -> InvariantResult {
    let invariant = "a rollback requires a failure or a request";
    let rollback = step.effects.iter().find_map(|(_, effect)| match effect {
        Effect::RollBack(plan) => Some(plan),
        _ => None,
    });
    let requested = gate::pending_rollback(&step.state).map(|request| &request.plan);
    let may_roll_back = |plan| step.state.denied.contains_key(plan) || requested == Some(plan);
    if let Some(plan) = rollback.filter(|plan| !may_roll_back(*plan)) {
        return invariant_violation_error(invariant, format!("{} has not failed", plan.short()));
    }
    let already_attempted =
        step.state.phase.job_holding_slot().is_some_and(|job| job.first_failure().is_some());
    if rollback.is_some() && already_attempted {
        return invariant_violation_error(invariant, "the plan is rolled back twice");
    }
    match &step.state.phase {
        Phase::Returning { job, ended } | Phase::Releasing { job, ended } => {
            let is_halt_due = job.first_failure().is_some() && job.halt() == Some(Halt::Needed);
            let consistent =
                !is_halt_due && job.is_rolled_back() == (*ended == CycleOutcome::RolledBack);
            let details =
                "the cycle's outcome contradicts its rollback, or the group is not halted";
            if consistent { Ok(()) } else { invariant_violation_error(invariant, details) }
        }
        _ => Ok(()),
    }
}

/// Checks that a drained node is undrained before it releases its lock slot.
pub(crate) fn undrain_follows_drain(before: &State, after: &State) -> InvariantResult {
    let releases = matches!(after.phase, Phase::Releasing { .. });
    let allowed = match &before.phase {
        // The drain has not started in these phases.
        Phase::Steady
        | Phase::Probing { .. }
        | Phase::Queued { .. }
        | Phase::Leaving
        | Phase::Preflight { .. } => true,
        // The undrain is complete when the node leaves these phases.
        Phase::Returning { .. } | Phase::Releasing { .. } => true,
        Phase::Draining { .. }
        | Phase::Recording { .. }
        | Phase::Applying { .. }
        | Phase::Running { .. }
        | Phase::Deciding { .. }
        | Phase::Rebooting { .. }
        | Phase::Restoring { .. }
        | Phase::Verifying { .. }
        | Phase::Confirming { .. }
        | Phase::Undoing { .. }
        | Phase::Failed { .. } => false,
    };
    if releases && !allowed {
        let transition = format!("{} → {}", before.phase.name(), after.phase.name());
        return invariant_violation_error("an undrain follows every drain", transition);
    }
    Ok(())
}

/// Checks that a verdict has a code and a text, so that every wait can be explained.
pub fn every_wait_has_a_reason(verdict: &Verdict) -> InvariantResult {
    if verdict.code.is_empty() || verdict.text.is_empty() {
        let details = format!("code {:?}, text {:?}", verdict.code, verdict.text);
        return invariant_violation_error("every wait has a reason", details);
    }
    Ok(())
}

/// Checks all single-node invariants for one step or resume. `effect_ended` is true if the event is
/// the outcome of the phase's effect, or if the agent is resuming after a reboot.
pub fn check_step_invariants(
    before: &State,
    step: &Step,
    policy: &Policy,
    now: Now,
    effect_ended: bool,
) -> InvariantResult {
    slot_is_left_only_by_release(before, &step.state)?;
    slot_holding_begins_with_grant(before, &step.state)?;
    only_boot_id_proves_reboot(before, &step.state)?;
    no_reboot_outside_window(step, policy, now)?;
    reboots_are_rate_limited(step, now)?;
    no_reboot_during_image_trial(step)?;
    disruption_requires_slot(step)?;
    no_check_or_staging_during_cycle(&step.state)?;
    attempts_are_bounded(&step.state)?;
    apply_is_never_cancelled(before, &step.state, effect_ended)?;
    denied_plan_is_never_applied(step, before)?;
    quarantine_is_obeyed_and_written(step, before)?;
    rollback_requires_failure_or_request(step)?;
    undrain_follows_drain(before, &step.state)?;
    every_wait_has_a_reason(&super::explain::explain_agent_state(&step.state, policy, now).verdict)
}
