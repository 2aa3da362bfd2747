//! The life cycle of a plan's snapshot: arranged during staging, taken before the installation,
//! then restored or discarded. Dispatches to the btrfs, LVM and ZFS backends.

use lockkeeper_config::settings::SnapshotBackend as Choice;
use lockkeeper_core::{
    error::format_error_chain,
    packages::plan::{Plan, PlanId},
};
use lockkeeper_host::layout::SystemPathLayout;
use lockkeeper_packages::{
    PackageError,
    plans::{self, TransactionOutcome},
};

use super::{
    btrfs,
    error::{SnapshotError, SnapshotObstacle},
    lvm_rollback, require_snapshottable_root,
    root::{
        ArrangedSnapshot, SnapshotRoot, arranged_snapshot, clear_arranged_snapshot,
        store_arranged_snapshot,
    },
    subvolume, zfs_rollback,
};

/// Arranges for a snapshot to be taken before a staged plan is installed, if that is configured. A
/// plan that changes files outside the root gets none: a boot loader update, or a kernel update
/// where `/boot` is a separate file system. `has_room` checks that there is space for both the plan
/// and the files that it replaces.
///
/// # Errors
/// If a rollback by snapshot would not work on this root, or there is too little space.
pub async fn arrange_pre_install_snapshot(
    layout: &SystemPathLayout,
    id: &PlanId,
    choice: Choice,
    has_room: impl AsyncFnOnce(&Plan) -> Result<(), PackageError>,
) -> Result<(), PackageError> {
    if plans::is_transaction_under_way(layout, id)? {
        return Ok(());
    }
    clear_arranged_snapshot(layout, id)?;
    let plan = plans::load_stored_plan(layout, id)?;
    let package_outside_root = match choice {
        Choice::Off => return Ok(()),
        Choice::Btrfs => plan.boot_loader_package(),
        Choice::LvmThin | Choice::Zfs => {
            plan.boot_loader_package().or_else(|| plan.kernel_or_microcode_package())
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
    let root = require_snapshottable_root(layout, choice).await?;
    has_room(&plan).await?;
    store_arranged_snapshot(layout, id, &ArrangedSnapshot { root, taken: false })
}

/// Takes the durable snapshot that staging has arranged, unless there is none or it exists already.
/// Removes the snapshots of other plans, unless they may still be needed.
///
/// # Errors
/// If the snapshot cannot be taken. The plan must not be installed then.
pub async fn take_pre_install_snapshot(
    layout: &SystemPathLayout,
    id: &PlanId,
) -> Result<(), PackageError> {
    let Some(arranged) = arranged_snapshot(layout, id)?.filter(|arranged| !arranged.taken) else {
        return Ok(());
    };
    let root = require_snapshottable_root(layout, arranged.root.snapshot_setting()).await?;
    if !root.is_same_root(&arranged.root) {
        return Err(SnapshotError::from(SnapshotObstacle::RootChanged).into());
    }
    let root = match root {
        SnapshotRoot::Btrfs(root) => {
            btrfs::take_snapshot(layout, id, &root).await?;
            SnapshotRoot::Btrfs(root)
        }
        SnapshotRoot::LvmThin(root) => {
            SnapshotRoot::LvmThin(lvm_rollback::take_lvm_root_snapshot(layout, id, root).await?)
        }
        SnapshotRoot::Zfs(root) => {
            SnapshotRoot::Zfs(zfs_rollback::take_zfs_root_snapshot(layout, id, root).await?)
        }
    };
    store_arranged_snapshot(layout, id, &ArrangedSnapshot { root, taken: true })?;
    tracing::info!(plan = id.short(), "took a snapshot of the root");
    Ok(())
}

/// Rolls back to the snapshot that was taken before a plan, which takes effect at the next boot.
/// Returns `None`, having changed nothing, if there is no snapshot or it cannot be restored.
pub async fn roll_back_to_snapshot(
    layout: &SystemPathLayout,
    id: &PlanId,
) -> Result<Option<TransactionOutcome>, PackageError> {
    let Some(arranged) = arranged_snapshot(layout, id)?.filter(|arranged| arranged.taken) else {
        return Ok(None);
    };
    let result = match &arranged.root {
        SnapshotRoot::Btrfs(root) => btrfs::roll_back_to_btrfs_snapshot(layout, id, root).await,
        SnapshotRoot::LvmThin(root) => {
            lvm_rollback::roll_back_to_lvm_snapshot(layout, id, root).await
        }
        SnapshotRoot::Zfs(root) => zfs_rollback::roll_back_to_zfs_snapshot(layout, id, root).await,
    };
    Ok(match result {
        Ok(Ok(())) => Some(TransactionOutcome::Complete),
        Ok(Err(error)) => Some(TransactionOutcome::Failed { reason: format_error_chain(&error) }),
        Err(error) => {
            tracing::warn!(
                "cannot roll back by snapshot, using the saved packages instead: {}",
                format_error_chain(&error)
            );
            None
        }
    })
}

/// Removes the snapshot of a plan that is being confirmed, because an LVM or ZFS snapshot uses more
/// of its pool over time. A btrfs snapshot is kept for inspection until the next one is taken.
pub async fn discard_pre_install_snapshot(layout: &SystemPathLayout, id: &PlanId) {
    if plans::is_transaction_under_way(layout, id).unwrap_or(true) {
        return;
    }
    let Ok(Some(ArrangedSnapshot { root, taken: true })) = arranged_snapshot(layout, id) else {
        return;
    };
    let (freed, snapshot_name) = match &root {
        SnapshotRoot::Btrfs(_) => return,
        SnapshotRoot::LvmThin(root) => {
            (lvm_rollback::discard_lvm_snapshot(id, root).await, root.qualified_snapshot_name(id))
        }
        SnapshotRoot::Zfs(root) => {
            (zfs_rollback::discard_zfs_snapshot(id, root).await, root.snapshot_name_for_plan(id))
        }
    };
    if let Err(error) = freed {
        tracing::warn!(
            "cannot remove the snapshot {snapshot_name}: {}",
            format_error_chain(&error)
        );
    }
}

/// Returns the short id of a plan whose rollback by snapshot awaits a reboot, that is, the machine
/// still runs on the updated root.
///
/// # Errors
/// If the mount table or the state of LVM or ZFS cannot be read.
pub async fn snapshot_rollback_awaiting_reboot(
    layout: &SystemPathLayout,
) -> Result<Option<String>, SnapshotError> {
    if let Some(plan) = subvolume::btrfs_rollback_awaiting_reboot(layout)? {
        return Ok(Some(plan));
    }
    match lvm_rollback::lvm_rollback_awaiting_reboot(layout).await? {
        None => zfs_rollback::zfs_rollback_awaiting_reboot(layout).await,
        plan => Ok(plan),
    }
}
