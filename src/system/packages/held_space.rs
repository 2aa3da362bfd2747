//! The disk space that lockkeeper holds between cycles, for stages and rollbacks, and how it is freed.

use lockkeeper_core::packages::plan::PlanId;
use lockkeeper_host::layout::SystemPathLayout;

use crate::{
    PackageError, PackageManager, durable, failing::is_failing, file_system::UsedSpace, plans,
};

/// The most that the rollbacks of earlier updates take together with the last one's.
const MAX_KEPT_ROLLBACK_BYTES: u64 = 250_000_000;

/// Returns what a new stage may free: the other stages, and the kept rollbacks.
pub fn reclaimable_space(layout: &SystemPathLayout) -> Result<UsedSpace, PackageError> {
    let mut ids = plans::list_package_plans(layout)?;
    ids.retain(|id| !plans::is_plan_in_use(layout, id) && !is_failing(layout, id));
    let freed = |id: &PlanId| {
        let dir = layout.plan_dir(id);
        let (all, staying) =
            (UsedSpace::of(&dir), UsedSpace::of(&dir.join(plans::REPLACED_ETC_FILES_DIR)));
        UsedSpace {
            bytes: all.bytes.saturating_sub(staying.bytes),
            inodes: all.inodes.saturating_sub(staying.inodes),
        }
    };
    Ok(ids.iter().map(freed).sum())
}

/// Deletes kept rollbacks for as long as space `is_short`, the oldest first. One stays while a service of its update
/// fails. Returns whether any was deleted.
pub fn discard_rollbacks_while(
    layout: &SystemPathLayout,
    reason: &str,
    is_short: impl Fn() -> bool,
) -> Result<bool, PackageError> {
    plans::discard_kept_rollbacks(layout, reason, |id| !is_failing(layout, id) && is_short())
}

/// Deletes the oldest rollbacks while all together are beyond their cap. The last update's stays.
pub fn cap_kept_rollbacks(layout: &SystemPathLayout) -> Result<(), PackageError> {
    let is_beyond_cap = || {
        let kept = plans::plans_with_kept_rollback(layout).unwrap_or_default();
        let used: UsedSpace = kept.iter().map(|id| UsedSpace::of(&layout.rollback_dir(id))).sum();
        kept.len() > 1 && used.bytes > MAX_KEPT_ROLLBACK_BYTES
    };
    discard_rollbacks_while(layout, "the rollbacks take too much space", is_beyond_cap).map(drop)
}

/// Frees space for as long as it `is_short`: first what can be downloaded again, then the kept rollbacks. An update
/// that is under way or on trial keeps its files. Returns whether a stage was deleted.
pub fn give_back_space(
    manager: &dyn PackageManager,
    layout: &SystemPathLayout,
    reason: &str,
    is_short: impl Fn() -> bool,
) -> Result<bool, PackageError> {
    let mut has_deleted_stage = false;
    for id in plans::list_package_plans(layout)? {
        let is_waiting = plans::is_staged(layout, &id)
            && !plans::is_plan_in_use(layout, &id)
            && plans::plan_confirmed_at(layout, &id)?.is_none();
        if is_waiting && is_short() {
            manager.clear_stage_and_rollback(&id)?;
            tracing::info!("the staged update {} is deleted: {reason}", id.short());
            has_deleted_stage = true;
        }
    }
    if layout.soaking_packages_dir().exists() && is_short() {
        durable::remove_file_or_dir(&layout.soaking_packages_dir())?;
        tracing::info!(
            "the packages that wait for a canary or a minimum age are deleted: {reason}"
        );
    }
    discard_rollbacks_while(layout, reason, is_short)?;
    Ok(has_deleted_stage)
}
