//! Handles btrfs subvolumes that are nested inside the root subvolume. A snapshot does not include
//! them, and has an empty placeholder directory for each.

use std::{
    fs, io,
    os::unix::fs::{MetadataExt, PermissionsExt, chown},
    path::{Path, PathBuf},
};

use super::error::SnapshotError;

/// The inode number of every subvolume's top directory (btrfs(5)).
const BTRFS_SUBVOLUME_INODE: u64 = 256;
/// The inode number of the placeholder directory that a snapshot has for a nested subvolume. A
/// placeholder cannot be written to.
const SUBVOLUME_PLACEHOLDER_INODE: u64 = 2;

/// Returns the non-empty subvolumes nested in `root`, whose contents would be missing after a
/// rollback. Mount points are skipped. The paths are absolute within `root`.
pub(super) fn non_empty_nested_subvolumes(
    root: &Path,
    is_mounted: impl Fn(&Path) -> bool,
) -> Result<Vec<PathBuf>, SnapshotError> {
    let mut non_empty = Vec::new();
    for inner in find_dirs_in_subvolume(root, |inner| inner.is_subvolume)? {
        if !is_mounted(&inner) && !is_dir_empty(&inner)? {
            non_empty.push(Path::new("/").join(inner.strip_prefix(root).unwrap_or(&inner)));
        }
    }
    Ok(non_empty)
}

/// Replaces the placeholders for nested subvolumes in the snapshot `copy` with ordinary
/// directories. They get the owner and mode of the subvolumes in `original`.
pub(super) fn replace_subvolume_placeholders(
    copy: &Path,
    original: &Path,
) -> Result<(), SnapshotError> {
    for placeholder in find_dirs_in_subvolume(copy, |inner| inner.is_placeholder)? {
        let subvolume_path = original.join(placeholder.strip_prefix(copy).unwrap_or(&placeholder));
        let make = || {
            fs::remove_dir(&placeholder)?;
            fs::create_dir(&placeholder)?;
            match fs::symlink_metadata(&subvolume_path) {
                Ok(meta) => {
                    chown(&placeholder, Some(meta.uid()), Some(meta.gid()))?;
                    fs::set_permissions(
                        &placeholder,
                        fs::Permissions::from_mode(meta.mode() & 0o7777),
                    )
                }
                // The nested subvolume has been deleted since, so there is no owner or mode to
                // copy.
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                Err(error) => Err(error),
            }
        };
        make().map_err(SnapshotError::wrap_io_error("create", &placeholder))?;
    }
    Ok(())
}

/// Removes the empty subvolumes nested in `root`. Non-empty ones stay, and prevent `root` from
/// being deleted.
pub(super) fn remove_empty_subvolumes(root: &Path) -> Result<(), SnapshotError> {
    for inner in find_dirs_in_subvolume(root, |inner| inner.is_subvolume)? {
        let _ = fs::remove_dir(inner);
    }
    Ok(())
}

struct BtrfsDirKind {
    /// The directory is another subvolume, or the mount point of another file system.
    is_subvolume: bool,
    is_placeholder: bool,
}

/// Walks the subvolume at `root` without entering other subvolumes, and returns the directories
/// that `wanted` accepts.
fn find_dirs_in_subvolume(
    root: &Path,
    wanted: impl Fn(&BtrfsDirKind) -> bool,
) -> Result<Vec<PathBuf>, SnapshotError> {
    let examine = |path: &Path| {
        fs::symlink_metadata(path).map_err(SnapshotError::wrap_io_error("examine", path))
    };
    let root_device = examine(root)?.dev();
    let (mut found, mut pending) = (Vec::new(), vec![root.to_owned()]);
    while let Some(dir) = pending.pop() {
        let entries = match fs::read_dir(&dir) {
            // The system is live, so directories can disappear during the walk.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            entries => entries.map_err(SnapshotError::wrap_io_error("read", &dir))?,
        };
        for entry in entries {
            let entry = entry.map_err(SnapshotError::wrap_io_error("read", &dir))?;
            if !entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                continue;
            }
            let path = entry.path();
            let Ok(meta) = fs::symlink_metadata(&path) else { continue };
            let inner = BtrfsDirKind {
                is_subvolume: meta.dev() != root_device && meta.ino() == BTRFS_SUBVOLUME_INODE,
                is_placeholder: meta.ino() == SUBVOLUME_PLACEHOLDER_INODE,
            };
            if wanted(&inner) {
                found.push(path);
            } else if meta.dev() == root_device && meta.ino() != SUBVOLUME_PLACEHOLDER_INODE {
                pending.push(path);
            }
        }
    }
    found.sort();
    Ok(found)
}

fn is_dir_empty(dir: &Path) -> Result<bool, SnapshotError> {
    let mut entries = fs::read_dir(dir).map_err(SnapshotError::wrap_io_error("read", dir))?;
    Ok(entries.next().is_none())
}
