//! The life cycle of a plan's snapshot: arranged during staging, taken before the installation,
//! then restored or discarded. Dispatches to the btrfs, LVM and ZFS backends.

use lockkeeper_config::settings::SnapshotBackend as Choice;
use lockkeeper_core::{
    error::chain,
    packages::plan::{Plan, PlanId},
};
use lockkeeper_host::layout::Layout;

use super::{
    btrfs, check_snapshot_support,
    error::{SnapshotError, SnapshotObstacle},
    lvm_rollback,
    root::{ArrangedSnapshot, SnapshotRoot},
    subvolume, zfs_rollback,
};
use crate::{
    PackageError,
    plans::{self, TransactionOutcome},
};

/// Arranges for a snapshot to be taken before a staged plan is installed, if that is configured. A
/// plan that changes files outside the root gets none: a boot loader update, or a kernel update
/// where `/boot` is a separate file system. `has_room` checks that there is space for both the plan
/// and the files that it replaces.
///
/// # Errors
/// If a rollback by snapshot would not work on this root, or there is too little space.
pub async fn arrange_snapshot(
    layout: &Layout,
    id: &PlanId,
    choice: Choice,
    has_room: impl AsyncFnOnce(&Plan) -> Result<(), PackageError>,
) -> Result<(), PackageError> {
    if plans::is_under_way(layout, id)? {
        return Ok(());
    }
    plans::clear_snapshot(layout, id)?;
    let plan = plans::load(layout, id)?;
    let package_outside_root = match choice {
        Choice::Off => return Ok(()),
        Choice::Btrfs => plan.boot_loader_package(),
        Choice::LvmThin | Choice::Zfs => {
            plan.boot_loader_package().or_else(|| plan.kernel_package())
        }
    };
    if let Some(name) = package_outside_root {
        let plan = id.short();
        tracing::info!(
            plan,
            "taking no snapshot: {name} changes files outside the root file system"
        );
        return Ok(());
    }
    let root = check_snapshot_support(layout, choice).await?;
    has_room(&plan).await?;
    plans::set_snapshot(layout, id, &ArrangedSnapshot { root, taken: false })
}

/// Takes the durable snapshot that staging has arranged, unless there is none or it exists already.
/// Removes the snapshots of other plans, unless they may still be needed.
///
/// # Errors
/// If the snapshot cannot be taken. The plan must not be installed then.
pub async fn take_snapshot(layout: &Layout, id: &PlanId) -> Result<(), PackageError> {
    let Some(arranged) = plans::arranged_snapshot(layout, id)?.filter(|arranged| !arranged.taken)
    else {
        return Ok(());
    };
    let root = check_snapshot_support(layout, arranged.root.snapshot_setting()).await?;
    if !root.is_same_root(&arranged.root) {
        return Err(SnapshotError::from(SnapshotObstacle::RootChanged).into());
    }
    let root = match root {
        SnapshotRoot::Btrfs(root) => {
            btrfs::take_snapshot(layout, id, &root).await?;
            SnapshotRoot::Btrfs(root)
        }
        SnapshotRoot::LvmThin(root) => {
            SnapshotRoot::LvmThin(lvm_rollback::take_snapshot(layout, id, root).await?)
        }
        SnapshotRoot::Zfs(root) => {
            SnapshotRoot::Zfs(zfs_rollback::take_snapshot(layout, id, root).await?)
        }
    };
    plans::set_snapshot(layout, id, &ArrangedSnapshot { root, taken: true })?;
    tracing::info!(plan = id.short(), "took a snapshot of the root");
    Ok(())
}

/// Rolls back to the snapshot that was taken before a plan, which takes effect at the next boot.
/// Returns `None`, having changed nothing, if there is no snapshot or it cannot be restored.
pub async fn roll_back_to_snapshot(
    layout: &Layout,
    id: &PlanId,
) -> Result<Option<TransactionOutcome>, PackageError> {
    let Some(arranged) = plans::arranged_snapshot(layout, id)?.filter(|arranged| arranged.taken)
    else {
        return Ok(None);
    };
    let result = match &arranged.root {
        SnapshotRoot::Btrfs(root) => btrfs::roll_back(layout, id, root).await,
        SnapshotRoot::LvmThin(root) => lvm_rollback::roll_back(layout, id, root).await,
        SnapshotRoot::Zfs(root) => zfs_rollback::roll_back(layout, id, root).await,
    };
    Ok(match result {
        Ok(Ok(())) => Some(TransactionOutcome::Complete),
        Ok(Err(error)) => Some(TransactionOutcome::Failed { reason: chain(&error) }),
        Err(error) => {
            tracing::warn!(
                "cannot roll back by snapshot, using the saved packages instead: {}",
                chain(&error)
            );
            None
        }
    })
}

/// Removes the snapshot of a plan that is being confirmed, because an LVM or ZFS snapshot uses more
/// of its pool over time. A btrfs snapshot is kept for inspection until the next one is taken.
pub async fn discard_snapshot(layout: &Layout, id: &PlanId) {
    if plans::is_under_way(layout, id).unwrap_or(true) {
        return;
    }
    let Ok(Some(ArrangedSnapshot { root, taken: true })) = plans::arranged_snapshot(layout, id)
    else {
        return;
    };
    let (freed, snapshot_name) = match &root {
        SnapshotRoot::Btrfs(_) => return,
        SnapshotRoot::LvmThin(root) => {
            (lvm_rollback::discard_snapshot(id, root).await, root.snapshot_path(id))
        }
        SnapshotRoot::Zfs(root) => {
            (zfs_rollback::discard_snapshot(id, root).await, root.snapshot_for(id))
        }
    };
    if let Err(error) = freed {
        tracing::warn!("cannot remove the snapshot {snapshot_name}: {}", chain(&error));
    }
}

/// Returns the short id of a plan whose rollback by snapshot awaits a reboot, that is, the machine
/// still runs on the updated root.
///
/// # Errors
/// If the mount table or the state of LVM or ZFS cannot be read.
pub async fn rollback_awaiting_reboot(layout: &Layout) -> Result<Option<String>, SnapshotError> {
    if let Some(plan) = subvolume::rollback_awaiting_reboot(layout)? {
        return Ok(Some(plan));
    }
    match lvm_rollback::rollback_awaiting_reboot(layout).await? {
        None => zfs_rollback::rollback_awaiting_reboot(layout).await,
        plan => Ok(plan),
    }
}
