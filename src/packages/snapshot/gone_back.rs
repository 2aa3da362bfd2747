//! Finds the plans that may have been rolled back by snapshot. The LVM and ZFS backends use this to
//! detect a rollback that awaits a reboot.

use lockkeeper_core::packages::plan::PlanId;
use lockkeeper_host::layout::Layout;

use super::{
    error::SnapshotError,
    root::{Arranged, Root},
};
use crate::{
    PackageError,
    plans::{self, Way},
};

/// Returns the plans whose snapshot was taken and whose rollback was started, each with its root.
pub(super) fn gone_back(layout: &Layout) -> Result<Vec<(PlanId, Root)>, SnapshotError> {
    let unreadable = |error: PackageError| SnapshotError::Plan(error.to_string());
    let mut found = Vec::new();
    for id in plans::all(layout).map_err(unreadable)? {
        let arranged = plans::snapshot(layout, &id).map_err(unreadable)?;
        let Some(Arranged { root, taken: true }) = arranged else { continue };
        if plans::attempts(layout, &id, Way::Back).map_err(unreadable)? > 0 {
            found.push((id, root));
        }
    }
    Ok(found)
}
