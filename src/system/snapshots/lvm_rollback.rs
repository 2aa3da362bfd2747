//! Takes a snapshot of a root on an LVM thin volume, and rolls back by merging that snapshot.

use std::{fs, os::unix::fs::MetadataExt};

use lockkeeper_core::{error::format_error_chain, packages::plan::PlanId};
use lockkeeper_host::layout::SystemPathLayout;
use lockkeeper_packages::{PackageError, plans};

use super::{
    boot,
    error::{SnapshotError, SnapshotObstacle},
    lvm::{self, LogicalVolume},
    rolled_back::started_snapshot_rollbacks,
    root::SnapshotRoot,
    volume::{LvmThinRoot, lvm_snapshot_name, plan_id_of_lvm_snapshot},
};

/// Takes a snapshot of the root before a plan is installed, and records the digest of `/boot`.
/// First removes the snapshots of other plans, unless they may still be needed.
pub(super) async fn take_lvm_root_snapshot(
    layout: &SystemPathLayout,
    id: &PlanId,
    root: LvmThinRoot,
) -> Result<LvmThinRoot, PackageError> {
    prune_lvm_snapshots(layout, &root, id).await?;
    let boot = boot::hash_tree(&layout.path_under_root("boot"))?;
    lvm::create_lvm_thin_snapshot(&root.qualified_volume_name(), &lvm_snapshot_name(id)).await?;
    let volumes = lvm::list_logical_volumes().await?;
    root.find_snapshot(&volumes, id)
        .ok_or(SnapshotError::from(SnapshotObstacle::SnapshotMissing))?;
    Ok(LvmThinRoot { boot: Some(boot), ..root })
}

/// Makes the next boot start the snapshot. An outer error means that nothing has changed; an inner
/// error means that the result is unknown. LVM commands are durable. Success is judged by listing
/// the volumes again, not by the command's exit status.
pub(super) async fn roll_back_to_lvm_snapshot(
    layout: &SystemPathLayout,
    id: &PlanId,
    root: &LvmThinRoot,
) -> Result<Result<(), SnapshotError>, SnapshotError> {
    let volumes = lvm::list_logical_volumes().await?;
    if is_lvm_root_rolled_back(root, &volumes, id) {
        return Ok(Ok(()));
    }
    root.find_snapshot(&volumes, id).ok_or(SnapshotObstacle::SnapshotMissing)?;
    if root.boot.as_ref() != Some(&boot::hash_tree(&layout.path_under_root("boot"))?) {
        return Err(SnapshotObstacle::BootChanged.into());
    }
    let merge_result = lvm::schedule_lvm_snapshot_merge(&root.qualified_snapshot_name(id)).await;
    match lvm::list_logical_volumes().await {
        Ok(volumes) if is_lvm_root_rolled_back(root, &volumes, id) => Ok(Ok(())),
        Ok(_) => {
            Err(merge_result.err().unwrap_or_else(|| SnapshotObstacle::SnapshotMissing.into()))
        }
        Err(error) => Ok(Err(error)),
    }
}

/// Returns whether the snapshot of plan `id` will be merged at the next boot, or has been merged
/// already.
fn is_lvm_root_rolled_back(root: &LvmThinRoot, volumes: &[LogicalVolume], id: &PlanId) -> bool {
    match root.find_snapshot(volumes, id) {
        Some(snapshot) => snapshot.is_merging(),
        None => {
            volumes.iter().any(|v| v.uuid == root.uuid && v.thin_device_id() != Some(root.thin))
        }
    }
}

