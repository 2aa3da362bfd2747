//! The `RollBack` method: rolls back a plan whose installation or health checks failed.

use lockkeeper_api::{
    error::Error,
    executor::{RollbackReply, RollbackReport},
};
use lockkeeper_core::{container_images::recreate::CycleState, error::chain};
use lockkeeper_images::image_plan::ImagePlan;
use lockkeeper_packages::plans::{self, Direction, TransactionOutcome};

use super::transaction::{TransactionRunError, TransactionUnit};
use crate::{
    channel,
    container_images::recreate,
    context::ExecutorContext,
    conversions::{or_failed, or_package_error},
    reboot::stale,
    workloads::failed_units,
};

/// Converts the outcome of a rollback into the report for the agent.
#[must_use]
pub fn rollback_report(outcome: TransactionOutcome) -> RollbackReport {
    match outcome {
        TransactionOutcome::Complete => RollbackReport::Undone,
        TransactionOutcome::Refused { reason } => RollbackReport::Impossible { reason },
        TransactionOutcome::Failed { reason } => RollbackReport::Failed { reason },
    }
}

/// Rolls back a failed plan. Errors in the related bookkeeping do not prevent the rollback.
pub(crate) async fn roll_back_failed(
    context: &ExecutorContext,
    transaction: &TransactionUnit<'_>,
) -> Result<RollbackReply, Error> {
    // If denying the release fails, `finish_rollback` retries after the rollback, which may free
    // disk space.
    let _ = or_failed(channel::deny_release(&context.channel, transaction.layout, transaction.id));
    // Ignore errors: containers that cannot be rolled back now will fail the node's health check.
    let _ = or_failed(recreate::verify_recreated(context, CycleState::Failed).await);
    let report = match or_package_error(ImagePlan::load(transaction.layout, transaction.id))? {
        Some(image) => {
            or_failed(image.roll_back(transaction.bus).await).map(|()| RollbackReport::Undone)?
        }
        None => roll_back_and_reset_units(context, transaction).await?,
    };
    Ok(finish_rollback(context, transaction, report))
}

/// Rolls back packages and resets the units that the update left failed. If the reset fails, the
/// health check reports those units.
pub(super) async fn roll_back_and_reset_units(
    context: &ExecutorContext,
    transaction: &TransactionUnit<'_>,
) -> Result<RollbackReport, Error> {
    let _ = or_failed(failed_units::reset_start_limits(context).await);
    let report = or_failed(roll_back_packages(transaction).await)?;
    if report == RollbackReport::Undone {
        let _ = or_failed(failed_units::reset_after_rollback(context).await);
    }
    Ok(report)
}

/// Does the bookkeeping after a rollback. Errors become notes in the response and never change the
/// outcome.
pub(super) fn finish_rollback(
    context: &ExecutorContext,
    transaction: &TransactionUnit<'_>,
    report: RollbackReport,
) -> RollbackReply {
    let mut notes = Vec::new();
    if let Err(error) = channel::deny_release(&context.channel, transaction.layout, transaction.id)
    {
        notes.push(format!("the release could not be denied: {}", chain(&error)));
    }
    if let Err(error) = stale::clear_restarted_list(context) {
        notes.push(format!("services may still run on the update's files: {}", chain(&error)));
    }
    notes.extend(plans::rollback_notes(transaction.layout, transaction.id));
    // Log the notes too, because the systemd journal outlives the plan's directory.
    for note in &notes {
        tracing::warn!("rollback of {}: {note}", transaction.id.short());
    }
    RollbackReply {
        report,
        notes,
        log: plans::log_pattern(transaction.layout, transaction.id, Direction::Rollback),
    }
}

/// Rolls back a plan's packages and waits for the transaction to finish. First waits for the plan's
/// installation, if that is still running.
pub async fn roll_back_packages(
    transaction: &TransactionUnit<'_>,
) -> Result<RollbackReport, TransactionRunError> {
    if let Err(error) = plans::load(transaction.layout, transaction.id) {
        return Ok(RollbackReport::Impossible { reason: chain(&error) });
    }
    TransactionUnit { direction: Direction::Apply, ..*transaction }.wait_until_stopped().await?;
    Ok(rollback_report(transaction.run_to_completion().await?))
}
