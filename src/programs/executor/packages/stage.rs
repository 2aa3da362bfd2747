//! The `Stage` method: downloads and verifies everything that a plan needs, before the node is
//! drained.

use lockkeeper_config::settings::{NoRollbackPolicy, SnapshotBackend};
use lockkeeper_core::packages::plan::PlanId;
use lockkeeper_host::layout::SystemPathLayout;
use lockkeeper_packages::{self as packages, PackageError, plans};

use crate::package_manager;

/// Downloads and verifies a plan's packages, prepares its rollback, and marks the plan as staged.
/// Idempotent.
pub async fn stage_plan_packages(
    layout: &SystemPathLayout,
    id: &PlanId,
    policy: NoRollbackPolicy,
) -> Result<(), PackageError> {
    let manager = package_manager::detect_package_manager(layout)?;
    packages::stage::stage_update_plan(manager.as_ref(), layout, id, policy).await
}

/// Prepares the file system snapshot that precedes the installation, if one is configured. Discards
/// the staged plan if the snapshot could not be taken or restored.
pub async fn prepare_snapshot(
    layout: &SystemPathLayout,
    id: &PlanId,
    choice: SnapshotBackend,
) -> Result<(), PackageError> {
    let manager = package_manager::detect_package_manager(layout)?;
    let arranged = manager.arrange_snapshot(id, choice).await;
    if arranged.is_err() {
        manager.clear_stage_and_rollback(id)?;
    }
    arranged
}

/// Frees the disk space used by a cancelled staging. A completely staged plan is kept.
pub(crate) fn discard_partly_staged_plan(
    layout: &SystemPathLayout,
    id: &PlanId,
) -> Result<(), PackageError> {
    if plans::is_staged(layout, id) || plans::is_plan_in_use(layout, id) {
        return Ok(());
    }
    package_manager::detect_package_manager(layout)?.clear_stage_and_rollback(id)
}
