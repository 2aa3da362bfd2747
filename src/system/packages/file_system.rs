//! Checks whether the file systems that an update writes to have enough free space and inodes.

use std::{
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use lockkeeper_host::mounts::{mount_point, nearest_existing_ancestor};
use rustix::fs::statvfs;

use super::{
    PackageError,
    shortage::{DiskResource, SpaceShortage},
};

/// An amount of space and a number of inodes on the file system that contains a path. Usually the
/// amount that must be free.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SpaceRequirement {
    path: PathBuf,
    bytes: u64,
    files: u64,
}

/// Upper limit of the safety margin, which is otherwise a tenth of the required bytes.
const MAX_SPACE_MARGIN_BYTES: u64 = 64 << 20;

impl SpaceRequirement {
    /// Creates a requirement for `bytes` at `path`, plus a safety margin.
    #[must_use]
    pub fn new(path: PathBuf, bytes: u64) -> Self {
        let margin = (bytes / 10).min(MAX_SPACE_MARGIN_BYTES);
        Self { path, bytes: bytes.saturating_add(margin), files: 0 }
    }

    /// Sets the number of inodes that must be free.
    #[must_use]
    pub fn with_inodes(self, files: u64) -> Self {
        Self { files, ..self }
    }

    /// Adds the bytes and inodes of `other`, and keeps this requirement's path.
    #[must_use]
    pub fn plus(self, other: &Self) -> Self {
        let (bytes, files) = (self.bytes + other.bytes, self.files + other.files);
        Self { bytes, files, ..self }
    }

    /// Subtracts the bytes and inodes of `part`, stopping at zero.
    #[must_use]
    pub fn minus(self, part: &Self) -> Self {
        let (bytes, files) =
            (self.bytes.saturating_sub(part.bytes), self.files.saturating_sub(part.files));
        Self { bytes, files, ..self }
    }

    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    #[must_use]
    pub fn inode_count(&self) -> u64 {
        self.files
    }
}

/// Returns the first file system that does not meet its requirements.
pub fn find_shortage(needs: Vec<SpaceRequirement>) -> Result<Option<SpaceShortage>, PackageError> {
    find_shortage_after_freeing(
        needs,
        &SpaceRequirement { path: PathBuf::new(), bytes: 0, files: 0 },
    )
}

/// Like [`find_shortage`], but counts `reclaimable` as free space on its file system.
pub fn find_shortage_after_freeing(
    needs: Vec<SpaceRequirement>,
    reclaimable: &SpaceRequirement,
) -> Result<Option<SpaceShortage>, PackageError> {
    let device =
        |path: &Path| fs::metadata(nearest_existing_ancestor(path)).map(|meta| meta.dev()).ok();
    let reclaimable_device = device(&reclaimable.path).filter(|_| reclaimable.bytes > 0);
    for SpaceRequirement { path, bytes, files } in sum_per_file_system(needs) {
        let mut free = free_space(&path)?;
        if reclaimable_device.is_some() && device(&path) == reclaimable_device {
            free.bytes = free.bytes.saturating_add(reclaimable.bytes);
            free.files = free.files.saturating_add(reclaimable.files);
        }
        let shortage = |resource, need, free| SpaceShortage {
            mount: mount_point(&path),
            resource,
            need,
            free,
        };
        if free.bytes < bytes {
            return Ok(Some(shortage(DiskResource::Bytes, bytes, free.bytes)));
        }
        if free.files < files {
            return Ok(Some(shortage(DiskResource::Inodes, files, free.files)));
        }
    }
    Ok(None)
}

/// Returns the space that removing a directory would free. Files with other hard links do not
/// count.
#[must_use]
pub fn space_freed_by_removing(dir: &Path) -> SpaceRequirement {
    let mut taken = SpaceRequirement { path: dir.to_owned(), bytes: 0, files: 0 };
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let Ok(meta) = entry.metadata() else { continue };
        if meta.is_dir() {
            let inside = space_freed_by_removing(&entry.path());
            taken.bytes += inside.bytes;
            taken.files += inside.files;
        } else if meta.nlink() == 1 {
            taken.bytes += meta.blocks() * 512;
            taken.files += 1;
        }
    }
    taken
}

fn free_space(path: &Path) -> Result<SpaceRequirement, PackageError> {
    let path = nearest_existing_ancestor(path);
    let stat = statvfs(path).map_err(|error| PackageError::io("examine", path)(error.into()))?;
    // File systems that allocate inodes on demand report a total of zero.
    let files = if stat.f_files == 0 { u64::MAX } else { stat.f_favail };
    let bytes = stat.f_bavail.saturating_mul(stat.f_frsize);
    Ok(SpaceRequirement { path: path.to_owned(), bytes, files })
}

/// Adds up the requirements that fall on the same file system.
fn sum_per_file_system(needs: Vec<SpaceRequirement>) -> Vec<SpaceRequirement> {
    let mut sums: Vec<(u64, SpaceRequirement)> = Vec::new();
    for need in needs {
        let device =
            fs::metadata(nearest_existing_ancestor(&need.path)).map_or(0, |meta| meta.dev());
        match sums.iter_mut().find(|(other, _)| *other == device) {
            Some((_, sum)) => {
                sum.bytes = sum.bytes.saturating_add(need.bytes);
                sum.files = sum.files.saturating_add(need.files);
            }
            None => sums.push((device, need)),
        }
    }
    sums.into_iter().map(|(_, need)| need).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requirements_on_one_file_system_are_added_up() {
        let dir = tempfile::tempdir().unwrap();
        let need =
            |path: &str, bytes| SpaceRequirement { path: dir.path().join(path), bytes, files: 1 };
        let sums = sum_per_file_system(vec![need("not/there/yet", 5), need("x", 7)]);
        assert_eq!(sums.iter().map(|n| (n.bytes, n.files)).collect::<Vec<_>>(), [(12, 2)]);
    }

    #[test]
    fn the_mount_point_is_where_the_device_changes() {
        assert_eq!(mount_point(Path::new("/proc/self/nothing")), Path::new("/proc"));
        assert_eq!(mount_point(Path::new("/")), Path::new("/"));
    }
}
