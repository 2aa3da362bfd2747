//! The `FreeSpace` method, and the subcommand that frees lockkeeper's disk space when it is removed.

use lockkeeper_api::{error::Error, executor::FreedSpace};
use lockkeeper_host::layout::SystemPathLayout;
use lockkeeper_packages::{
    PackageError, durable, file_system::measure_room, held_space::give_back_space, plans,
};

use crate::{
    conversions::or_dbus_package_error, object::SharedExecutorState,
    package_manager::detect_package_manager,
};

/// The subcommand of `lockkeeper-executor` that runs [`free_all_space`].
pub const FREE_ALL_SPACE_SUBCOMMAND: &str = "free-space";

/// Cancels a check or a download only if the disk is full, because both take a part of the reserve for a moment.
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
