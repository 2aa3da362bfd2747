//! The agent's part of `rebootctl rollback`: gets a preview from the executor, and turns it into a
//! request for the state machine.

use std::time::Duration;

use jiff::Timestamp;
use lockkeeper_api::{executor::ExecutorProxy, rollback::RollbackPreview};
use lockkeeper_core::{
    change::{Change, SYSTEM},
    cycle::{
        gate,
        rollback::{RollbackRequest, choose_change},
        state::State,
    },
    error::format_error_chain,
    packages::plan::PlanId,
    text,
};
use lockkeeper_host::clock;
use zbus::Connection;

use super::executor_calls::{ExecutorCallError, none_if_unknown_method, query_with_timeout};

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

/// Previews the rollback that `name` means in `state`, or says why there can be none.
pub(super) async fn preview_rollback(
    bus: &Connection,
    state: &State,
    name: &str,
) -> Result<RollbackPreview, String> {
    if let Some(why) = gate::rollback_refusal(state) {
        return Err(why.to_owned());
    }
    let failed = gate::failed_plan_to_roll_back(state);
    let late = state.late_failure.as_ref().and_then(|open| open.failure.entry.plan.as_ref());
    let name = late.filter(|_| name.is_empty() && failed.is_none()).map_or(name, PlanId::as_str);
    let last = state.last.as_ref().and_then(|last| last.plan.as_ref());
    fetch_rollback_preview(bus, failed, (name, last))
        .await
        .map_err(|error| format_error_chain(&error))
}

/// Asks the executor which changes a rollback would make: that of the `failed` plan, or else that of the
/// confirmed update which `name` and `last` [choose](choose_change).
pub(super) async fn fetch_rollback_preview(
    bus: &Connection,
    failed: Option<&PlanId>,
    (name, last): (&str, Option<&PlanId>),
) -> Result<RollbackPreview, ExecutorCallError> {
    let executor = ExecutorProxy::new(bus).await?;
    let kept = query_with_timeout(ROLLBACK_PREVIEW_TIMEOUT, executor.kept_changes()).await;
    // An executor from before an upgrade keeps only packages.
    let kept = none_if_unknown_method(kept)?.unwrap_or_default();
    let refusal =
        |why: String| RollbackPreview { refused: Some(why), ..RollbackPreview::default() };
    let mut preview = match failed.map_or_else(
        || Ok(choose_change(&kept, name, last)?.map(|change| &change.id)),
        |plan| Ok::<_, &str>(Some(plan)),
    ) {
        Ok(chosen) => {
            let call = async {
                match chosen {
                    Some(plan) => executor.preview_failed_rollback(plan.as_str()).await,
                    None => executor.preview_rollback().await,
                }
            };
            match query_with_timeout(ROLLBACK_PREVIEW_TIMEOUT, call).await? {
                RollbackPreview { plan: None, .. } if chosen.is_none() && !kept.is_empty() => {
                    refusal("no update of packages is kept for a rollback".to_owned())
                }
                preview => preview,
            }
        }
        Err(why) => refusal(why.to_owned()),
    };
    // An id is compared by `find_rollback_refusal`.
    let is_named = preview
        .change
        .as_ref()
        .map_or(name == SYSTEM || PlanId::parse(name).is_ok(), |change| change.is_named(name));
    if !name.is_empty()
        && !is_named
        && (preview.plan.is_some() || kept.iter().all(|change| !change.is_named(name)))
    {
        preview = refusal(format!("no update of {name:?} is kept for a rollback"));
    }
    let others = kept
        .into_iter()
        .filter(|change| failed.is_none() && Some(&change.id) != preview.plan.as_ref());
    Ok(RollbackPreview { others: others.map(|change| change.name).collect(), ..preview })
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
    (now, despite_data): (bool, bool),
    by: &str,
) -> Result<RollbackRequest, RollbackRefusal> {
    if let Some(why) = find_rollback_refusal(&preview, plan) {
        return Err(why);
    }
    if let Some(step) = preview.conversions().into_iter().next().filter(|_| !despite_data) {
        return Err(RollbackRefusal::ConvertsData(step));
    }
    let plan = preview.plan.ok_or(RollbackRefusal::NothingKept)?;
    // The saved packages of a failed update do not expire.
    let until = preview.until.unwrap_or(Timestamp::MAX);
    let names = text::abbreviated_list(
        preview.packages.iter().map(|package| package.name.as_str()),
        MAX_PACKAGES_IN_ROLLBACK_REASON,
    );
    let names = preview.change.as_ref().map_or(names, Change::summary);
    let reason = format!("rollback of {names}, requested by {by}");
    Ok(RollbackRequest {
        plan,
        change: preview.change.map(Box::new),
        reason,
        at: clock::wall_clock_now(),
        until,
        now,
        refused: None,
        automatic: false,
        order: None,
    })
}
