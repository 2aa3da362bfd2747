//! The `PreviewRollback` and `RollBack` methods: roll back the last confirmed update at an
//! administrator's request.

use std::time::Duration;

use jiff::Timestamp;
use lockkeeper_api::{
    error::Error,
    executor::{RollbackReply, RollbackReport},
    rollback::RollbackPreview,
};
use lockkeeper_core::{
    change::Change,
    error::format_error_chain,
    packages::plan::{PackageChange, Plan, PlanId},
};
use lockkeeper_host::layout::SystemPathLayout;
use lockkeeper_packages::{
    PackageError, PackageManager, faulty, going_back::update_journal, plans, unbooted,
};

use super::{transaction::PackageTransactionUnit, undo};
use crate::{
    changes::rules::deny, context::ExecutorContext, conversions::or_dbus_package_error,
    package_manager, reboot::kernel_trial,
};

/// The first lockkeeper version whose agent can resume a requested rollback. An older agent would
/// install the plan again.
const MIN_VERSION_FOR_ROLLBACK: &str = "0.2.0";

/// Deletes the kept rollback if it is older than `keep`, which is `packages.keep_rollback`.
pub fn delete_expired_rollback(
    layout: &SystemPathLayout,
    keep: Duration,
    now: Timestamp,
) -> Result<(), PackageError> {
    let is_over = |id: &PlanId| {
        let confirmed = plans::plan_confirmed_at(layout, id).ok().flatten();
        keep.is_zero()
            || confirmed.is_none_or(|at| {
                rollback_expiry_time(at, unbooted::retention(layout, id, keep)) <= now
            })
    };
    plans::discard_kept_rollbacks(layout, "packages.keep_rollback has passed", is_over).map(drop)
}

fn rollback_expiry_time(confirmed: Timestamp, keep: Duration) -> Timestamp {
    confirmed.checked_add(keep).unwrap_or(Timestamp::MAX)
}

/// Lists the package changes that a rollback would make, or reports why it is impossible. Changes
/// nothing on the system.
pub async fn preview_kept_rollback(
    layout: &SystemPathLayout,
    keep: Duration,
    now: Timestamp,
) -> Result<RollbackPreview, PackageError> {
    let id = plans::plan_with_kept_rollback(layout)?.filter(|_| !keep.is_zero());
    let Some(id) = id else {
        let refused = Some(why_no_rollback_is_kept(layout, keep)?);
        return Ok(RollbackPreview { refused, ..RollbackPreview::default() });
    };
    let (plan, manager) =
        (plans::load_stored_plan(layout, &id)?, package_manager::detect_package_manager(layout)?);
    let confirmed = plans::plan_confirmed_at(layout, &id)?;
    let until =
        confirmed.map(|at| rollback_expiry_time(at, unbooted::retention(layout, &id, keep)));
    let simulated = if until.is_none_or(|until| until <= now) {
        Err("the update is older than packages.keep_rollback".to_owned())
    } else if let Some(why) = agent_downgrade_blocker(manager.as_ref(), &plan) {
        Err(why)
    } else {
        manager.preview_rollback(&plan).await?.map_err(|why| why.to_string())
    };
    let refused = simulated.as_ref().err().cloned();
    let mut staying = simulated.unwrap_or_default();
    if kernel_trial::can_leave_running_kernel(layout, &plan) {
        staying.retain(|name| !name.starts_with("linux-"));
    }
    let mut preview = undo::list_rollback_changes(layout, &id)?;
    preview.packages.retain(|change| !staying.contains(&change.name));
    preview.reboot_expected.retain(|name| !staying.contains(name));
    Ok(RollbackPreview { confirmed, until, staying, refused, ..preview })
}

fn why_no_rollback_is_kept(
    layout: &SystemPathLayout,
    keep: Duration,
) -> Result<String, PackageError> {
    let why = if !plans::list_image_plans(layout)?.is_empty() {
        "no package update is kept for a rollback, and this command does not roll back images: `rebootctl \
            slots` lists the systems, and `rebootctl slots leave` returns to the machine's own"
    } else if keep.is_zero() {
        "packages.keep_rollback is 0, so no update is kept for a rollback"
    } else {
        "no update is kept for a rollback: only the last successful one is, until packages.keep_rollback has \
         passed, or until the next update or the services need its disk space"
    };
    Ok(why.to_owned())
}

/// Returns an error message if the rollback would downgrade lockkeeper to a version that cannot
/// finish the cycle.
fn agent_downgrade_blocker(manager: &dyn PackageManager, plan: &Plan) -> Option<String> {
    let is_own = |package: &&PackageChange| package.name == "lockkeeper";
    let earlier = plan.packages.iter().find(is_own)?.from.as_ref()?;
    manager.is_newer(MIN_VERSION_FOR_ROLLBACK, earlier).then(|| {
        format!(
            "the update included lockkeeper, whose earlier version {earlier} could not finish \
             the rollback: downgrade the other packages by hand"
        )
    })
}

/// Denies the plan's package versions, rolls the plan back, and waits for the transaction to
/// finish. Idempotent.
pub(crate) async fn deny_and_roll_back_plan(
    context: &ExecutorContext,
    transaction: &PackageTransactionUnit<'_>,
) -> Result<RollbackReply, Error> {
    let PackageTransactionUnit { layout, id, .. } = *transaction;
    let denied_before = or_dbus_package_error(faulty::load_faulty_versions(layout))?;
    let begun = or_dbus_package_error(plans::has_rollback_started(layout, id))?;
    if !begun
        && let Err(reason) = check_rollback_and_deny_versions(transaction)
            .await
            .unwrap_or_else(|error| Err(format_error_chain(&error)))
    {
        return Ok(RollbackReport::Impossible { reason }.into());
    }
    let report = undo::roll_back_and_reset_units(context, transaction).await?;
    if matches!(report, RollbackReport::Impossible { .. }) {
        or_dbus_package_error(faulty::store_faulty_versions(layout, &denied_before))?;
        return Ok(report.into());
    }
    Ok(undo::do_post_rollback_bookkeeping(context, id, report))
}

/// Denies the plan's package versions before the rollback starts. Returns a reason instead if the
/// rollback has become impossible, for example because packages changed during the drain.
async fn check_rollback_and_deny_versions(
    transaction: &PackageTransactionUnit<'_>,
) -> Result<Result<(), String>, PackageError> {
    let PackageTransactionUnit { layout, id, .. } = *transaction;
    if plans::plan_with_kept_rollback(layout)?.as_ref() != Some(id) {
        return Ok(Err(format!("update {} is no longer kept for a rollback", id.short())));
    }
    let (plan, manager) =
        (plans::load_stored_plan(layout, id)?, package_manager::detect_package_manager(layout)?);
    if let Some(why) = agent_downgrade_blocker(manager.as_ref(), &plan) {
        return Ok(Err(why));
    }
    if let Err(why) = manager.preview_rollback(&plan).await? {
        return Ok(Err(why.to_string()));
    }
    // A release is denied as a whole. Denying its versions would block later releases that share some.
    if let Some(release) = plans::load_plan_channel_release(layout, id)? {
        update_journal(layout, |journal| journal.note_taken_back(release.version, &plan));
        return Ok(Ok(()));
    }
    deny(layout, &Change::from(&plan))?;
    Ok(Ok(()))
}
