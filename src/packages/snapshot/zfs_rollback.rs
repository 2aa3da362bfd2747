//! Takes a snapshot of a ZFS root, and rolls back by booting a clone of that snapshot.

use lockkeeper_core::{error::chain, packages::plan::PlanId};
use lockkeeper_host::layout::Layout;

use super::{
    super::{PackageError, plans},
    boot,
    dataset::{ZfsRoot, find_zfs_root, pool_of},
    error::{SnapshotError, SnapshotObstacle},
    rolled_back::started_rollbacks,
    root::SnapshotRoot,
    subvolume::root_mount_source,
    zfs::{self, ZfsDataset, ZfsPool},
};

/// Returns the name of the dataset that is mounted as the root, and the state of its pool.
pub(super) async fn mounted_root_and_pool(
    layout: &Layout,
) -> Result<(String, ZfsPool), SnapshotError> {
    let name = root_mount_source(layout)?.to_str().ok_or(SnapshotObstacle::NotMounted)?.to_owned();
    let pool = zfs::read_pool(pool_of(&name)).await?;
    Ok((name, pool))
}

/// Takes a snapshot of the root before a plan is installed, and records the digest of `/boot`.
/// First cleans up after an earlier rollback ([`finalize_rollback`]), and removes the snapshots of
/// other plans unless they may still be needed.
pub(super) async fn take_snapshot(
    layout: &Layout,
    id: &PlanId,
    root: ZfsRoot,
) -> Result<ZfsRoot, PackageError> {
    let root = finalize_rollback(layout, root).await?;
    prune_snapshots(layout, &root, id).await?;
    let boot = boot::hash_tree(&layout.system_path("boot"))?;
    zfs::create_snapshot(&root.snapshot_for(id)).await?;
    Ok(ZfsRoot { boot: Some(boot), ..root })
}

/// Makes the next boot start a clone of the snapshot. An outer error means that nothing has changed
/// for the next boot; an inner error means that the result is unknown. ZFS commands are durable.
/// Success is judged by reading the pool's state again, not by the command's exit status.
pub(super) async fn roll_back(
    layout: &Layout,
    id: &PlanId,
    root: &ZfsRoot,
) -> Result<Result<(), SnapshotError>, SnapshotError> {
    let pool = zfs::read_pool(root.pool()).await?;
    if is_rolled_back(root, &pool, id) {
        return Ok(Ok(()));
    }
    let old_root = pool
        .boot_dataset()
        .filter(|next| next.guid == root.guid)
        .ok_or(SnapshotObstacle::RootChanged)?;
    let root = ZfsRoot { dataset: old_root.name.clone(), ..root.clone() };
    let (snapshot_name, clone_name) = (root.snapshot_for(id), root.clone_for(id));
    pool.find_by_name(&snapshot_name).ok_or(SnapshotObstacle::SnapshotMissing)?;
    if root.boot.as_ref() != Some(&boot::hash_tree(&layout.system_path("boot"))?) {
        return Err(SnapshotObstacle::BootChanged.into());
    }
    match pool.find_by_name(&clone_name) {
        // An interrupted rollback has left its clone behind.
        Some(old)
            if old.origin.as_ref() == Some(&snapshot_name)
                && is_unused_clone(&clone_name).await? =>
        {
            zfs::destroy(&clone_name).await?;
        }
        Some(_) => return Err(SnapshotObstacle::CloneNameTaken(clone_name).into()),
        None => (),
    }
    zfs::create_clone(&snapshot_name, &clone_name, id, old_root).await?;
    let set_result = zfs::set_bootfs(root.pool(), &clone_name).await;
    match zfs::read_pool(root.pool()).await {
        Ok(pool) if is_rolled_back(&root, &pool, id) => Ok(Ok(())),
        Ok(_) => Err(set_result.err().unwrap_or_else(|| SnapshotObstacle::RootChanged.into())),
        Err(error) => Ok(Err(error)),
    }
}

