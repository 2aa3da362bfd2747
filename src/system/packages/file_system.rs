//! Checks whether an update fits on the file systems that it writes to, without taking their
//! [reserve](Room).

use std::{
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use lockkeeper_host::{
    mounts::{mount_point, nearest_existing_ancestor},
    room::Room,
};

use super::{
    PackageError,
    shortage::{DiskResource, SpaceShortage},
};

/// Upper limit of the safety margin, which is otherwise a tenth of the required bytes.
const MAX_SPACE_MARGIN_BYTES: u64 = 64 << 20;

/// The space that is needed on the file system that contains `path`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SpaceRequirement {
    pub path: PathBuf,
    /// The bytes that stay in use. They must leave the reserve.
    pub bytes: u64,
    /// The further bytes that are in use for a moment. They may take a part of the reserve. The peaks of
    /// several requirements come one after another.
    pub peak_bytes: u64,
    pub inodes: u64,
}

impl SpaceRequirement {
    /// Creates a requirement for `bytes` at `path`, plus a safety margin.
    #[must_use]
    pub fn new(path: PathBuf, bytes: u64) -> Self {
        Self { path, bytes: with_margin(bytes), ..Self::default() }
    }

    #[must_use]
    pub fn with_peak(self, bytes: u64) -> Self {
        Self { peak_bytes: with_margin(bytes), ..self }
    }

    #[must_use]
    pub fn with_inodes(self, inodes: u64) -> Self {
        Self { inodes, ..self }
    }

    /// Adds `other`, and keeps this requirement's path.
    #[must_use]
    pub fn plus(self, other: &Self) -> Self {
        Self {
            bytes: self.bytes.saturating_add(other.bytes),
            peak_bytes: self.peak_bytes.max(other.peak_bytes),
            inodes: self.inodes.saturating_add(other.inodes),
            ..self
        }
    }

    /// Returns how many bytes must be free, with what has to stay free.
    fn bytes_to_be_free(&self, room: &Room) -> u64 {
        let leaving = |bytes: u64, rest| if bytes == 0 { 0 } else { bytes.saturating_add(rest) };
        let at_peak = self.bytes.saturating_add(self.peak_bytes);
        leaving(self.bytes, room.reserve_bytes).max(leaving(at_peak, room.floor_bytes))
    }
}

#[must_use]
pub fn with_margin(bytes: u64) -> u64 {
    bytes.saturating_add((bytes / 10).min(MAX_SPACE_MARGIN_BYTES))
}

/// The space that some files take.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UsedSpace {
    pub bytes: u64,
    pub inodes: u64,
}

impl UsedSpace {
    /// Measures what removing a file or directory would free. Files with other hard links do not count.
    #[must_use]
    pub fn of(path: &Path) -> Self {
        match fs::symlink_metadata(path) {
            Ok(meta) if meta.is_dir() => {
                let entries = fs::read_dir(path).into_iter().flatten().flatten();
                entries.map(|entry| Self::of(&entry.path())).sum()
            }
            Ok(meta) if meta.nlink() == 1 => Self { bytes: meta.blocks() * 512, inodes: 1 },
            _ => Self::default(),
        }
    }
}

impl std::iter::Sum for UsedSpace {
    fn sum<I: Iterator<Item = Self>>(parts: I) -> Self {
        parts.fold(Self::default(), |sum, part| Self {
            bytes: sum.bytes + part.bytes,
            inodes: sum.inodes + part.inodes,
        })
    }
}

/// Returns the first file system that does not meet its requirements.
pub fn find_shortage(needs: Vec<SpaceRequirement>) -> Result<Option<SpaceShortage>, PackageError> {
    find_shortage_after_freeing(needs, Path::new("/"), UsedSpace::default())
}

/// Like [`find_shortage`], but counts `reclaimable` as free on the file system of `place`.
pub fn find_shortage_after_freeing(
    needs: Vec<SpaceRequirement>,
    place: &Path,
    reclaimable: UsedSpace,
) -> Result<Option<SpaceShortage>, PackageError> {
    for need in sum_per_file_system(needs) {
        let room = measure_room(&need.path)?;
        let freed = if device_of(&need.path) == device_of(place) {
            reclaimable
        } else {
            UsedSpace::default()
        };
        let inodes = if need.inodes == 0 { 0 } else { need.inodes + room.reserve_inodes };
        let amounts = [
            (
                DiskResource::Bytes,
                need.bytes_to_be_free(&room),
                room.bytes.saturating_add(freed.bytes),
            ),
            (DiskResource::Inodes, inodes, room.inodes.saturating_add(freed.inodes)),
        ];
        if let Some((resource, wanted, free)) =
            amounts.into_iter().find(|(_, wanted, free)| free < wanted)
        {
            let mount = mount_point(&need.path);
            return Ok(Some(SpaceShortage { mount, resource, need: wanted, free }));
        }
    }
    Ok(None)
}

/// Returns how many bytes can be stored at `path` besides the `needs`.
pub fn spare_bytes(mut needs: Vec<SpaceRequirement>, path: &Path) -> Result<u64, PackageError> {
    needs.insert(0, SpaceRequirement::new(path.to_owned(), 1));
    let room = measure_room(path)?;
    let needed = sum_per_file_system(needs).first().map_or(0, |need| need.bytes_to_be_free(&room));
    Ok(room.bytes.saturating_sub(needed))
}

pub fn measure_room(path: &Path) -> Result<Room, PackageError> {
    Room::measure(path).map_err(PackageError::io("examine", path))
}

fn device_of(path: &Path) -> Option<u64> {
    fs::metadata(nearest_existing_ancestor(path)).map(|meta| meta.dev()).ok()
}

/// Adds up the requirements that fall on the same file system.
fn sum_per_file_system(needs: Vec<SpaceRequirement>) -> Vec<SpaceRequirement> {
    let mut sums: Vec<(Option<u64>, SpaceRequirement)> = Vec::new();
    for need in needs {
        let device = device_of(&need.path);
        match sums.iter_mut().find(|(other, _)| *other == device) {
            Some((_, sum)) => *sum = sum.clone().plus(&need),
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
        let need = |path: &str, bytes| {
            SpaceRequirement::new(dir.path().join(path), bytes).with_peak(bytes).with_inodes(1)
        };
        let sums = sum_per_file_system(vec![need("not/there/yet", 5), need("x", 7)]);
        let sums: Vec<_> = sums.iter().map(|n| (n.bytes, n.peak_bytes, n.inodes)).collect();
        assert_eq!(sums, [(12, 7, 2)]);
    }

    #[test]
    fn what_stays_leaves_the_reserve_and_a_peak_leaves_the_floor() {
        let room =
            Room { bytes: 0, inodes: 0, reserve_bytes: 100, reserve_inodes: 0, floor_bytes: 30 };
        for (bytes, peak_bytes, expected) in
            [(0, 0, 0), (5, 0, 105), (5, 50, 105), (5, 90, 125), (0, 5, 35)]
        {
            let need = SpaceRequirement { bytes, peak_bytes, ..SpaceRequirement::default() };
            assert_eq!(need.bytes_to_be_free(&room), expected, "{need:?}");
        }
    }

    #[test]
    fn the_mount_point_is_where_the_device_changes() {
        assert_eq!(mount_point(Path::new("/proc/self/nothing")), Path::new("/proc"));
        assert_eq!(mount_point(Path::new("/")), Path::new("/"));
    }
}
