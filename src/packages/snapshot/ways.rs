//! The life cycle of a plan's snapshot: arranged during staging, taken before the installation,
//! then restored or discarded. Dispatches to the btrfs, LVM and ZFS backends.

use lockkeeper_config::settings::Snapshot as Choice;
use lockkeeper_core::{
    error::chain,
    packages::plan::{Plan, PlanId},
};
use lockkeeper_host::layout::Layout;

use super::{
    btrfs, check, clone,
    error::{SnapshotError, Unfit},
    root::{Arranged, Root},
    subvolume, thin,
};
use crate::{
    PackageError,
    plans::{self, Outcome},
};

/// Arranges for a snapshot to be taken before a staged plan is installed, if that is configured. A
/// plan that changes files outside the root gets none: a boot loader update, or a kernel update
/// where `/boot` is a separate file system. `has_room` checks that there is space for both the plan
/// and the files that it replaces.
///
/// # Errors
/// If a rollback by snapshot would not work on this root, or there is too little space.
pub async fn arrange(
    layout: &Layout,
    id: &PlanId,
    choice: Choice,
    has_room: impl AsyncFnOnce(&Plan) -> Result<(), PackageError>,
) -> Result<(), PackageError> {
    if plans::is_under_way(layout, id)? {
        return Ok(());
    }
    plans::forget_snapshot(layout, id)?;
    let plan = plans::load(layout, id)?;
    let outside = match choice {
        Choice::Off => return Ok(()),
        Choice::Btrfs => plan.boot_loader(),
        Choice::LvmThin | Choice::Zfs => plan.boot_loader().or_else(|| plan.kernel()),
    };
    if let Some(name) = outside {
        let plan = id.short();
        tracing::info!(plan, "taking no snapshot: {name} changes files outside the root file system");
        return Ok(());
    }
    let root = check(layout, choice).await?;
    has_room(&plan).await?;
    plans::set_snapshot(layout, id, &Arranged { root, taken: false })
}

/// Takes the durable snapshot that staging has arranged, unless there is none or it exists already.
/// Removes the snapshots of other plans, unless they may still be needed.
///
/// # Errors
/// If the snapshot cannot be taken. The plan must not be installed then.
pub async fn take(layout: &Layout, id: &PlanId) -> Result<(), PackageError> {
    let Some(arranged) = plans::snapshot(layout, id)?.filter(|arranged| !arranged.taken) else {
        return Ok(());
    };
    let root = check(layout, arranged.root.choice()).await?;
    if !root.is(&arranged.root) {
        return Err(SnapshotError::from(Unfit::Changed).into());
    }
    let root = match root {
        Root::Btrfs(root) => {
            btrfs::take(layout, id, &root).await?;
            Root::Btrfs(root)
        }
        Root::LvmThin(root) => Root::LvmThin(thin::take(layout, id, root).await?),
        Root::Zfs(root) => Root::Zfs(clone::take(layout, id, root).await?),
    };
    plans::set_snapshot(layout, id, &Arranged { root, taken: true })?;
    tracing::info!(plan = id.short(), "took a snapshot of the root");
    Ok(())
}

/// Rolls back to the snapshot that was taken before a plan, which takes effect at the next boot.
/// Returns `None`, having changed nothing, if there is no snapshot or it cannot be restored.
pub async fn go_back(layout: &Layout, id: &PlanId) -> Result<Option<Outcome>, PackageError> {
    let Some(arranged) = plans::snapshot(layout, id)?.filter(|arranged| arranged.taken) else {
        return Ok(None);
    };
    let gone = match &arranged.root {
        Root::Btrfs(root) => btrfs::go_back(layout, id, root).await,
        Root::LvmThin(root) => thin::go_back(layout, id, root).await,
        Root::Zfs(root) => clone::go_back(layout, id, root).await,
    };
    Ok(match gone {
        Ok(Ok(())) => Some(Outcome::Complete),
        Ok(Err(error)) => Some(Outcome::Failed { reason: chain(&error) }),
        Err(error) => {
            tracing::warn!("cannot roll back by snapshot, using the saved packages instead: {}", chain(&error));
            None
        }
    })
}

/// Removes the snapshot of a plan that is being confirmed, because an LVM or ZFS snapshot uses more
/// of its pool over time. A btrfs snapshot is kept for inspection until the next one is taken.
pub async fn free(layout: &Layout, id: &PlanId) {
    if plans::is_under_way(layout, id).unwrap_or(true) {
        return;
    }
    let Ok(Some(Arranged { root, taken: true })) = plans::snapshot(layout, id) else { return };
    let (freed, before) = match &root {
        Root::Btrfs(_) => return,
        Root::LvmThin(root) => (thin::free(id, root).await, root.before(id)),
        Root::Zfs(root) => (clone::free(id, root).await, root.before(id)),
    };
    if let Err(error) = freed {
        tracing::warn!("cannot remove the snapshot {before}: {}", chain(&error));
    }
}

/// Returns the short id of a plan whose rollback by snapshot awaits a reboot, that is, the machine
/// still runs on the updated root.
///
/// # Errors
/// If the mount table or the state of LVM or ZFS cannot be read.
pub async fn left_behind(layout: &Layout) -> Result<Option<String>, SnapshotError> {
    if let Some(left) = subvolume::left_behind(layout)? {
        return Ok(Some(left));
    }
    match thin::left_behind(layout).await? {
        None => clone::left_behind(layout).await,
        left => Ok(left),
    }
}
