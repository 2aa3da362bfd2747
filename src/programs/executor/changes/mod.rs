//! Finds the change that an id stands for, and the [`Updater`] of its kind.

use lockkeeper_api::{
    error::Error,
    executor::{InstallReport, RollbackReply, RollbackReport},
    rollback::RollbackPreview,
};
use lockkeeper_core::{
    change::{Change, ChangeKind},
    error::format_error_chain,
    packages::{plan::PlanId, version::NamedVersion},
};
use lockkeeper_images::image_plan::ImagePlan;
use lockkeeper_packages::{data_steps::Approvals, faulty::store_faulty_versions, plans};
use lockkeeper_workloads::container_images::pull::ImagePullReport;

use self::{packages::Packages, store::ChangeStore, system_images::SystemImages, updater::Updater};
use crate::{
    baseline::firewall,
    changes::updater::UndoCause,
    container_images::updater::ContainerImages,
    context::ExecutorContext,
    conversions::{or_dbus_failed_error, or_dbus_package_error},
    disturbances,
    error::WorkloadError,
    object::SharedExecutorState,
    rules::UpdateSettings,
    snaps::Snaps,
    workloads::record_file,
};

mod packages;
pub(crate) mod rules;
pub(crate) mod store;
mod system_images;
pub(crate) mod updater;
pub(crate) mod watched;

/// In the order in which their changes are installed.
const UPDATERS: [&dyn Updater; ChangeKind::ALL.len()] =
    [&Packages, &SystemImages, &Snaps, &ContainerImages];

pub(crate) fn updater(kind: ChangeKind) -> &'static dyn Updater {
    UPDATERS.into_iter().find(|updater| updater.kind() == kind).unwrap_or(&Packages)
}

/// Returns the changes that the current job has begun, apart from a stored plan.
pub(crate) fn begun(context: &ExecutorContext) -> Result<Vec<Change>, WorkloadError> {
    UPDATERS.iter().filter_map(|updater| updater.begun(context).transpose()).collect()
}

/// An unknown id counts as a plan of packages, whose methods say what is wrong with it.
pub(crate) fn load(context: &ExecutorContext, id: &PlanId) -> Result<Change, Error> {
    if let Ok(plan) = plans::load_stored_plan(&context.layout, id) {
        return Ok(Change::from(&plan));
    }
    or_dbus_package_error(ImagePlan::load(&context.layout, id))?;
    let (begun, store) = (begun(context)?, or_dbus_failed_error(ChangeStore::load(context))?);
    if let Some(change) = begun.iter().find(|change| change.id == *id).or(store.find(id)) {
        return Ok(change.clone());
    }
    Ok(Change {
        id: id.clone(),
        ..Change::new(ChangeKind::Packages, String::new(), Vec::new(), None)
    })
}

/// Returns the change that `id` stands for if it is a plan. [`begun`] finds the others without their ids.
pub(crate) fn load_plan(
    context: &ExecutorContext,
    id: Option<&PlanId>,
) -> Result<Option<Change>, Error> {
    Ok(id.map(|id| load(context, id)).transpose()?.filter(|change| !change.kind.is_contained()))
}

/// Confirms the changes that the current job has begun, `except` one, and keeps them for a rollback.
pub(crate) async fn confirm_begun(
    executor: &SharedExecutorState,
    except: Option<&PlanId>,
) -> Result<(), Error> {
    let context = &executor.context;
    for change in begun(context)?.iter().filter(|change| Some(&change.id) != except) {
        let is_installed = updater(change.kind).confirm(executor, change).await?;
        let record = record_file::load_workload_record(context)?;
        or_dbus_failed_error(ChangeStore::edit(context, |store| {
            match record.filter(|_| is_installed) {
                Some(record) => store.confirm(change, record),
                None => store.forget(change),
            }
        }))?;
    }
    Ok(())
}

pub(crate) async fn preview_undo(
    executor: &SharedExecutorState,
    change: &Change,
) -> Result<RollbackPreview, Error> {
    let preview = updater(change.kind).preview_undo(executor, change).await?;
    let kept = or_dbus_failed_error(ChangeStore::find_kept(&executor.context, &change.id))?;
    Ok(RollbackPreview {
        confirmed: kept.as_ref().map(|confirmed| confirmed.at),
        until: kept.map(|confirmed| confirmed.kept_until(executor.rollback_retention_period())),
        ..preview
    })
}

pub(crate) async fn apply(
    executor: &SharedExecutorState,
    change: &Change,
) -> Result<InstallReport, Error> {
    let _guard = executor.packages_lock.preempt().await;
    let report = updater(change.kind).apply(executor, change).await?;
    if change.kind.is_contained() && !matches!(report, InstallReport::Refused { .. }) {
        or_dbus_package_error(Approvals::update(&executor.context.layout, |approvals| {
            approvals.use_up_within(change);
        }))?;
    }
    if !change.kind.is_contained() {
        // The health check may be hours away, if the reboot waits for a job.
        let _ = or_dbus_failed_error(firewall::repair(&executor.context).await);
    }
    Ok(disturbances::add_to_report(&executor.context, report).await)
}

pub(crate) async fn undo(
    executor: &SharedExecutorState,
    change: &Change,
    cause: UndoCause,
) -> Result<RollbackReply, Error> {
    let _guard = executor.packages_lock.preempt().await;
    // The job's own change stays if its failure was charged to this one.
    confirm_begun(executor, Some(&change.id)).await?;
    let (context, updater) = (&executor.context, updater(change.kind));
    if !change.kind.is_contained() {
        return updater.undo(executor, change, cause).await;
    }
    let is_kept = or_dbus_failed_error(ChangeStore::find_kept(context, &change.id))?.is_some();
    if !is_kept && begun(context)?.iter().all(|begun| begun.id != change.id) {
        return Ok(RollbackReport::Impossible {
            reason: format!("the update of {} is not kept for a rollback", change.name),
        }
        .into());
    }
    let denied_before = or_dbus_package_error(
        (cause == UndoCause::Request).then(|| rules::deny(&context.layout, change)).transpose(),
    )?;
    let reply = updater.undo(executor, change, cause).await?;
    if let (RollbackReport::Impossible { .. }, Some(before)) = (&reply.report, denied_before) {
        or_dbus_package_error(store_faulty_versions(&context.layout, &before))?;
    }
    Ok(reply)
}

/// The `PullImages` method. A kind that fails does not keep the others back.
pub(crate) async fn find(
    context: &ExecutorContext,
    settings: &UpdateSettings,
) -> Result<ImagePullReport, Error> {
    let (mut report, mut admissions) = (ImagePullReport::default(), Vec::new());
    for updater in UPDATERS {
        match updater.find(context, settings, &mut report).await {
            Ok(found) => admissions.extend(found),
            Err(error) => _ = report.updates.pull_error.get_or_insert(format_error_chain(&error)),
        }
    }
    rules::note_search(context, &admissions, &mut report.updates)?;
    Ok(report)
}

/// The `Running` method.
pub(crate) async fn running(context: &ExecutorContext) -> Result<Vec<NamedVersion>, WorkloadError> {
    let mut all = Vec::new();
    for updater in UPDATERS {
        all.extend(updater.running(context).await?);
    }
    Ok(all)
}
