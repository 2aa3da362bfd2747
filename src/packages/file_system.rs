//! Checks whether the file systems that an update writes to have enough free space and inodes.

use std::{
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use lockkeeper_host::mounts::{existing, mount_point};
use rustix::fs::statvfs;

use super::{
    PackageError,
    lack::{Lack, Scarce},
};

/// An amount of space and a number of inodes on the file system that contains a path. Usually the
/// amount that must be free.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Need {
    path: PathBuf,
    bytes: u64,
    files: u64,
}

/// Upper limit of the safety margin, which is otherwise a tenth of the required bytes.
const MOST_TO_SPARE: u64 = 64 << 20;

impl Need {
    /// Creates a requirement for `bytes` at `path`, plus a safety margin.
    #[must_use]
    pub fn new(path: PathBuf, bytes: u64) -> Self {
        let spare = (bytes / 10).min(MOST_TO_SPARE);
        Self { path, bytes: bytes.saturating_add(spare), files: 0 }
    }

    /// Sets the number of inodes that must be free.
    #[must_use]
    pub(crate) fn with_files(self, files: u64) -> Self {
        Self { files, ..self }
    }

    /// Adds the bytes and inodes of `other`, and keeps this requirement's path.
    #[must_use]
    pub fn and(self, other: &Self) -> Self {
        let (bytes, files) = (self.bytes + other.bytes, self.files + other.files);
        Self { bytes, files, ..self }
    }

    /// Subtracts the bytes and inodes of `part`, stopping at zero.
    #[must_use]
    pub fn without(self, part: &Self) -> Self {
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
    pub fn files(&self) -> u64 {
        self.files
    }
}

/// Returns the first file system that does not meet its requirements.
pub fn lack(needs: Vec<Need>) -> Result<Option<Lack>, PackageError> {
    lack_beside(needs, &Need { path: PathBuf::new(), bytes: 0, files: 0 })
}

/// Like [`find_shortage`], but counts `reclaimable` as free space on its file system.
pub(crate) fn lack_beside(needs: Vec<Need>, going: &Need) -> Result<Option<Lack>, PackageError> {
    let device = |path: &Path| fs::metadata(existing(path)).map(|meta| meta.dev()).ok();
    let place = device(&going.path).filter(|_| going.bytes > 0);
    for Need { path, bytes, files } in per_file_system(needs) {
        let mut free = free(&path)?;
        if place.is_some() && device(&path) == place {
            free.bytes = free.bytes.saturating_add(going.bytes);
            free.files = free.files.saturating_add(going.files);
        }
        let lack = |of, need, free| Lack { mount: mount_point(&path), of, need, free };
        if free.bytes < bytes {
            return Ok(Some(lack(Scarce::Bytes, bytes, free.bytes)));
        }
        if free.files < files {
            return Ok(Some(lack(Scarce::Inodes, files, free.files)));
        }
    }
    Ok(None)
}

/// Returns the space that removing a directory would free. Files with other hard links do not
/// count.
#[must_use]
pub(crate) fn taken_by(folder: &Path) -> Need {
    let mut taken = Need { path: folder.to_owned(), bytes: 0, files: 0 };
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        let Ok(meta) = entry.metadata() else { continue };
        if meta.is_dir() {
            let inside = taken_by(&entry.path());
            taken.bytes += inside.bytes;
            taken.files += inside.files;
        } else if meta.nlink() == 1 {
            taken.bytes += meta.blocks() * 512;
            taken.files += 1;
        }
    }
    taken
}

fn free(path: &Path) -> Result<Need, PackageError> {
    let path = existing(path);
    let stat = statvfs(path).map_err(|error| PackageError::io("examine", path)(error.into()))?;
    // File systems that allocate inodes on demand report a total of zero.
    let files = if stat.f_files == 0 { u64::MAX } else { stat.f_favail };
    let bytes = stat.f_bavail.saturating_mul(stat.f_frsize);
    Ok(Need { path: path.to_owned(), bytes, files })
}

/// Adds up the requirements that fall on the same file system.
fn per_file_system(needs: Vec<Need>) -> Vec<Need> {
    let mut sums: Vec<(u64, Need)> = Vec::new();
    for need in needs {
        let device = fs::metadata(existing(&need.path)).map_or(0, |meta| meta.dev());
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
    fn needs_of_one_file_system_are_added_up() {
        let dir = tempfile::tempdir().unwrap();
        let need = |path: &str, bytes| Need { path: dir.path().join(path), bytes, files: 1 };
        let sums = per_file_system(vec![need("not/there/yet", 5), need("x", 7)]);
        assert_eq!(sums.iter().map(|n| (n.bytes, n.files)).collect::<Vec<_>>(), [(12, 2)]);
    }

    #[test]
    fn the_mount_point_is_where_the_device_changes() {
        assert_eq!(mount_point(Path::new("/proc/self/nothing")), Path::new("/proc"));
        assert_eq!(mount_point(Path::new("/")), Path::new("/"));
    }
}
