//! The `RollBack` method: rolls back a plan whose installation or health checks failed.

use std::collections::BTreeSet;

use lockkeeper_api::{
    error::Error,
    executor::{RollbackReply, RollbackReport},
    rollback::RollbackPreview,
};
use lockkeeper_apt::{
    exact,
    rollback::{booted, service_data},
};
use lockkeeper_core::{
    change::Change,
    error::format_error_chain,
    packages::{
        forward_only::{describe_staying, only_goes_forward},
        plan::PlanId,
    },
};
use lockkeeper_host::{clock, layout::SystemPathLayout};
use lockkeeper_packages::{
    PackageError, TransactionRefusal, data_steps,
    plans::{self, TransactionDirection, TransactionOutcome},
};

use super::{
    earlier,
    transaction::{PackageTransactionUnit, TransactionRunError},
};
use crate::{
    channel,
    context::{ExecutorContext, RestoreProgress},
    conversions::or_dbus_failed_error,
    package_manager::detect_package_manager,
    reboot::{kernel_trial, stale},
    workloads::{after_rollback, failed_units, losses},
};

/// Converts the outcome of a rollback into the report for the agent.
#[must_use]
pub fn rollback_outcome_to_report(outcome: TransactionOutcome) -> RollbackReport {
    match outcome {
        TransactionOutcome::Complete => RollbackReport::Undone,
        TransactionOutcome::Refused { reason } => RollbackReport::Impossible { reason },
        TransactionOutcome::Failed { reason } => RollbackReport::Failed { reason },
    }
}

/// Lists the changes that the rollback of a plan would make, without checking that it is possible.
pub(crate) fn list_rollback_changes(
    layout: &SystemPathLayout,
    id: &PlanId,
) -> Result<RollbackPreview, PackageError> {
    let plan = plans::load_stored_plan(layout, id)?;
    let (files, changed_since) = exact::preview_etc_changes(layout, id)?;
    Ok(RollbackPreview {
        files,
        changed_since,
        converts: data_steps::steps_of(layout, &plan)?,
        reboot_expected: plan.packages_needing_reboot().into_iter().map(str::to_owned).collect(),
        ..RollbackPreview::of(&Change::from(&plan))
    })
}

/// Previews the rollback of a failed plan, of which an earlier attempt may have rolled back any part.
pub async fn preview_failed_rollback(
    layout: &SystemPathLayout,
    id: &PlanId,
) -> Result<RollbackPreview, PackageError> {
    let mut preview = list_rollback_changes(layout, id)?;
    // A damaged package database must not prevent the rollback.
    let Ok(manager) = detect_package_manager(layout) else { return Ok(preview) };
    let Ok(installed) = manager.installed_sources().await else { return Ok(preview) };
    for row in &mut preview.packages {
        let own = installed.iter().filter(|now| now.binary.name == row.name);
        let versions: BTreeSet<&String> = own.map(|now| &now.binary.version).collect();
        if versions.into_iter().eq(&row.to) {
            row.from.clone_from(&row.to);
        }
    }
    if preview.packages.iter().all(|row| row.from == row.to) {
        let displaced = service_data::find_displaced_data(layout, id).into_iter().next();
        preview.refused = displaced.map(|why| TransactionRefusal::DataDisplaced(why).to_string());
    }
    Ok(preview)
}

/// Rolls back a failed plan. Errors in the related bookkeeping do not prevent the rollback.
pub(crate) async fn roll_back_failed_plan(
    context: &ExecutorContext,
    transaction: &PackageTransactionUnit<'_>,
) -> Result<RollbackReply, Error> {
    // If denying the release fails, `finish_rollback` retries after the rollback, which may free
    // disk space.
    let _ = or_dbus_failed_error(channel::deny_rolled_back_release(
        &context.channel,
        transaction.layout,
        transaction.id,
    ));
    let report = roll_back_with_earlier_plans(context, transaction).await?;
    Ok(do_post_rollback_bookkeeping(context, transaction.id, report))
}

