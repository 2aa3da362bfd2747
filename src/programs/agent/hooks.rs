//! Asks the executor to run the administrator's hooks at the points of an update cycle.

use lockkeeper_api::{
    Json,
    error::is_unknown_method,
    executor::{ExecutorProxy, HookCycleInfo, HooksReport},
};
use lockkeeper_core::{
    cycle::{
        hook::HookPoint,
        state::{FailureCause, Job, Phase, State},
    },
    reason::Reason,
};

use super::executor_calls::{ExecutorCallError, parse_executor_response};

/// Builds the description of the current cycle that is passed to hooks.
pub(super) fn build_hook_cycle_info(state: &State) -> HookCycleInfo {
    let failure = match &state.phase {
        Phase::Failed { cause, reason, .. } | Phase::Undoing { cause, reason, .. } => {
            Some((*cause, reason.to_string()))
        }
        _ => None,
    };
    let (cause, failing): (Option<FailureCause>, Option<String>) = failure.unzip();
    let job_details =
        |job: &Job| (job.plan.clone(), job.reason.clone(), job.always_reboot || job.at_boot);
    // The hooks that undo the drain learn of the job for which it was made.
    let is_returning = matches!(state.phase, Phase::Returning { .. });
    let job =
        state.phase.job().map(|job| job.follows.as_deref().filter(|_| is_returning).unwrap_or(job));
    let (plan, reason, reboots) = job.map_or_default(job_details);
    let rollback = state.phase.job().is_some_and(Job::is_rollback);
    HookCycleInfo {
        phase: state.phase.name().to_owned(),
        plan,
        rollback,
        only_containers: job.is_some_and(Job::is_contained),
        reason,
        reboots,
        cause,
        failing,
    }
}

/// Runs the hooks for `point` and waits for them. The call has no timeout, because each hook has
/// its own. If a hook refuses, returns its reason.
pub(super) async fn run_hooks_via_executor(
    executor: &ExecutorProxy<'_>,
    point: HookPoint,
    cycle: &HookCycleInfo,
) -> Result<Option<Reason>, ExecutorCallError> {
    let cycle = Json::new(cycle).map_err(ExecutorCallError::Argument)?;
    let report = match executor.run_hooks(point.name(), cycle).await {
        Ok(report) => parse_executor_response(&report)?,
        // An executor from before an upgrade may still be running and lack this method. In that
        // case no post-boot hooks are due.
        Err(error) if point == HookPoint::PostBoot && is_unknown_method(&error) => {
            HooksReport::Done
        }
        Err(error) => return Err(ExecutorCallError::Reply(error)),
    };
    Ok(match report {
        HooksReport::Done => None,
        HooksReport::Refused { reason } => Some(Reason::from_stored_line(&reason)),
    })
}
