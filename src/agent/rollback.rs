//! The agent's part of `rebootctl rollback`.

use std::time::Duration;

use lockkeeper_api::{executor::ExecutorProxy, rollback::RollbackPreview};
use lockkeeper_core::{cycle::rollback::RollbackRequest, error::chain, text};
use lockkeeper_host::clock;
use zbus::Connection;

use super::calls::{parse, within};

/// The preview hashes all saved packages, perhaps on a slow disk.
const PREVIEW_TIMEOUT: Duration = Duration::from_secs(600);
/// The number of packages that a cycle's reason names.
const NAMED: usize = 5;

/// Queries the executor for what a rollback would change.
pub(super) async fn preview(bus: &Connection) -> Result<RollbackPreview, String> {
    let executor = ExecutorProxy::new(bus).await.map_err(|error| chain(&error))?;
    parse(&within(PREVIEW_TIMEOUT, executor.preview_rollback()).await?)
}

/// Why `plan` cannot be rolled back.
pub(super) fn refusal(preview: &RollbackPreview, plan: &str) -> Option<String> {
    let other = preview.plan.as_ref().filter(|kept| kept.as_str() != plan);
    let other =
        other.map(|kept| format!("the last successful update is another one: {}", kept.short()));
    other.or_else(|| preview.refused.clone())
}

/// The request of user `by` to roll back `plan`, or why that is impossible.
pub(super) fn request(
    preview: RollbackPreview,
    plan: &str,
    now: bool,
    by: &str,
) -> Result<RollbackRequest, String> {
    if let Some(why) = refusal(&preview, plan) {
        return Err(why);
    }
    let (plan, until) =
        preview.plan.zip(preview.until).ok_or("no update is kept for a rollback")?;
    let names = text::some(preview.packages.iter().map(|package| package.name.as_str()), NAMED);
    let reason = format!("rollback of {names}, requested by {by}");
    Ok(RollbackRequest { plan, reason, at: clock::wall(), until, now, refused: None })
}
