//! The agent's part of `rebootctl rollback`: gets a preview from the executor, and turns it into a
//! request for the state machine.

use std::time::Duration;

use jiff::Timestamp;
use lockkeeper_api::{executor::ExecutorProxy, rollback::RollbackPreview};
use lockkeeper_core::{cycle::rollback::RollbackRequest, packages::plan::PlanId, text};
use lockkeeper_host::clock;
use zbus::Connection;

use super::executor_calls::{ExecutorCallError, call_with_timeout, parse_executor_response};

/// The preview hashes all saved packages, perhaps on a slow disk.
const ROLLBACK_PREVIEW_TIMEOUT: Duration = Duration::from_secs(600);
/// The most packages that are listed by name in the reason of a rollback cycle.
const MAX_PACKAGES_IN_ROLLBACK_REASON: usize = 5;

/// Why a plan cannot be rolled back.
#[derive(Debug, thiserror::Error)]
pub(super) enum RollbackRefusal {
    #[error("the last successful update is a different one: {}", .0.short())]
    OtherPlan(PlanId),
    /// The executor refused the rollback with this message.
    #[error("{0}")]
    Executor(String),
    #[error("no update is kept for a rollback")]
    NothingKept,
    #[error("{0}; `rebootctl rollback --allow-data-loss` rolls it back anyway")]
    ConvertsData(String),
}

/// Asks the executor which changes the rollback of the `failed` plan would make, or else that of the
/// last confirmed one.
pub(super) async fn fetch_rollback_preview(
    bus: &Connection,
    failed: Option<&PlanId>,
) -> Result<RollbackPreview, ExecutorCallError> {
    let executor = ExecutorProxy::new(bus).await?;
    let call = async {
        match failed {
            Some(plan) => executor.preview_failed_rollback(plan.as_str()).await,
            None => executor.preview_rollback().await,
        }
    };
    parse_executor_response(&call_with_timeout(ROLLBACK_PREVIEW_TIMEOUT, call).await?)
}

/// Returns the reason why `plan` cannot be rolled back, if there is one.
pub(super) fn find_rollback_refusal(
    preview: &RollbackPreview,
    plan: &str,
) -> Option<RollbackRefusal> {
    let other = preview.plan.as_ref().filter(|kept| kept.as_str() != plan);
    other
        .cloned()
        .map(RollbackRefusal::OtherPlan)
        .or_else(|| preview.refused.clone().map(RollbackRefusal::Executor))
}

/// Builds the request of user `by` to roll back `plan`. Fails if that plan cannot be rolled back.
pub(super) fn build_rollback_request(
    preview: RollbackPreview,
    plan: &str,
    now: bool,
    by: &str,
) -> Result<RollbackRequest, RollbackRefusal> {
    if let Some(why) = find_rollback_refusal(&preview, plan) {
        return Err(why);
    }
    if let Some(step) = preview.converts.first() {
        return Err(RollbackRefusal::ConvertsData(step.to_string()));
    }
    let plan = preview.plan.ok_or(RollbackRefusal::NothingKept)?;
    // The saved packages of a failed update do not expire.
    let until = preview.until.unwrap_or(Timestamp::MAX);
    let names = text::abbreviated_list(
        preview.packages.iter().map(|package| package.name.as_str()),
        MAX_PACKAGES_IN_ROLLBACK_REASON,
    );
    let reason = format!("rollback of {names}, requested by {by}");
    Ok(RollbackRequest {
        plan,
        reason,
        at: clock::wall_clock_now(),
        until,
        now,
        refused: None,
        automatic: false,
    })
}
