//! Gives disk space back: in the `FreeSpace` method, during staging, and when lockkeeper is removed.

use std::time::Duration;

use lockkeeper_api::{error::Error, executor::FreedSpace};
use lockkeeper_core::packages::plan::PlanId;
use lockkeeper_host::layout::SystemPathLayout;
use lockkeeper_packages::{
    PackageError, durable,
    file_system::{SpaceRequirement, UsedSpace, find_shortage_after_freeing, measure_room},
    held_space::give_back_space,
    plans,
};

use super::stage;
use crate::{
    conversions::or_dbus_package_error, object::SharedExecutorState,
    package_manager::detect_package_manager,
};

/// The subcommand of `lockkeeper-executor` that runs [`free_all_space`].
pub const FREE_ALL_SPACE_SUBCOMMAND: &str = "free-space";
const STAGING_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Cancels a check only if the disk is full, because it takes a part of the reserve for a moment.
pub(crate) async fn free_space(executor: &SharedExecutorState) -> Result<FreedSpace, Error> {
    let layout = &executor.context.layout;
    let _guard = match executor.packages_lock.try_lock() {
        Some(guard) => guard,
        None if or_dbus_package_error(measure_room(layout.state_dir()))?.is_full() => {
            executor.packages_lock.preempt().await
        }
        None => return Ok(FreedSpace::Busy),
    };
    let has_deleted_stage = or_dbus_package_error(restore_reserve(layout))?;
    Ok(if has_deleted_stage { FreedSpace::StageDeleted } else { FreedSpace::Done })
}

/// Runs the `staging` of plan `id`, and ends it if other programs fill the disk meanwhile.
pub(crate) async fn stage_within_reserve(
    executor: &SharedExecutorState,
    id: &PlanId,
    staging: impl Future<Output = Result<(), PackageError>>,
) -> Result<(), PackageError> {
    let layout = &executor.context.layout;
    let reserve_touched = async {
        loop {
            tokio::time::sleep(STAGING_POLL_INTERVAL).await;
            let least =
                vec![SpaceRequirement::new(layout.state_dir().to_owned(), 1).with_inodes(1)];
            let cache = UsedSpace::of(&layout.apt_cache_path());
            if let Ok(Some(shortage)) =
                find_shortage_after_freeing(least, layout.state_dir(), cache)
            {
                return shortage.mount;
            }
        }
    };
    let mount = tokio::select! {
        staged = staging => return staged,
        mount = reserve_touched => mount,
    };
    executor.stop_package_download_units().await;
    durable::remove_file_or_dir(&layout.apt_cache_path())?;
    stage::discard_partly_staged_plan(layout, id)?;
    let message = format!("{} has filled up, and the services need the rest", mount.display());
    Err(PackageError::Failed { operation: "downloading", message })
}

/// Frees space until the services have their reserve again. Returns whether a stage was deleted.
pub fn restore_reserve(layout: &SystemPathLayout) -> Result<bool, PackageError> {
    let is_short = || measure_room(layout.state_dir()).is_ok_and(|room| room.is_below_reserve());
    let manager = detect_package_manager(layout)?;
    give_back_space(manager.as_ref(), layout, "the disk is nearly full", is_short)
}

/// Deletes all stages, kept rollbacks and package lists. An update that has not ended keeps its files.
pub fn free_all_space(layout: &SystemPathLayout) -> Result<(), PackageError> {
    let (manager, reason) = (detect_package_manager(layout)?, "lockkeeper is removed");
    give_back_space(manager.as_ref(), layout, reason, || true)?;
    plans::discard_kept_rollbacks(layout, reason, |_| true)?;
    let downloads = [layout.package_lists_dir(), layout.apt_cache_path(), layout.dnf_cache_dir()];
    downloads.iter().try_for_each(|path| durable::remove_file_or_dir(path))
}