/// Returns whether the pool is set to boot the clone that rolls back plan `id`, or has already
/// booted it.
fn is_rolled_back(root: &ZfsRoot, pool: &ZfsPool, id: &PlanId) -> bool {
    pool.boot_dataset()
        .is_some_and(|next| next.guid != root.guid && next.rolled_back_plan().as_ref() == Some(id))
}

/// Implements [`super::rollback_awaiting_reboot`] for ZFS. Runs ZFS commands only if a plan with a
/// ZFS snapshot was rolled back.
pub(super) async fn rollback_awaiting_reboot(
    layout: &Layout,
) -> Result<Option<String>, SnapshotError> {
    let zfs_only = |(id, root)| match root {
        SnapshotRoot::Zfs(root) => Some((id, root)),
        SnapshotRoot::Btrfs(_) | SnapshotRoot::LvmThin(_) => None,
    };
    let rollbacks: Vec<(PlanId, ZfsRoot)> =
        started_rollbacks(layout)?.into_iter().filter_map(zfs_only).collect();
    if rollbacks.is_empty() {
        return Ok(None);
    }
    let (name, pool) = mounted_root_and_pool(layout).await?;
    let running = pool.find_by_name(&name).ok_or(SnapshotObstacle::NotMounted)?.guid;
    let is_running_old_root =
        |(id, root): &&(PlanId, ZfsRoot)| root.guid == running && is_rolled_back(root, &pool, id);
    Ok(rollbacks.iter().find(is_running_old_root).map(|(id, _)| id.short().to_owned()))
}

/// Cleans up after an earlier rollback: promotes the clone that is now the root, destroys the old
/// root, and gives the clone the old root's name. If a power cut interrupts this, the next call
/// does the rest; booting still works, because `bootfs` refers to the dataset by number, not by
/// name. If a step fails, the datasets stay as they are and the reason is logged.
async fn finalize_rollback(layout: &Layout, root: ZfsRoot) -> Result<ZfsRoot, SnapshotError> {
    let pool = zfs::read_pool(root.pool()).await?;
    let dataset = pool.find_by_guid(root.guid).ok_or(SnapshotObstacle::RootChanged)?;
    let (Some(plan), Some((old_guid, name))) = (dataset.rolled_back_plan(), dataset.old_root())
    else {
        return Ok(root);
    };
    if plans::is_in_use(layout, &plan) {
        return Ok(root);
    }
    if let Err(error) = replace_old_root(&pool, dataset, old_guid, name).await {
        tracing::warn!(
            "cannot remove the old root that {} has replaced: {}",
            dataset.name,
            chain(&error)
        );
    }
    let pool = zfs::read_pool(root.pool()).await?;
    let dataset = pool.find_by_guid(root.guid).ok_or(SnapshotObstacle::RootChanged)?;
    Ok(find_zfs_root(&pool, &dataset.name)?)
}

async fn replace_old_root(
    pool: &ZfsPool,
    root: &ZfsDataset,
    old_guid: u64,
    name: &str,
) -> Result<(), SnapshotError> {
    if let Some(old_root) = pool.find_by_guid(old_guid) {
        // Keep the old root if an administrator has renamed or mounted it.
        let has_original_name = old_root.is_file_system() && old_root.name == name;
        if !has_original_name || zfs::get_property(&old_root.name, "mounted").await? != "no" {
            return Err(SnapshotObstacle::InUse(old_root.name.clone()).into());
        }
        let is_snapshot_of_old_root = |origin: &&String| {
            origin.split_once('@').is_some_and(|(dataset, _)| dataset == old_root.name)
        };
        if let Some(origin) = root.origin.as_ref().filter(is_snapshot_of_old_root) {
            // Newer snapshots would prevent destroying the old root, after the promotion had
            // already moved all older snapshots to the new root.
            let newest = zfs::newest_snapshot(&old_root.name).await?;
            if newest.as_ref() != Some(origin) {
                return Err(SnapshotObstacle::InUse(newest.unwrap_or_default()).into());
            }
            zfs::promote(&root.name).await?;
        }
        zfs::destroy(&old_root.name).await?;
    }
    if root.name != name {
        zfs::rename(&root.name, name).await?;
    }
    zfs::clear_old_root_property(name).await
}

