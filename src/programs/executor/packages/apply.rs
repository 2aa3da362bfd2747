//! The `Apply` method: checks that a staged plan may still be installed, and runs its package
//! transaction.

use std::collections::BTreeSet;

use jiff::Timestamp;
use lockkeeper_api::{error::Error, executor::InstallReport};
use lockkeeper_apt::rollback::service_data;
use lockkeeper_core::{error::format_error_chain, packages::plan::PlanId};
use lockkeeper_host::{clock, layout::SystemPathLayout, volatile_root};
use lockkeeper_images::image_plan::{self, ImagePlan};
use lockkeeper_packages::{
    ExpectedPlanState, PackageError,
    plans::{self, TransactionDirection, TransactionOutcome},
    quarantine,
};

use super::{
    blocker::PlanBlocker,
    going_back,
    transaction::{PackageTransactionUnit, TransactionRunError},
};
use crate::{
    channel,
    context::ExecutorContext,
    conversions::{or_dbus_failed_error, or_dbus_package_error},
    package_manager,
    rules::UpdateSettings,
};

/// Converts the outcome of an installation into the report for the agent.
#[must_use]
pub fn install_outcome_to_report(outcome: TransactionOutcome) -> InstallReport {
    match outcome {
        TransactionOutcome::Complete => InstallReport::Applied,
        TransactionOutcome::Refused { reason } => InstallReport::Refused { reason },
        TransactionOutcome::Failed { reason } => InstallReport::failed(reason),
    }
}

/// Returns why the current configuration forbids starting a plan: the plan was selected under other
/// settings, or its release is no longer trusted. The agent checks the settings too, but other
/// callers must not bypass them. A plan that has already started is never blocked.
///
/// `choice` is the fingerprint of the current selection settings, or `None` if they are unreadable.
/// `channel_dirs` is set if a channel is configured.
pub fn find_plan_blocker_in_settings(
    layout: &SystemPathLayout,
    id: &PlanId,
    choice: Option<&str>,
    channel_dirs: Option<&channel::ChannelDirs>,
    now: Timestamp,
) -> Result<Option<PlanBlocker>, PackageError> {
    let result = plans::load_transaction_outcome(layout, id, TransactionDirection::Apply)?;
    let ended =
        matches!(result, Some(TransactionOutcome::Complete | TransactionOutcome::Failed { .. }));
    if ended || plans::is_transaction_under_way(layout, id)? {
        return Ok(None);
    }
    let Some(choice) = choice else {
        return Ok(Some(PlanBlocker::UnreadableConfig));
    };
    if plans::selection_rules_id(layout, id)?.as_deref() == Some(choice) {
        return channel_dirs.map_or(Ok(None), |places| {
            channel::find_channel_release_blocker(places, layout, id, now)
        });
    }
    if !plans::is_plan_stored(layout, id) {
        return Ok(Some(PlanBlocker::NotStaged(id.clone())));
    }
    Ok(Some(PlanBlocker::SettingsChanged(id.clone())))
}

/// Returns why a plan must not start now, if the configuration, the image slots, a volatile file
/// system or the package manager forbids it.
pub(crate) async fn find_plan_blocker(
    context: &ExecutorContext,
    id: &PlanId,
) -> Result<Option<PlanBlocker>, Error> {
    let rules = UpdateSettings::read(&context.config_root);
    let choice = rules.as_ref().map(|rules| rules.selection_fingerprint.as_str());
    let follows = rules.as_ref().is_some_and(|rules| rules.channel.is_some());
    let channel_dirs = follows.then_some(&context.channel);
    let layout = &context.layout;
    let refused = or_dbus_package_error(find_plan_blocker_in_settings(
        layout,
        id,
        choice,
        channel_dirs,
        clock::wall_clock_now(),
    ))?;
    match or_dbus_package_error(ImagePlan::load(layout, id))? {
        _ if refused.is_some() => Ok(refused),
        Some(image) => {
            Ok(or_dbus_failed_error(image.find_trial_boot_refusal())?.map(PlanBlocker::Slots))
        }
        None if or_dbus_package_error(plans::load_transaction_attempts(
            layout,
            id,
            TransactionDirection::Apply,
        ))? > 0 =>
        {
            Ok(None)
        }
        None if or_dbus_package_error(going_back::is_for_another_kernel(layout, id))? => {
            Ok(Some(PlanBlocker::KernelChanged))
        }
        None => {
            let volatile =
                volatile_root::find_in_memory_package_dir(layout).map(PlanBlocker::Volatile);
            // Check now, because the package manager would otherwise refuse only after the node has
            // been drained.
            let refusal = or_dbus_package_error(package_manager::detect_package_manager(layout))?
                .foreseeable_install_refusal(id)
                .await;
            match volatile.or(refusal.map(PlanBlocker::Packages)) {
                Some(why) => Ok(Some(why)),
                None => {
                    Ok(or_dbus_failed_error(image_plan::trial_blocking_package_update(layout))?
                        .map(PlanBlocker::Slots))
                }
            }
        }
    }
}

