//! Takes a snapshot of a root on an LVM thin volume, and rolls back by merging that snapshot.

use std::{fs, os::unix::fs::MetadataExt};

use lockkeeper_core::{error::chain, packages::plan::PlanId};
use lockkeeper_host::layout::Layout;

use super::{
    super::{PackageError, plans},
    boot,
    error::{SnapshotError, Unfit},
    gone_back::gone_back,
    lvm::{self, Shown},
    root::Root,
    volume::{Volume, snapshot_name, taken_for},
};

/// Takes a snapshot of the root before a plan is installed, and records the digest of `/boot`.
/// First removes the snapshots of other plans, unless they may still be needed.
pub(super) async fn take(
    layout: &Layout,
    id: &PlanId,
    root: Volume,
) -> Result<Volume, PackageError> {
    prune(layout, &root, id).await?;
    let boot = boot::digest(&layout.at("boot"))?;
    lvm::snapshot(&root.path(), &snapshot_name(id)).await?;
    let volumes = lvm::volumes().await?;
    root.snapshot(&volumes, id).ok_or(SnapshotError::from(Unfit::Gone))?;
    Ok(Volume { boot: Some(boot), ..root })
}

/// Makes the next boot start the snapshot. An outer error means that nothing has changed; an inner
/// error means that the result is unknown. LVM commands are durable. Success is judged by listing
/// the volumes again, not by the command's exit status.
pub(super) async fn go_back(
    layout: &Layout,
    id: &PlanId,
    root: &Volume,
) -> Result<Result<(), SnapshotError>, SnapshotError> {
    let volumes = lvm::volumes().await?;
    if is_gone_back(root, &volumes, id) {
        return Ok(Ok(()));
    }
    root.snapshot(&volumes, id).ok_or(Unfit::Gone)?;
    if root.boot.as_ref() != Some(&boot::digest(&layout.at("boot"))?) {
        return Err(Unfit::BootChanged.into());
    }
    let told = lvm::merge(&root.before(id)).await;
    match lvm::volumes().await {
        Ok(volumes) if is_gone_back(root, &volumes, id) => Ok(Ok(())),
        Ok(_) => Err(told.err().unwrap_or_else(|| Unfit::Gone.into())),
        Err(unknown) => Ok(Err(unknown)),
    }
}

/// Returns whether the snapshot of plan `id` will be merged at the next boot, or has been merged
/// already.
fn is_gone_back(root: &Volume, volumes: &[Shown], id: &PlanId) -> bool {
    match root.snapshot(volumes, id) {
        Some(snapshot) => snapshot.is_merging(),
        None => volumes.iter().any(|v| v.uuid == root.uuid && v.thin() != Some(root.thin)),
    }
}

/// Implements [`super::rollback_awaiting_reboot`] for LVM. Runs LVM commands only if a plan with an
/// LVM snapshot was rolled back.
pub(super) async fn left_behind(layout: &Layout) -> Result<Option<String>, SnapshotError> {
    let thin = |(id, root)| match root {
        Root::LvmThin(root) => Some((id, root)),
        Root::Btrfs(_) | Root::Zfs(_) => None,
    };
    let back: Vec<(PlanId, Volume)> = gone_back(layout)?.into_iter().filter_map(thin).collect();
    if back.is_empty() {
        return Ok(None);
    }
    let (major, minor) = device(layout)?;
    let running = lvm::running(major, minor).await?;
    let volumes = lvm::volumes().await?;
    let left = |(id, root): &&(PlanId, Volume)| {
        Some(root.thin) == running && is_gone_back(root, &volumes, id)
    };
    Ok(back.iter().find(left).map(|(id, _)| id.short().to_owned()))
}

/// Returns the major and minor number of the root's block device.
pub(super) fn device(layout: &Layout) -> Result<(u32, u32), SnapshotError> {
    let path = layout.root();
    let device = fs::metadata(path).map_err(SnapshotError::io("examine", path))?.dev();
    Ok((rustix::fs::major(device), rustix::fs::minor(device)))
}

/// Removes the snapshots of all plans that are no longer in use, and any leftovers of the plan
/// `current`. A failure is only logged, unless it concerns `current`.
async fn prune(layout: &Layout, root: &Volume, keep: &PlanId) -> Result<(), SnapshotError> {
    for shown in &lvm::volumes().await? {
        let Some(id) = taken_for(shown).filter(|id| root.snapshot_is(shown, id)) else { continue };
        if shown.is_merging() || (id != *keep && plans::is_needed(layout, &id)) {
            continue;
        }
        if let Err(error) = lvm::remove(&root.before(&id)).await {
            tracing::warn!("cannot remove the snapshot {}: {}", root.before(&id), chain(&error));
            if id == *keep {
                return Err(error);
            }
        }
    }
    Ok(())
}

/// Removes the snapshot of a confirmed plan, because it uses more of the pool with every change to
/// the root. A snapshot that is being merged is kept.
pub(super) async fn free(id: &PlanId, root: &Volume) -> Result<(), SnapshotError> {
    match root.snapshot(&lvm::volumes().await?, id) {
        Some(snapshot) if !snapshot.is_merging() => lvm::remove(&root.before(id)).await,
        Some(_) | None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::{
        super::{
            lvm::tests::{before, merged, merging, taken},
            volume,
        },
        *,
    };

    #[test]
    fn a_root_is_gone_back_from_when_lvm_merges_its_snapshot_or_has_done_so() {
        let id = PlanId::parse(&"ab".repeat(32)).unwrap();
        let root = volume::find(&before(), 253, 4).unwrap();
        for (volumes, expected) in
            [(before(), false), (taken(), false), (merging(), true), (merged(), true)]
        {
            assert_eq!(is_gone_back(&root, &volumes, &id), expected);
        }
        let another = Volume { uuid: "another".to_owned(), ..root };
        assert!(!is_gone_back(&another, &merged(), &id));
    }
}