/// Rolls back a failed plan, and then the earlier ones that are blamed for its reboot.
async fn roll_back_with_earlier_plans(
    context: &ExecutorContext,
    transaction: &PackageTransactionUnit<'_>,
) -> Result<RollbackReport, Error> {
    let (layout, mut report) =
        (transaction.layout, roll_back_and_reset_units(context, transaction).await?);
    // The root that a snapshot replaces at the next boot is not worth changing.
    if or_dbus_failed_error(lockkeeper_snapshots::snapshot_rollback_awaiting_reboot(layout).await)?
        .is_some()
    {
        return Ok(report);
    }
    for id in &earlier::blamed_plans(context, transaction.id)? {
        if report != RollbackReport::Undone {
            break;
        }
        // Its refusal would make the whole rollback count as failed.
        if plans::load_stored_plan(layout, id)
            .is_ok_and(|plan| plan.packages.iter().all(|package| only_goes_forward(&package.name)))
        {
            continue;
        }
        report = match roll_back_and_reset_units(
            context,
            &PackageTransactionUnit { id, ..*transaction },
        )
        .await?
        {
            RollbackReport::Undone => RollbackReport::Undone,
            RollbackReport::Impossible { reason } | RollbackReport::Failed { reason } => {
                RollbackReport::Failed {
                    reason: format!("the earlier update {}: {reason}", id.short()),
                }
            }
        };
    }
    Ok(report)
}

/// Rolls back packages and resets the units that the update left failed. If the reset fails, the
/// health check reports those units.
pub(super) async fn roll_back_and_reset_units(
    context: &ExecutorContext,
    transaction: &PackageTransactionUnit<'_>,
) -> Result<RollbackReport, Error> {
    let _ = or_dbus_failed_error(failed_units::reset_start_limits(context).await);
    let processes_before_rollback =
        or_dbus_failed_error(after_rollback::main_processes(context).await).unwrap_or_default();
    let report = or_dbus_failed_error(roll_back_packages(transaction).await)?;
    if report == RollbackReport::Undone {
        let rollback = Some(transaction.id.clone());
        let restored_at = context.lock_restore_progress().restored_at;
        *context.lock_restore_progress() = RestoreProgress {
            restored_at,
            rollback,
            processes_before_rollback,
            ..RestoreProgress::default()
        };
        let _ =
            or_dbus_failed_error(failed_units::reset_failed_units_after_rollback(context).await);
        let now = clock::wall_clock_now();
        let _ = or_dbus_failed_error(losses::edit(context, |losses| {
            losses.expect_accepted_guests(now);
        }));
    }
    Ok(report)
}

/// Does the bookkeeping after a rollback. Errors become notes in the response and never change the
/// outcome.
pub(crate) fn do_post_rollback_bookkeeping(
    context: &ExecutorContext,
    id: &PlanId,
    report: RollbackReport,
) -> RollbackReply {
    let mut notes = Vec::new();
    if let Err(error) = channel::deny_rolled_back_release(&context.channel, &context.layout, id) {
        notes.push(format!("the release could not be denied: {}", format_error_chain(&error)));
    }
    if let Err(error) = stale::clear_restarted_services_list(context) {
        notes.push(format!(
            "services may still run on the update's files: {}",
            format_error_chain(&error)
        ));
    }
    notes.extend(kernel_trial::describe_kernel_that_stays(&context.layout, id));
    let mut staying = BTreeSet::new();
    for id in std::iter::once(id).chain(&earlier::blamed_plans(context, id).unwrap_or_default()) {
        notes.extend(plans::rollback_notes(&context.layout, id));
        staying.extend(booted::staying_packages(&context.layout, id));
    }
    if !staying.is_empty() {
        notes.insert(0, describe_staying(&staying));
    }
    // Log the notes too, because the systemd journal outlives the plan's directory.
    for note in &notes {
        tracing::warn!("rollback of {}: {note}", id.short());
    }
    RollbackReply {
        report,
        notes,
        staying,
        log: plans::transaction_log_glob(&context.layout, id, TransactionDirection::Rollback),
    }
}

/// Rolls back a plan's packages and waits for the transaction to finish. First waits for the plan's
/// installation, if that is still running.
pub async fn roll_back_packages(
    transaction: &PackageTransactionUnit<'_>,
) -> Result<RollbackReport, TransactionRunError> {
    if let Err(error) = plans::load_stored_plan(transaction.layout, transaction.id) {
        return Ok(RollbackReport::Impossible { reason: format_error_chain(&error) });
    }
    PackageTransactionUnit { direction: TransactionDirection::Apply, ..*transaction }
        .wait_until_stopped()
        .await?;
    Ok(rollback_outcome_to_report(transaction.run_to_completion().await?))
}
