//! The safety invariants of the update cycle. Each is a function that returns an error if the
//! invariant is violated.
//!
//! The agent's driver checks the single-node invariants after every step, and refuses to act on a
//! state that violates one. Tests check all of them in table tests, random runs and exhaustive
//! searches.

use std::collections::BTreeSet;

use super::{
    effect::Effect,
    gate,
    policy::Policy,
    state::{Ended, Job, Phase, State, SupplyTask},
    step::Step,
    verdict::Verdict,
};
use crate::{lock::semaphore::Slots, time::Now};

/// How often one cycle may issue its installation effect. A repeated effect attaches to an
/// installation that is still running.
pub(crate) const MAX_APPLY_ORDERS: u32 = 10;
/// How often one cycle may issue its rollback effect. A repeated effect attaches to a rollback that
/// is still running.
pub(crate) const MAX_UNDO_ORDERS: u32 = 10;
/// How often a reboot is requested before the cycle fails.
pub(crate) const MAX_REBOOT_REQUESTS: u32 = 5;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{invariant}: {details}")]
pub struct Broken {
    pub promise: &'static str,
    pub how: String,
}

type Check = Result<(), Broken>;

fn broken(promise: &'static str, how: impl Into<String>) -> Check {
    Err(Broken { promise, how: how.into() })
}

/// Checks that at most `max` nodes of a lock group are down.
pub fn at_most_max_down(slots: &Slots, down: &BTreeSet<String>) -> Check {
    if down.len() > slots.max as usize {
        return broken("at most max down", format!("{down:?} are down, max is {}", slots.max));
    }
    Ok(())
}

/// Checks that every node that is down holds a lock slot.
pub fn down_implies_holder(slots: &Slots, down: &BTreeSet<String>) -> Check {
    match down.iter().find(|node| slots.holder(node).is_none()) {
        Some(node) => broken("down implies holder", format!("{node} is down without a slot")),
        None => Ok(()),
    }
}

/// Checks that a node leaves the slot-holding phases only through `Releasing`.
pub(crate) fn leaving_passes_release(before: &State, after: &State) -> Check {
    let left = before.phase.held().is_some() && after.phase.held().is_none();
    if left && !matches!(before.phase, Phase::Releasing { .. }) {
        let how = format!("{} → {}", before.phase.word(), after.phase.word());
        return broken("a slot is left only by releasing it", how);
    }
    Ok(())
}

/// Checks that a node enters the slot-holding phases only after the lock store has granted it a
/// slot.
pub(crate) fn holding_begins_with_a_grant(before: &State, after: &State) -> Check {
    let entered = before.phase.held().is_none() && after.phase.held().is_some();
    let allowed = matches!(
        (&before.phase, &after.phase),
        (Phase::Queued { .. }, Phase::Preflight { .. })
            | (Phase::Leaving, Phase::Releasing { ended: Ended::GaveBack, .. })
    );
    if entered && !allowed {
        let how = format!("{} → {}", before.phase.word(), after.phase.word());
        return broken("holding begins with a grant", how);
    }
    Ok(())
}

/// Checks that only a new boot id counts as proof of a reboot. Within the same boot, the node may
/// leave `Rebooting` only for `Failed`, or after its only reboot request was refused. A plan that
/// was to be installed during boot is aborted in that case; after a real reboot, its result is
/// fetched in `Applying`.
pub(crate) fn only_boot_id_proves_reboot(before: &State, after: &State) -> Check {
    let Phase::Rebooting { boot, requests, .. } = &before.phase else { return Ok(()) };
    let same_boot = *boot == after.boot_id;
    let ok = match &after.phase {
        Phase::Rebooting { .. } | Phase::Failed { .. } => true,
        Phase::Restoring { .. } => !same_boot || *requests <= 1,
        Phase::Applying { job, .. } => !same_boot && job.at_boot,
        Phase::Returning { job, ended: Ended::GaveBack } => *requests <= 1 && job.at_boot,
        _ => false,
    };
    if !ok {
        return broken(
            "only a boot id proves a reboot",
            format!("rebooting → {}", after.phase.word()),
        );
    }
    Ok(())
}