/// Implements [`crate::snapshot_rollback_awaiting_reboot`] for LVM. Runs LVM commands only if a plan with an
/// LVM snapshot was rolled back.
pub(super) async fn lvm_rollback_awaiting_reboot(
    layout: &SystemPathLayout,
) -> Result<Option<String>, SnapshotError> {
    let lvm_only = |(id, root)| match root {
        SnapshotRoot::LvmThin(root) => Some((id, root)),
        SnapshotRoot::Btrfs(_) | SnapshotRoot::Zfs(_) => None,
    };
    let rollbacks: Vec<(PlanId, LvmThinRoot)> =
        started_snapshot_rollbacks(layout)?.into_iter().filter_map(lvm_only).collect();
    if rollbacks.is_empty() {
        return Ok(None);
    }
    let (major, minor) = root_device_numbers(layout)?;
    let running = lvm::kernel_thin_device_id(major, minor).await?;
    let volumes = lvm::list_logical_volumes().await?;
    let is_running_old_root = |(id, root): &&(PlanId, LvmThinRoot)| {
        Some(root.thin) == running && is_lvm_root_rolled_back(root, &volumes, id)
    };
    Ok(rollbacks.iter().find(is_running_old_root).map(|(id, _)| id.short().to_owned()))
}

/// Returns the major and minor number of the root's block device.
pub(super) fn root_device_numbers(layout: &SystemPathLayout) -> Result<(u32, u32), SnapshotError> {
    let path = layout.root();
    let device = fs::metadata(path).map_err(SnapshotError::wrap_io_error("examine", path))?.dev();
    Ok((rustix::fs::major(device), rustix::fs::minor(device)))
}

/// Removes the snapshots of all plans that are no longer in use, and any leftovers of the plan
/// `current`. A failure is only logged, unless it concerns `current`.
async fn prune_lvm_snapshots(
    layout: &SystemPathLayout,
    root: &LvmThinRoot,
    current: &PlanId,
) -> Result<(), SnapshotError> {
    for volume in &lvm::list_logical_volumes().await? {
        let Some(id) =
            plan_id_of_lvm_snapshot(volume).filter(|id| root.is_snapshot_for_plan(volume, id))
        else {
            continue;
        };
        if volume.is_merging() || (id != *current && plans::is_plan_in_use(layout, &id)) {
            continue;
        }
        if let Err(error) = lvm::remove_logical_volume(&root.qualified_snapshot_name(&id)).await {
            tracing::warn!(
                "cannot remove the snapshot {}: {}",
                root.qualified_snapshot_name(&id),
                format_error_chain(&error)
            );
            if id == *current {
                return Err(error);
            }
        }
    }
    Ok(())
}

/// Removes the snapshot of a confirmed plan, because it uses more of the pool with every change to
/// the root. A snapshot that is being merged is kept.
pub(super) async fn discard_lvm_snapshot(
    id: &PlanId,
    root: &LvmThinRoot,
) -> Result<(), SnapshotError> {
    match root.find_snapshot(&lvm::list_logical_volumes().await?, id) {
        Some(snapshot) if !snapshot.is_merging() => {
            lvm::remove_logical_volume(&root.qualified_snapshot_name(id)).await
        }
        Some(_) | None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::{
        super::{
            lvm::tests::{
                sample_volumes_after_merge, sample_volumes_before_snapshot,
                sample_volumes_merge_pending, sample_volumes_with_snapshot,
            },
            volume,
        },
        *,
    };

    #[test]
    fn a_root_is_rolled_back_once_its_snapshot_is_merging_or_merged() {
        let id = PlanId::parse(&"ab".repeat(32)).unwrap();
        let root = volume::find_lvm_thin_root(&sample_volumes_before_snapshot(), 253, 4).unwrap();
        for (volumes, expected) in [
            (sample_volumes_before_snapshot(), false),
            (sample_volumes_with_snapshot(), false),
            (sample_volumes_merge_pending(), true),
            (sample_volumes_after_merge(), true),
        ] {
            assert_eq!(is_lvm_root_rolled_back(&root, &volumes, &id), expected);
        }
        let another = LvmThinRoot { uuid: "another".to_owned(), ..root };
        assert!(!is_lvm_root_rolled_back(&another, &sample_volumes_after_merge(), &id));
    }
}
