//! Takes a snapshot of a ZFS root, and rolls back by booting a clone of that snapshot.

use lockkeeper_core::{error::chain, packages::plan::PlanId};
use lockkeeper_host::layout::Layout;

use super::{
    super::{PackageError, plans},
    boot,
    dataset::{Dataset, find, pool_of},
    error::{SnapshotError, Unfit},
    gone_back::gone_back,
    root::Root,
    subvolume::source,
    zfs::{self, Pool, Shown},
};

/// Returns the name of the dataset that is mounted as the root, and the state of its pool.
pub(super) async fn mounted(layout: &Layout) -> Result<(String, Pool), SnapshotError> {
    let name = source(layout)?.to_str().ok_or(Unfit::NotMounted)?.to_owned();
    let pool = zfs::pool(pool_of(&name)).await?;
    Ok((name, pool))
}

/// Takes a snapshot of the root before a plan is installed, and records the digest of `/boot`.
/// First cleans up after an earlier rollback ([`finalize_rollback`]), and removes the snapshots of
/// other plans unless they may still be needed.
pub(super) async fn take(
    layout: &Layout,
    id: &PlanId,
    root: Dataset,
) -> Result<Dataset, PackageError> {
    let root = settle(layout, root).await?;
    prune(layout, &root, id).await?;
    let boot = boot::digest(&layout.at("boot"))?;
    zfs::snapshot(&root.before(id)).await?;
    Ok(Dataset { boot: Some(boot), ..root })
}

/// Makes the next boot start a clone of the snapshot. An outer error means that nothing has changed
/// for the next boot; an inner error means that the result is unknown. ZFS commands are durable.
/// Success is judged by reading the pool's state again, not by the command's exit status.
pub(super) async fn go_back(
    layout: &Layout,
    id: &PlanId,
    root: &Dataset,
) -> Result<Result<(), SnapshotError>, SnapshotError> {
    let pool = zfs::pool(root.pool()).await?;
    if is_gone_back(root, &pool, id) {
        return Ok(Ok(()));
    }
    let left = pool.next().filter(|next| next.guid == root.guid).ok_or(Unfit::Changed)?;
    let root = Dataset { dataset: left.name.clone(), ..root.clone() };
    let (before, copy) = (root.before(id), root.copy(id));
    pool.named(&before).ok_or(Unfit::Gone)?;
    if root.boot.as_ref() != Some(&boot::digest(&layout.at("boot"))?) {
        return Err(Unfit::BootChanged.into());
    }
    match pool.named(&copy) {
        // An interrupted rollback has left its clone behind.
        Some(old) if old.origin.as_ref() == Some(&before) && was_never_started(&copy).await? => {
            zfs::destroy(&copy).await?;
        }
        Some(_) => return Err(Unfit::InTheWay(copy).into()),
        None => (),
    }
    zfs::copy(&before, &copy, id, left).await?;
    let told = zfs::boot(root.pool(), &copy).await;
    match zfs::pool(root.pool()).await {
        Ok(pool) if is_gone_back(&root, &pool, id) => Ok(Ok(())),
        Ok(_) => Err(told.err().unwrap_or_else(|| Unfit::Changed.into())),
        Err(unknown) => Ok(Err(unknown)),
    }
}

/// Returns whether the pool is set to boot the clone that rolls back plan `id`, or has already
/// booted it.
fn is_gone_back(root: &Dataset, pool: &Pool, id: &PlanId) -> bool {
    pool.next().is_some_and(|next| next.guid != root.guid && next.plan().as_ref() == Some(id))
}

/// Implements [`super::rollback_awaiting_reboot`] for ZFS. Runs ZFS commands only if a plan with a
/// ZFS snapshot was rolled back.
pub(super) async fn left_behind(layout: &Layout) -> Result<Option<String>, SnapshotError> {
    let zfs = |(id, root)| match root {
        Root::Zfs(root) => Some((id, root)),
        Root::Btrfs(_) | Root::LvmThin(_) => None,
    };
    let back: Vec<(PlanId, Dataset)> = gone_back(layout)?.into_iter().filter_map(zfs).collect();
    if back.is_empty() {
        return Ok(None);
    }
    let (name, pool) = mounted(layout).await?;
    let running = pool.named(&name).ok_or(Unfit::NotMounted)?.guid;
    let left =
        |(id, root): &&(PlanId, Dataset)| root.guid == running && is_gone_back(root, &pool, id);
    Ok(back.iter().find(left).map(|(id, _)| id.short().to_owned()))
}

