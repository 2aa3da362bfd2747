//! The `Stage` method: downloads and verifies everything that a plan needs, before the node is
//! drained.

use lockkeeper_config::settings::{NoRollbackPolicy, SnapshotBackend};
use lockkeeper_core::packages::plan::PlanId;
use lockkeeper_host::layout::Layout;
use lockkeeper_packages::{self as packages, PackageError, package_manager, plans};

/// Downloads and verifies a plan's packages, prepares its rollback, and marks the plan as staged.
/// Idempotent.
pub async fn stage(
    layout: &Layout,
    id: &PlanId,
    policy: NoRollbackPolicy,
) -> Result<(), PackageError> {
    let manager = package_manager::detect(layout)?;
    packages::stage::stage(manager.as_ref(), layout, id, policy).await
}

/// Prepares the file system snapshot that precedes the installation, if one is configured. Discards
/// the staged plan if the snapshot could not be taken or restored.
pub async fn prepare_snapshot(
    layout: &Layout,
    id: &PlanId,
    choice: SnapshotBackend,
) -> Result<(), PackageError> {
    let manager = package_manager::detect(layout)?;
    let arranged = manager.arrange_snapshot(id, choice).await;
    if arranged.is_err() {
        manager.clear_stage_and_rollback(id)?;
    }
    arranged
}

/// Frees the disk space used by a cancelled staging. A completely staged plan is kept.
pub(crate) fn discard_partial_stage(layout: &Layout, id: &PlanId) -> Result<(), PackageError> {
    if plans::is_staged(layout, id) || plans::is_in_use(layout, id) {
        return Ok(());
    }
    package_manager::detect(layout)?.clear_stage_and_rollback(id)
}
