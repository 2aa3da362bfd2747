//! The agent's part of `rebootctl rollback`: gets a preview from the executor, and turns it into a
//! request for the state machine.

use std::time::Duration;

use lockkeeper_api::{executor::ExecutorProxy, rollback::RollbackPreview};
use lockkeeper_core::{cycle::rollback::RollbackRequest, packages::plan::PlanId, text};
use lockkeeper_host::clock;
use zbus::Connection;

use super::calls::{CallError, parse, within};

/// The preview hashes all saved packages, perhaps on a slow disk.
const PREVIEW_TIMEOUT: Duration = Duration::from_secs(600);
/// The most packages that are listed by name in the reason of a rollback cycle.
const NAMED: usize = 5;

/// Why a plan cannot be rolled back.
#[derive(Debug, thiserror::Error)]
pub(super) enum Refusal {
    #[error("the last successful update is a different one: {}", .0.short())]
    OtherPlan(PlanId),
    /// The executor refused the rollback with this message.
    #[error("{0}")]
    Executor(String),
    #[error("no update is kept for a rollback")]
    NothingKept,
}

/// Asks the executor which changes a rollback would make.
pub(super) async fn preview(bus: &Connection) -> Result<RollbackPreview, CallError> {
    let executor = ExecutorProxy::new(bus).await?;
    parse(&within(PREVIEW_TIMEOUT, executor.preview_rollback()).await?)
}

/// Returns the reason why `plan` cannot be rolled back, if there is one.
pub(super) fn refusal(preview: &RollbackPreview, plan: &str) -> Option<Refusal> {
    let other = preview.plan.as_ref().filter(|kept| kept.as_str() != plan);
    other
        .cloned()
        .map(Refusal::OtherPlan)
        .or_else(|| preview.refused.clone().map(Refusal::Executor))
}

/// Builds the request of user `by` to roll back `plan`. Fails if that plan cannot be rolled back.
pub(super) fn request(
    preview: RollbackPreview,
    plan: &str,
    now: bool,
    by: &str,
) -> Result<RollbackRequest, Refusal> {
    if let Some(why) = refusal(&preview, plan) {
        return Err(why);
    }
    let (plan, until) = preview.plan.zip(preview.until).ok_or(Refusal::NothingKept)?;
    let names = text::some(preview.packages.iter().map(|package| package.name.as_str()), NAMED);
    let reason = format!("rollback of {names}, requested by {by}");
    Ok(RollbackRequest { plan, reason, at: clock::wall(), until, now, refused: None })
}
