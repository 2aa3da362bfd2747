//! `Stage`: everything a plan needs, on this disk, verified.

use lockkeeper_config::settings::{Snapshot, WithoutWayBack};
use lockkeeper_core::packages::plan::PlanId;
use lockkeeper_host::layout::Layout;
use lockkeeper_packages::{self as packages, PackageError, package_manager, plans};

/// Downloads, verifies and publishes the stage of a plan, and secures the rollback of it.
/// Idempotent.
pub async fn stage(
    layout: &Layout,
    id: &PlanId,
    policy: WithoutWayBack,
) -> Result<(), PackageError> {
    let manager = package_manager::of(layout)?;
    packages::stage::stage(manager.as_ref(), layout, id, policy).await
}

/// Arranges for the snapshot that a staged plan begins with, if one is configured. Where it cannot be
/// made, or not be gone back to, the plan is not staged.
pub async fn arrange(layout: &Layout, id: &PlanId, choice: Snapshot) -> Result<(), PackageError> {
    let manager = package_manager::of(layout)?;
    let arranged = manager.arrange(id, choice).await;
    if arranged.is_err() {
        manager.clear(id)?;
    }
    arranged
}

/// Frees the disk space that a cancelled staging has taken. A complete stage is kept.
pub(crate) fn discard_partial(layout: &Layout, id: &PlanId) -> Result<(), PackageError> {
    if plans::is_staged(layout, id) || plans::is_needed(layout, id) {
        return Ok(());
    }
    package_manager::of(layout)?.clear(id)
}