/// Checks that no reboot is issued outside a maintenance window, unless an administrator asked to
/// ignore the windows.
pub(crate) fn no_reboot_outside_window(step: &Step, policy: &Policy, now: Now) -> Check {
    let ordered = step
        .effects
        .iter()
        .any(|(_, effect)| matches!(effect, Effect::Reboot(_) | Effect::ApplyAtBoot { .. }));
    let Some(job) = step.state.phase.held().filter(|_| ordered) else { return Ok(()) };
    match gate::may_reboot(policy, now, job) {
        Ok(()) => Ok(()),
        Err(verdict) => broken("no reboot outside the window", verdict.text),
    }
}

/// Checks that reboots without an update obey the rate limit. Repeating an earlier reboot request
/// is exempt.
pub(crate) fn reboots_have_a_limit(step: &Step, now: Now) -> Check {
    let Phase::Rebooting { job, requests: 1, .. } = &step.state.phase else { return Ok(()) };
    let ordered = step
        .effects
        .iter()
        .any(|(_, effect)| matches!(effect, Effect::Reboot(_) | Effect::ApplyAtBoot { .. }));
    match gate::not_too_often(&step.state, now, job) {
        Err(verdict) if ordered => broken("reboots have a limit", verdict.text),
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Checks that no reboot is issued while an image is on trial, except to roll that image back.
pub(crate) fn a_try_is_not_rebooted_away(step: &Step) -> Check {
    let reboots = step.effects.iter().any(|(_, effect)| matches!(effect, Effect::Reboot(_)));
    match step.state.phase.held() {
        Some(job) if reboots && job.is_trial() => {
            broken("no reboot during an image trial", step.state.phase.word())
        }
        _ => Ok(()),
    }
}

/// Checks that disruptive effects are issued only while the node holds a lock slot.
pub(crate) fn disturbs_only_while_holding(step: &Step) -> Check {
    let disturbing = step.effects.iter().find(|(_, effect)| match effect {
        Effect::Drain
        | Effect::Apply(_)
        | Effect::Undo(_)
        | Effect::Reboot(_)
        | Effect::ApplyAtBoot { .. }
        | Effect::Finish(_)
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
        | Effect::ReadEvidence
        | Effect::Verify(_)
        | Effect::Confirm(_)
        | Effect::Release
        | Effect::Halt(_) => false,
    });
    match disturbing {
        Some((_, effect)) if step.state.phase.held().is_none() => {
            broken("disruptive effects require a slot", effect.word())
        }
        _ => Ok(()),
    }
}

/// Checks that no update check or staging runs while a cycle changes the node. Their results would
/// be unreliable, and must not outlive the cycle.
pub(crate) fn supply_rests_while_holding(state: &State) -> Check {
    if !state.may_check() && state.supply.task != SupplyTask::Idle {
        return broken("no check or staging during a cycle", state.phase.word());
    }
    Ok(())
}

/// Checks that one cycle stays within its limits on installation, rollback and reboot attempts.
pub fn attempts_are_bounded(state: &State) -> Check {
    match &state.phase {
        Phase::Applying { orders, .. } if *orders > MAX_APPLY_ORDERS => {
            broken("attempts are bounded", format!("{orders} applies"))
        }
        Phase::Undoing { orders, .. } if *orders > MAX_UNDO_ORDERS => {
            broken("attempts are bounded", format!("{orders} rollbacks"))
        }
        Phase::Rebooting { requests, .. } if *requests > MAX_REBOOT_REQUESTS => {
            broken("attempts are bounded", format!("{requests} reboot requests"))
        }
        _ => Ok(()),
    }
}

/// Checks that an installation or a rollback is never abandoned midway. Its phase may end only with
/// the effect's outcome, or on resuming after a reboot (`effect_ended` is true in both cases).
pub(crate) fn apply_is_never_cancelled(before: &State, after: &State, answered: bool) -> Check {
    let (from, to) = (before.phase.word(), after.phase.word());
    if ["applying", "undoing"].contains(&from) && from != to && !answered {
        return broken("an apply is never cancelled", format!("{from} → {to}"));
    }
    Ok(())
}

/// Checks that a plan is never installed while it is denied on this node, or while it is being
/// rolled back on request.
pub(crate) fn denied_is_never_applied(step: &Step, before: &State) -> Check {
    let rolls_back = step.state.phase.held().is_some_and(Job::is_rollback);
    for (_, effect) in &step.effects {
        if let Effect::Apply(plan) | Effect::ApplyAtBoot { plan, .. } = effect
            && (rolls_back || before.denied.contains_key(plan))
        {
            return broken("a denied plan is never applied", plan.short());
        }
    }
    Ok(())
}

/// Checks that a plan is rolled back only if it failed or an administrator requested it, and only
/// once. Also checks that a node whose plan failed has halted the group before it returns to
/// service.
pub(crate) fn only_what_failed_is_undone(step: &Step) -> Check {
    let promise = "a rollback requires a failure or a request";
    let undo = step.effects.iter().find_map(|(_, effect)| match effect {
        Effect::Undo(plan) => Some(plan),
        _ => None,
    });
    let requested = gate::pending_rollback(&step.state).map(|request| &request.plan);
    let may_undo = |plan| step.state.denied.contains_key(plan) || requested == Some(plan);
    if let Some(plan) = undo.filter(|plan| !may_undo(*plan)) {
        return broken(promise, format!("{} has not failed", plan.short()));
    }
    let again = step.state.phase.held().is_some_and(|job| job.undone.is_some());
    if undo.is_some() && again {
        return broken(promise, "the plan is rolled back twice");
    }
    match &step.state.phase {
        Phase::Returning { job, ended } | Phase::Releasing { job, ended } => {
            let whole = job.undone.as_ref().map(|undone| (undone.complete, undone.halted));
            let right = match whole {
                None => *ended != Ended::RolledBack,
                Some((complete, halted)) => halted && (complete == (*ended == Ended::RolledBack)),
            };
            let details = "the cycle's outcome contradicts its rollback, or the group is not halted";
            if right { Ok(()) } else { broken(promise, details) }
        }
        _ => Ok(()),
    }
}

/// Checks that a drained node is undrained before it releases its lock slot.
pub(crate) fn undrain_follows_drain(before: &State, after: &State) -> Check {
    let releases = matches!(after.phase, Phase::Releasing { .. });
    let allowed = match &before.phase {
        // The drain has not started in these phases.
        Phase::Steady
        | Phase::Probing { .. }
        | Phase::Queued { .. }
        | Phase::Leaving
        | Phase::Preflight { .. }
        // The undrain is complete when the node leaves these phases.
        | Phase::Returning { .. }
        | Phase::Releasing { .. } => true,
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
        let how = format!("{} → {}", before.phase.word(), after.phase.word());
        return broken("an undrain follows every drain", how);
    }
    Ok(())
}

/// Checks that a verdict has a code and a text, so that every wait can be explained.
pub fn every_wait_has_a_reason(verdict: &Verdict) -> Check {
    if verdict.code.is_empty() || verdict.text.is_empty() {
        let details = format!("code {:?}, text {:?}", verdict.code, verdict.text);
        return broken("every wait has a reason", details);
    }
    Ok(())
}

/// Checks all single-node invariants for one step or resume. `effect_ended` is true if the event is
/// the outcome of the phase's effect, or if the agent is resuming after a reboot.
pub fn step_keeps_promises(
    before: &State,
    step: &Step,
    policy: &Policy,
    now: Now,
    answered: bool,
) -> Check {
    leaving_passes_release(before, &step.state)?;
    holding_begins_with_a_grant(before, &step.state)?;
    only_boot_id_proves_reboot(before, &step.state)?;
    no_reboot_outside_window(step, policy, now)?;
    reboots_have_a_limit(step, now)?;
    a_try_is_not_rebooted_away(step)?;
    disturbs_only_while_holding(step)?;
    supply_rests_while_holding(&step.state)?;
    attempts_are_bounded(&step.state)?;
    apply_is_never_cancelled(before, &step.state, answered)?;
    denied_is_never_applied(step, before)?;
    only_what_failed_is_undone(step)?;
    undrain_follows_drain(before, &step.state)?;
    every_wait_has_a_reason(&super::explain::explain(&step.state, policy, now).verdict)
}
