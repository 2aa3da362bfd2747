//! Resumes the state machine each time the agent starts. The stored state and the current boot id
//! determine the phase to continue in, and its effect.

use super::{
    catch_up,
    policy::Policy,
    startup_wait::WorkloadStartupWait,
    state::{CycleOutcome, FailureCause, Job, Phase, PhaseEffectStatus, PreparationTask, State},
    step::{StateMachine, Step, failure::restore_failure_if_recovery_interrupted},
};
use crate::{
    reboot::rate_limit::RebootInitiator,
    time::{BootId, Now},
};

/// Continues from the stored `state`; `boot` is the current boot id. The returned effects are
/// idempotent, because they may have run, partly or fully, before the agent stopped.
#[must_use]
pub fn resume_from_stored_state(
    mut state: State,
    boot: &BootId,
    policy: &Policy,
    now: Now,
) -> Step {
    let rebooted = state.boot_id != *boot;
    let soft = rebooted && state.boot_id.is_same_kernel_boot(boot);
    if rebooted {
        // The monotonic clock restarts at boot, so the old deadlines are meaningless.
        state.hold_off = None;
        state.command = None;
        // Keep the back-off count across a boot that was to install the plan: its result is not
        // known yet.
        if !state.phase.job().is_some_and(|job| job.at_boot) {
            state.aborted_cycles = 0;
        }
        state.reboot_needed = crate::health::Evidence::No;
        catch_up::begin_if_window_was_missed(&mut state, policy, now);
    }
    if let Phase::Rebooting { job, .. } | Phase::Failed { job, cause: FailureCause::Reboot, .. } =
        &state.phase
        && rebooted
    {
        let by = if job.always_reboot { RebootInitiator::Admin } else { RebootInitiator::Agent };
        state.reboots.record_reboot(boot, now, by);
    }
    state.boot_id = boot.clone();
    state.task = PhaseEffectStatus::Due;
    state.preparation.task = PreparationTask::Idle;
    let first = Policy::jittered_duration(
        policy.first_check_delay,
        policy.check_spread,
        &policy.node,
        state.preparation.checks,
    );
    state.preparation.next_check = now.mono.plus(first);
    let before = state.phase.clone();
    if rebooted {
        state.phase = restore_failure_if_recovery_interrupted(state.phase);
    }
    state.phase = match state.phase {
        Phase::Steady | Phase::Probing { .. } => Phase::Steady,
        same @ (Phase::Queued { .. } | Phase::Leaving | Phase::Releasing { .. }) => same,
        // A reboot interrupted the cycle before it changed anything: release the slot and start
        // over.
        Phase::Preflight { job } if rebooted => {
            Phase::Releasing { job, ended: CycleOutcome::Aborted }
        }
        Phase::Draining { job } | Phase::Recording { job } if rebooted => {
            match job.follows.clone() {
                Some(job) => Phase::Restoring { job: *job },
                None => Phase::Returning { job, ended: CycleOutcome::Aborted },
            }
        }
        same @ (Phase::Preflight { .. } | Phase::Draining { .. } | Phase::Recording { .. }) => same,
        same @ (Phase::Applying { .. } | Phase::Undoing { .. }) => same,
        Phase::Running { job } if rebooted => {
            state.reboots.record_reboot(boot, now, RebootInitiator::Admin);
            Phase::Restoring { job }
        }
        same @ Phase::Running { .. } => same,
        // Fetch the result of the installation during boot, even if the reboot came so late that
        // the cycle had already failed.
        Phase::Rebooting { job, .. } | Phase::Failed { job, cause: FailureCause::Reboot, .. }
            if rebooted && job.at_boot =>
        {
            Phase::Applying { job, attempts: 0 }
        }
        Phase::Rebooting { job, boot: old, reasons, .. } if old != *boot => {
            // Reasons that survive a soft-reboot must count again, so that they get a full reboot.
            state.rebooted_for = if old.is_same_kernel_boot(boot) { Vec::new() } else { reasons };
            Phase::Restoring { job }
        }
        same @ Phase::Rebooting { .. } => same,
        // The reboot may have left the trial image, so check again which image is running. A cycle
        // that has already failed needs no such check.
        Phase::Deciding { job }
        | Phase::Restoring { job }
        | Phase::Verifying { job, .. }
        | Phase::Confirming { job }
            if rebooted && job.is_image_trial() =>
        {
            Phase::Applying { job: Job { at_boot: true, ..job }, attempts: 0 }
        }
        Phase::Deciding { job } | Phase::Confirming { job } if rebooted => Phase::Restoring { job },
        Phase::Failed { job, halted, .. } if rebooted && (halted || !job.is_image_trial()) => {
            Phase::Restoring { job }
        }
        Phase::Returning { job, ended: CycleOutcome::Done | CycleOutcome::RolledBack }
            if rebooted =>
        {
            Phase::Restoring { job }
        }
        same @ (Phase::Deciding { .. } | Phase::Confirming { .. } | Phase::Returning { .. }) => {
            same
        }
        // Verification starts over with fresh timers.
        Phase::Verifying { job, .. } if rebooted => Phase::Restoring { job },
        Phase::Verifying { job, .. } => {
            Phase::Verifying { job, healthy_since: None, failing: Vec::new() }
        }
        Phase::Failed { job, cause, reason, halted, .. } => {
            Phase::Failed { job, cause, reason, halted, healthy_since: None }
        }
        same @ Phase::Restoring { .. } => same,
    };
    if rebooted && !soft {
        clear_fulfilled_reboot_request(&mut state);
    }
    if rebooted || state.phase != before {
        state.entered = now;
        state.startup_wait = WorkloadStartupWait::default();
    }
    let mut machine = StateMachine::new(state, policy, now);
    if let Phase::Undoing { job, reason, .. } = machine.state.phase.clone()
        && job.is_contained()
    {
        // Earlier versions denied only plans.
        machine.ensure_denied(&job, &reason);
    }
    if rebooted {
        machine.fail_if_attempts_exhausted();
    }
    machine.advance_without_event();
    machine.into_step()
}

/// Clears an administrator's reboot request after the reboot has happened. Not called after a
/// soft-reboot, which does not satisfy the request.
fn clear_fulfilled_reboot_request(state: &mut State) {
    match &mut state.phase {
        Phase::Restoring { job } if job.always_reboot => state.request = None,
        Phase::Applying { job, .. } if job.at_boot && job.always_reboot => {
            job.always_reboot = false;
            state.request = None;
        }
        _ => {}
    }
}
