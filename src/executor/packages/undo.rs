//! `Undo`: the rollback of a plan that failed.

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

/// What the agent is told of a rollback.
#[must_use]
pub fn undo_report(outcome: Outcome) -> UndoReport {
    match outcome {
        Outcome::Complete => UndoReport::Undone,
        Outcome::Refused { reason } => UndoReport::Impossible { reason },
        Outcome::Failed { reason } => UndoReport::Failed { reason },
    }
}

/// Rolls back a plan that failed. An error in the bookkeeping does not prevent that.
pub(crate) async fn roll_back_failed(
    context: &Context,
    run: &Run<'_>,
) -> Result<UndoAnswer, Error> {
    // `finish` tries again, when the rollback may have freed space.
    let _ = done(channel::deny(&context.channel, run.layout, run.id));
    // Containers that cannot be rolled back now keep the node from being healthy.
    let _ = done(recreate::verify(context, CycleState::Failed).await);
    let report = match packages(ImagePlan::of(run.layout, run.id))? {
        Some(image) => done(image.undo(run.bus).await).map(|()| UndoReport::Undone)?,
        None => undo_and_reset_units(context, run).await?,
    };
    Ok(finish(context, run, report))
}

/// [`undo`], with the units reset that the update has left failed. If that fails, the health check reports them.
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

/// The bookkeeping after a rollback. Its errors become notes, and never change the outcome.
pub(super) fn finish(context: &Context, run: &Run<'_>, report: UndoReport) -> UndoAnswer {
    let mut notes = Vec::new();
    if let Err(error) = channel::deny(&context.channel, run.layout, run.id) {
        notes.push(format!("the release could not be denied: {}", chain(&error)));
    }
    if let Err(error) = stale::forget(context) {
        notes.push(format!("services may still run on the update's files: {}", chain(&error)));
    }
    notes.extend(plans::rollback_notes(run.layout, run.id));
    // The journal outlives the plan's directory.
    for note in &notes {
        tracing::warn!("rollback of {}: {note}", run.id.short());
    }
    UndoAnswer { report, notes, log: plans::log_pattern(run.layout, run.id, Way::Back) }
}

/// Goes back from a plan and waits for the end: see [`Run::to_its_end`]. What still runs of the
/// plan's own transaction is waited for first.
///
/// # Errors
/// When the transaction cannot be started or followed.
pub async fn undo(run: &Run<'_>) -> Result<UndoReport, RunError> {
    if let Err(error) = plans::load(run.layout, run.id) {
        return Ok(UndoReport::Impossible { reason: chain(&error) });
    }
    Run { way: Way::There, ..*run }.rests().await?;
    Ok(undo_report(run.to_its_end().await?))
}
