//! Finds the plans that may have been rolled back by snapshot. The LVM and ZFS backends use this to
//! detect a rollback that awaits a reboot.

use lockkeeper_core::packages::plan::PlanId;
use lockkeeper_host::layout::SystemPathLayout;
use lockkeeper_packages::{
    PackageError,
    plans::{self, TransactionDirection},
};

use super::{
    error::SnapshotError,
    root::{ArrangedSnapshot, SnapshotRoot, arranged_snapshot},
};

/// Returns the plans whose snapshot was taken and whose rollback was started, each with its root.
pub(super) fn started_snapshot_rollbacks(
    layout: &SystemPathLayout,
) -> Result<Vec<(PlanId, SnapshotRoot)>, SnapshotError> {
    let unreadable = |error: PackageError| SnapshotError::PlanUnreadable(error.to_string());
    let mut found = Vec::new();
    for id in plans::list_package_plans(layout).map_err(unreadable)? {
        let arranged = arranged_snapshot(layout, &id).map_err(unreadable)?;
        let Some(ArrangedSnapshot { root, taken: true }) = arranged else { continue };
        if plans::load_transaction_attempts(layout, &id, TransactionDirection::Rollback)
            .map_err(unreadable)?
            > 0
        {
            found.push((id, root));
        }
    }
    Ok(found)
}
