//! Takes a snapshot of a btrfs root, and rolls back to it by swapping subvolumes.

use std::{fs, io, os::unix::fs::DirBuilderExt, path::Path};

use lockkeeper_core::{error::chain, packages::plan::PlanId};
use lockkeeper_host::layout::Layout;

use super::{
    super::{PackageError, plans},
    error::{SnapshotError, Unfit},
    nested,
    subvolume::{Subvolume, mounted},
    top::{Mode, Top, delete, exchange, number, snapshot},
};

/// Takes a durable snapshot of the root before a plan is installed. First removes the snapshots of
/// other plans, unless they may still be needed.
pub(super) async fn take(
    layout: &Layout,
    id: &PlanId,
    root: &Subvolume,
) -> Result<(), PackageError> {
    let top = Top::mount(layout, root)?;
    prune(layout, &top, id).await?;
    let before = top.before(id);
    folder(&top.folder())?;
    folder(before.parent().unwrap_or(&before))?;
    snapshot(&top.named(root), &before, Mode::ReadOnly).await?;
    Ok(top.sync()?)
}

/// Makes the next boot start a copy of the snapshot. An outer error means that nothing has changed.
/// An inner error means that the subvolumes were swapped, but the swap could not be synced.
pub(super) async fn go_back(
    layout: &Layout,
    id: &PlanId,
    root: &Subvolume,
) -> Result<Result<(), SnapshotError>, SnapshotError> {
    // If the sync fails, it is unknown which of the two subvolumes the next boot starts.
    Ok(take_over(layout, id, root).await?.sync())
}

/// Swaps the root with a writable copy of the snapshot, unless that has been done already.
async fn take_over(layout: &Layout, id: &PlanId, root: &Subvolume) -> Result<Top, SnapshotError> {
    let top = Top::mount(layout, &mounted(layout)?)?;
    let (named, aside) = (top.named(root), top.aside(id));
    if number(&named).await? != root.id {
        let done = aside.exists() && number(&aside).await? == root.id;
        return if done { Ok(top) } else { Err(Unfit::Changed.into()) };
    }
    // An interrupted rollback may have left its copy behind.
    delete(&aside).await?;
    snapshot(&top.before(id), &aside, Mode::Writable).await?;
    nested::fill_in(&aside, &named)?;
    top.sync()?;
    exchange(&named, &aside)?;
    Ok(top)
}

/// Removes the subvolumes of all plans that are no longer in use, and any leftovers of the plan
/// `current`. A failure is only logged, unless it concerns `current`.
async fn prune(layout: &Layout, top: &Top, keep: &PlanId) -> Result<(), PackageError> {
    let entries = match fs::read_dir(top.folder()) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries.map_err(SnapshotError::io("read", top.folder()))?,
    };
    for entry in entries.flatten() {
        let name = entry.file_name();
        let Some(id) = name.to_str().and_then(|name| PlanId::parse(name).ok()) else { continue };
        if id != *keep && plans::is_needed(layout, &id) {
            continue;
        }
        if let Err(error) = remove(top, &id, &entry.path()).await {
            tracing::warn!("cannot remove the snapshot in {}: {}", name.display(), chain(&error));
            if id == *keep {
                return Err(error.into());
            }
        }
    }
    Ok(())
}

async fn remove(top: &Top, id: &PlanId, folder: &Path) -> Result<(), SnapshotError> {
    for path in [top.aside(id), top.before(id)] {
        if path.exists() {
            nested::clear(&path)?;
            delete(&path).await?;
        }
    }
    fs::remove_dir(folder).map_err(SnapshotError::io("remove", folder))
}

/// Creates a directory, and any missing parents, that only root may enter.
fn folder(path: &Path) -> Result<(), SnapshotError> {
    let made = fs::DirBuilder::new().recursive(true).mode(0o700).create(path);
    made.map_err(SnapshotError::io("create", path))
}
