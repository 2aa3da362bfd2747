//! The effects that install a plan and roll it back.

use lockkeeper_api::{
    Json,
    executor::{InstallReport, RollbackReply, RollbackReport},
};
use lockkeeper_core::{
    cycle::{
        event::{EffectOutcome, InstallFailure},
        failure_reason,
    },
    packages::plan::PlanId,
    reason::Reason,
};

use super::{
    context::{EffectContext, EffectResult},
    disruption::postpone_if_workloads_starting,
};
use crate::{
    executor_calls::{
        ExecutorCallError, QUICK_EXECUTOR_CALL_TIMEOUT, call_with_timeout, parse_executor_response,
    },
    history::PackageNews,
};

/// The most bytes of a rollback's notes that `rebootctl explain` shows.
const MAX_ROLLBACK_NOTES_BYTES: usize = 380;

/// Installs a plan. There is no timeout, because an installation must never be abandoned half-way.
pub(super) async fn install_update_plan(context: EffectContext, plan: PlanId) -> EffectResult {
    let executor = context.executor_proxy().await?;
    parse_apply_outcome(
        context.run_with_progress(&executor, &plan, executor.install_plan(plan.as_str())).await,
    )
}

/// Completes an installation that ran during boot. There is no timeout, because an interrupted boot
/// may have left the whole installation to do.
pub(super) async fn finish_apply_at_boot(context: EffectContext, plan: PlanId) -> EffectResult {
    let executor = context.executor_proxy().await?;
    parse_apply_outcome(
        context
            .run_with_progress(&executor, &plan, executor.finish_install_after_boot(plan.as_str()))
            .await,
    )
}

fn parse_apply_outcome(response: zbus::Result<Json<InstallReport>>) -> EffectResult {
    let report: InstallReport =
        parse_executor_response(&response.map_err(ExecutorCallError::Reply)?)?;
    Ok(match report {
        InstallReport::Applied => EffectOutcome::Applied,
        InstallReport::Refused { reason } => EffectOutcome::ApplyRefused(reason),
        InstallReport::Failed { reason, suspects, disturbances } => {
            EffectOutcome::ApplyFailed(InstallFailure {
                reason: Reason::from_stored_line(&reason),
                suspects: suspects.unwrap_or_default(),
                disturbances,
            })
        }
    })
}

/// Rolls back a plan. There is no timeout, because a rollback must never be abandoned half-way.
pub(super) async fn roll_back_update_plan(
    context: EffectContext,
    plan: PlanId,
    is_first_attempt: bool,
) -> EffectResult {
    let executor = context.executor_proxy().await?;
    if is_first_attempt {
        if !context.cycle.rollback {
            // They have not run yet if the group was not halted, and run only once for a failure.
            context.run_failure_hooks().await;
        }
        // If this fails, the rollback reports its earlier result again.
        let _ =
            call_with_timeout(QUICK_EXECUTOR_CALL_TIMEOUT, executor.reopen_rollback(plan.as_str()))
                .await;
    }
    // For a requested rollback, the preflight has already waited for services that are still
    // starting.
    let response = if context.cycle.rollback {
        context
            .run_with_progress(&executor, &plan, executor.roll_back_confirmed_plan(plan.as_str()))
            .await
    } else if let Some(awaited) = postpone_if_workloads_starting(&executor).await? {
        return Ok(awaited);
    } else {
        context
            .run_with_progress(&executor, &plan, executor.roll_back_failed_plan(plan.as_str()))
            .await
    };
    let RollbackReply { report, notes, log, staying } =
        parse_executor_response(&response.map_err(ExecutorCallError::Reply)?)?;
    context.send_package_news(PackageNews::Staying(staying));
    let notes = (!notes.is_empty()).then(|| {
        let notes = failure_reason::join_sentences_within_limit(&notes, MAX_ROLLBACK_NOTES_BYTES);
        log.iter().fold(Reason::from("an update was rolled back: ").and(notes), Reason::with_log)
    });
    Ok(match report {
        RollbackReport::Undone => EffectOutcome::RolledBack { notes },
        RollbackReport::Impossible { reason } => EffectOutcome::RollbackImpossible(reason),
        RollbackReport::Failed { reason } => {
            EffectOutcome::RollbackFailed(Reason::from_stored_line(&reason))
        }
    })
}
