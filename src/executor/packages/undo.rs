//! The `Undo` method: rolls back a plan whose installation or health checks failed.

use lockkeeper_api::{
    error::Error,
    executor::{UndoAnswer, UndoReport},
};
use lockkeeper_core::{container_images::recreate::CycleState, error::chain};
use lockkeeper_images::image_plan::ImagePlan;
use lockkeeper_packages::plans::{self, Outcome, Way};

use super::run::{Run, RunError};
use crate::{
    answer::{done, packages},
    channel,
    container_images::recreate,
    context::Context,
    reboot::stale,
    workloads::failed_units,
};

/// Converts the outcome of a rollback into the report for the agent.
#[must_use]
pub fn undo_report(outcome: Outcome) -> UndoReport {
    match outcome {
        Outcome::Complete => UndoReport::Undone,
        Outcome::Refused { reason } => UndoReport::Impossible { reason },
        Outcome::Failed { reason } => UndoReport::Failed { reason },
    }
}

/// Rolls back a failed plan. Errors in the related bookkeeping do not prevent the rollback.
pub(crate) async fn roll_back_failed(
    context: &Context,
    run: &Run<'_>,
) -> Result<UndoAnswer, Error> {
    // If denying the release fails, `finish_rollback` retries after the rollback, which may free
    // disk space.
    let _ = done(channel::deny(&context.channel, run.layout, run.id));
    // Ignore errors: containers that cannot be rolled back now will fail the node's health check.
    let _ = done(recreate::verify(context, CycleState::Failed).await);
    let report = match packages(ImagePlan::of(run.layout, run.id))? {
        Some(image) => done(image.undo(run.bus).await).map(|()| UndoReport::Undone)?,
        None => undo_and_reset_units(context, run).await?,
    };
    Ok(finish(context, run, report))
}

/// Rolls back packages and resets the units that the update left failed. If the reset fails, the
/// health check reports those units.
pub(super) async fn undo_and_reset_units(
    context: &Context,
    run: &Run<'_>,
) -> Result<UndoReport, Error> {
    let _ = done(failed_units::reset_start_limits(context).await);
    let report = done(undo(run).await)?;
    if report == UndoReport::Undone {
        let _ = done(failed_units::reset_after_rollback(context).await);
    }
    Ok(report)
}

/// Does the bookkeeping after a rollback. Errors become notes in the response and never change the
/// outcome.
pub(super) fn finish(context: &Context, run: &Run<'_>, report: UndoReport) -> UndoAnswer {
    let mut notes = Vec::new();
    if let Err(error) = channel::deny(&context.channel, run.layout, run.id) {
        notes.push(format!("the release could not be denied: {}", chain(&error)));
    }
    if let Err(error) = stale::forget(context) {
        notes.push(format!("services may still run on the update's files: {}", chain(&error)));
    }
    notes.extend(plans::rollback_notes(run.layout, run.id));
    // Log the notes too, because the systemd journal outlives the plan's directory.
    for note in &notes {
        tracing::warn!("rollback of {}: {note}", run.id.short());
    }
    UndoAnswer { report, notes, log: plans::log_pattern(run.layout, run.id, Way::Back) }
}

/// Rolls back a plan's packages and waits for the transaction to finish. First waits for the plan's
/// installation, if that is still running.
pub async fn undo(run: &Run<'_>) -> Result<UndoReport, RunError> {
    if let Err(error) = plans::load(run.layout, run.id) {
        return Ok(UndoReport::Impossible { reason: chain(&error) });
    }
    Run { way: Way::There, ..*run }.rests().await?;
    Ok(undo_report(run.to_its_end().await?))
}