/// Removes the snapshots of all plans that are no longer in use, and any leftovers of the plan
/// `current`. A failure is only logged, unless it concerns `current`.
async fn prune_snapshots(
    layout: &Layout,
    root: &ZfsRoot,
    current: &PlanId,
) -> Result<(), SnapshotError> {
    let pool = zfs::read_pool(root.pool()).await?;
    for id in pool.datasets.iter().filter_map(|dataset| root.plan_of_snapshot(dataset)) {
        if id != *current && plans::is_in_use(layout, &id) {
            continue;
        }
        if let Err(error) = remove_snapshot(&pool, root, &id).await {
            tracing::warn!(
                "cannot remove the snapshot {}: {}",
                root.snapshot_for(&id),
                chain(&error)
            );
            if id == *current {
                return Err(error);
            }
        }
    }
    Ok(())
}

/// Returns whether a clone has never been written to and is not mounted.
async fn is_unused_clone(clone_name: &str) -> Result<bool, SnapshotError> {
    Ok(zfs::get_property(clone_name, "written").await? == "0"
        && zfs::get_property(clone_name, "mounted").await? == "no")
}

/// Destroys a plan's snapshot, and its clone if that was never booted.
async fn remove_snapshot(pool: &ZfsPool, root: &ZfsRoot, id: &PlanId) -> Result<(), SnapshotError> {
    let snapshot_name = root.snapshot_for(id);
    let copy = pool
        .find_by_name(&root.clone_for(id))
        .filter(|copy| copy.origin.as_ref() == Some(&snapshot_name));
    if let Some(copy) = copy.filter(|copy| pool.boot_dataset() != Some(*copy)) {
        if !is_unused_clone(&copy.name).await? {
            return Err(SnapshotObstacle::InUse(copy.name.clone()).into());
        }
        zfs::destroy(&copy.name).await?;
    }
    zfs::destroy(&snapshot_name).await
}

/// Destroys the snapshot of a confirmed plan, because it uses more space the more the root changes.
/// After a rollback, the snapshot and the old root are kept until the next plan.
pub(super) async fn discard_snapshot(id: &PlanId, root: &ZfsRoot) -> Result<(), SnapshotError> {
    let pool = zfs::read_pool(root.pool()).await?;
    let is_root = |next: &ZfsDataset| next.guid == root.guid && next.name == root.dataset;
    if pool.boot_dataset().is_some_and(is_root)
        && pool.find_by_name(&root.snapshot_for(id)).is_some()
    {
        remove_snapshot(&pool, root, id).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::{
        super::zfs::tests::{before, bootfs_switched, cloned, finalized, taken},
        *,
    };

    #[test]
    fn a_root_is_rolled_back_once_bootfs_names_the_plans_clone() {
        let id = PlanId::parse(&"ab".repeat(32)).unwrap();
        let root = find_zfs_root(&before(), "lab/ROOT/debian").unwrap();
        let states = [before(), taken(), cloned(), bootfs_switched(), finalized()];
        let results = states.each_ref().map(|pool| is_rolled_back(&root, pool, &id));
        assert_eq!(results, [false, false, false, true, true]);
        let other = PlanId::parse(&"cd".repeat(32)).unwrap();
        assert!(!is_rolled_back(&root, &bootfs_switched(), &other));
        // Once the clone is the root, it does not itself count as rolled back.
        let copy = find_zfs_root(&finalized(), "lab/ROOT/debian").unwrap();
        assert!(!is_rolled_back(&copy, &finalized(), &id));
    }
}
