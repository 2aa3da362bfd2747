//! The `Stage` method: downloads and verifies everything that a plan needs, before the node is
//! drained.

use lockkeeper_config::settings::{Snapshot, WithoutWayBack};
use lockkeeper_core::packages::plan::PlanId;
use lockkeeper_host::layout::Layout;
use lockkeeper_packages::{self as packages, PackageError, package_manager, plans};

/// Downloads and verifies a plan's packages, prepares its rollback, and marks the plan as staged.
/// Idempotent.
pub async fn stage(
    layout: &Layout,
    id: &PlanId,
    policy: WithoutWayBack,
) -> Result<(), PackageError> {
    let manager = package_manager::of(layout)?;
    packages::stage::stage(manager.as_ref(), layout, id, policy).await
}

/// Prepares the file system snapshot that precedes the installation, if one is configured. Discards
/// the staged plan if the snapshot could not be taken or restored.
pub async fn arrange(layout: &Layout, id: &PlanId, choice: Snapshot) -> Result<(), PackageError> {
    let manager = package_manager::of(layout)?;
    let arranged = manager.arrange(id, choice).await;
    if arranged.is_err() {
        manager.clear(id)?;
    }
    arranged
}

/// Frees the disk space used by a cancelled staging. A completely staged plan is kept.
pub(crate) fn discard_partial(layout: &Layout, id: &PlanId) -> Result<(), PackageError> {
    if plans::is_staged(layout, id) || plans::is_needed(layout, id) {
        return Ok(());
    }
    package_manager::of(layout)?.clear(id)
}