/// Installs a staged plan and waits for the transaction to finish. A plan that was rolled back must
/// be staged again first.
pub async fn install_staged_plan(
    run: &PackageTransactionUnit<'_>,
) -> Result<InstallReport, TransactionRunError> {
    if let Err(error) = plans::load_stored_plan(run.layout, run.id) {
        return Ok(unreadable_plan_report(run.layout, run.id, &error));
    }
    if plans::has_rollback_started(run.layout, run.id)? {
        let id = run.id.short();
        let reason = format!("plan {id} was rolled back; to try it again, stage it again");
        return Ok(InstallReport::Refused { reason });
    }
    let report = install_outcome_to_report(run.run_to_completion().await?);
    Ok(with_suspects(run.layout, run.id, report))
}

/// Adds to the report of a failed installation which packages are to blame. If that cannot be read,
/// none is.
#[must_use]
pub fn with_suspects(
    layout: &SystemPathLayout,
    id: &PlanId,
    report: InstallReport,
) -> InstallReport {
    let InstallReport::Failed { reason, mut disturbances, .. } = report else { return report };
    let found = or_dbus_package_error(quarantine::explain_failed_installation(layout, id));
    let (suspects, disturbance) = found.unwrap_or_default();
    disturbances.extend(disturbance.filter(|_| disturbances.is_empty()));
    InstallReport::Failed { reason, suspects, disturbances }
}

/// Returns the report for a plan whose document is unreadable: failed if its transaction may have
/// started, otherwise refused.
pub(crate) fn unreadable_plan_report(
    layout: &SystemPathLayout,
    id: &PlanId,
    error: &PackageError,
) -> InstallReport {
    let reason = format_error_chain(error);
    if plans::is_transaction_under_way(layout, id).unwrap_or(true) {
        InstallReport::failed(reason)
    } else {
        InstallReport::Refused { reason }
    }
}

fn is_rolled_back(layout: &SystemPathLayout, id: &PlanId) -> Result<bool, PackageError> {
    Ok(plans::load_transaction_outcome(layout, id, TransactionDirection::Rollback)?
        == Some(TransactionOutcome::Complete))
}

/// Returns the packages that the complete rollback of a plan has left unconfigured.
pub(crate) async fn find_unconfigured(
    layout: &SystemPathLayout,
    id: &PlanId,
) -> Result<BTreeSet<String>, PackageError> {
    if !is_rolled_back(layout, id)? {
        return Ok(BTreeSet::new());
    }
    let mut names =
        quarantine::packages_involved_in(layout, &plans::load_stored_plan(layout, id)?)?;
    let broken = package_manager::detect_package_manager(layout)?.db_status().await?.broken;
    names.retain(|name| broken.iter().any(|problem| problem.text.split(' ').next() == Some(name)));
    Ok(names.into_iter().collect())
}

/// Returns one message for each problem with a plan's packages, for the `Verify` method. The
/// transaction itself has already checked that exactly the plan was installed.
pub async fn verify_plan_packages(
    layout: &SystemPathLayout,
    id: &PlanId,
    expected: ExpectedPlanState,
) -> Result<Vec<String>, PackageError> {
    let mut plan = plans::load_stored_plan(layout, id)?;
    if let Some(left) = lockkeeper_snapshots::snapshot_rollback_awaiting_reboot(layout).await? {
        let why =
            "the machine still runs on the root file system that was rolled back, and must reboot";
        return Ok(vec![format!("plan {left}: {why}")]);
    }
    let manager = package_manager::detect_package_manager(layout)?;
    if is_rolled_back(layout, id)? {
        // An administrator may have removed a package since.
        let installed = manager.installed_sources().await?;
        plan.packages.retain(|package| installed.iter().any(|now| now.binary.name == package.name));
    }
    let is_repaired = expected == ExpectedPlanState::InstalledOrRolledBack
        && super::unfinished::has_another_program_changed_packages(layout).await;
    let expected = if is_repaired { ExpectedPlanState::Repaired } else { expected };
    let problems = manager.plan_package_problems(&plan, expected).await?;
    Ok([service_data::find_displaced_data(layout, id), problems].concat())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::packages::transaction::tests::layout_with_plan_dir;

    #[test]
    fn unreadable_plan_is_refused_only_if_it_never_started() {
        let (_dir, layout, id) = layout_with_plan_dir();
        let error = plans::load_stored_plan(&layout, &id).unwrap_err();
        let refused = unreadable_plan_report(&layout, &id, &error);
        assert!(matches!(refused, InstallReport::Refused { .. }), "{refused:?}");
        assert!(!plans::any_transaction_under_way(&layout).unwrap());
        plans::store_transaction_attempts(&layout, &id, TransactionDirection::Apply, 1).unwrap();
        assert!(plans::any_transaction_under_way(&layout).unwrap());
        let failed = unreadable_plan_report(&layout, &id, &error);
        assert!(matches!(failed, InstallReport::Failed { .. }), "{failed:?}");
    }
}