/// Cleans up after an earlier rollback: promotes the clone that is now the root, destroys the old
/// root, and gives the clone the old root's name. If a power cut interrupts this, the next call
/// does the rest; booting still works, because `bootfs` refers to the dataset by number, not by
/// name. If a step fails, the datasets stay as they are and the reason is logged.
async fn settle(layout: &Layout, root: Dataset) -> Result<Dataset, SnapshotError> {
    let pool = zfs::pool(root.pool()).await?;
    let shown = pool.numbered(root.guid).ok_or(Unfit::Changed)?;
    let (Some(plan), Some((left, name))) = (shown.plan(), shown.left()) else { return Ok(root) };
    if plans::is_needed(layout, &plan) {
        return Ok(root);
    }
    if let Err(error) = replace(&pool, shown, left, name).await {
        tracing::warn!("cannot remove the old root that {} has replaced: {}", shown.name, chain(&error));
    }
    let pool = zfs::pool(root.pool()).await?;
    let shown = pool.numbered(root.guid).ok_or(Unfit::Changed)?;
    Ok(find(&pool, &shown.name)?)
}

async fn replace(pool: &Pool, root: &Shown, left: u64, name: &str) -> Result<(), SnapshotError> {
    if let Some(left) = pool.numbered(left) {
        // Keep the old root if an administrator has renamed or mounted it.
        let is_left = left.is_file_system() && left.name == name;
        if !is_left || zfs::value(&left.name, "mounted").await? != "no" {
            return Err(Unfit::InUse(left.name.clone()).into());
        }
        let of_left = |origin: &&String| {
            origin.split_once('@').is_some_and(|(dataset, _)| dataset == left.name)
        };
        if let Some(origin) = root.origin.as_ref().filter(of_left) {
            // Newer snapshots would prevent destroying the old root, after the promotion had
            // already moved all older snapshots to the new root.
            let newest = zfs::newest_snapshot(&left.name).await?;
            if newest.as_ref() != Some(origin) {
                return Err(Unfit::InUse(newest.unwrap_or_default()).into());
            }
            zfs::promote(&root.name).await?;
        }
        zfs::destroy(&left.name).await?;
    }
    if root.name != name {
        zfs::rename(&root.name, name).await?;
    }
    zfs::forget_left(name).await
}

/// Removes the snapshots of all plans that are no longer in use, and any leftovers of the plan
/// `current`. A failure is only logged, unless it concerns `current`.
async fn prune(layout: &Layout, root: &Dataset, keep: &PlanId) -> Result<(), SnapshotError> {
    let pool = zfs::pool(root.pool()).await?;
    for id in pool.datasets.iter().filter_map(|shown| root.taken_for(shown)) {
        if id != *keep && plans::is_needed(layout, &id) {
            continue;
        }
        if let Err(error) = remove(&pool, root, &id).await {
            tracing::warn!("cannot remove the snapshot {}: {}", root.before(&id), chain(&error));
            if id == *keep {
                return Err(error);
            }
        }
    }
    Ok(())
}

/// Returns whether a clone has never been written to and is not mounted.
async fn was_never_started(copy: &str) -> Result<bool, SnapshotError> {
    Ok(zfs::value(copy, "written").await? == "0" && zfs::value(copy, "mounted").await? == "no")
}

/// Destroys a plan's snapshot, and its clone if that was never booted.
async fn remove(pool: &Pool, root: &Dataset, id: &PlanId) -> Result<(), SnapshotError> {
    let before = root.before(id);
    let copy = pool.named(&root.copy(id)).filter(|copy| copy.origin.as_ref() == Some(&before));
    if let Some(copy) = copy.filter(|copy| pool.next() != Some(*copy)) {
        if !was_never_started(&copy.name).await? {
            return Err(Unfit::InUse(copy.name.clone()).into());
        }
        zfs::destroy(&copy.name).await?;
    }
    zfs::destroy(&before).await
}

/// Destroys the snapshot of a confirmed plan, because it uses more space the more the root changes.
/// After a rollback, the snapshot and the old root are kept until the next plan.
pub(super) async fn free(id: &PlanId, root: &Dataset) -> Result<(), SnapshotError> {
    let pool = zfs::pool(root.pool()).await?;
    let is_root = |next: &Shown| next.guid == root.guid && next.name == root.dataset;
    if pool.next().is_some_and(is_root) && pool.named(&root.before(id)).is_some() {
        remove(&pool, root, id).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::{
        super::zfs::tests::{before, copied_root, going, settled, taken},
        *,
    };

    #[test]
    fn a_root_is_gone_back_from_when_the_pool_boots_the_copy_that_was_made_for_that() {
        let id = PlanId::parse(&"ab".repeat(32)).unwrap();
        let root = find(&before(), "lab/ROOT/debian").unwrap();
        let states = [before(), taken(), copied_root(), going(), settled()];
        let gone = states.each_ref().map(|pool| is_gone_back(&root, pool, &id));
        assert_eq!(gone, [false, false, false, true, true]);
        let other = PlanId::parse(&"cd".repeat(32)).unwrap();
        assert!(!is_gone_back(&root, &going(), &other));
        // Once the clone is the root, it does not itself count as rolled back.
        let copy = find(&settled(), "lab/ROOT/debian").unwrap();
        assert!(!is_gone_back(&copy, &settled(), &id));
    }
}
