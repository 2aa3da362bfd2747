//! Measures the file systems that updates and services write to.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use crate::{
    layout::SystemPathLayout,
    mounts::{Mount, read_host_mounts},
    room::Room,
};

/// A question to a network file system may hang.
const LOCAL_TYPES: [&str; 9] =
    ["btrfs", "ext2", "ext3", "ext4", "f2fs", "tmpfs", "vfat", "xfs", "zfs"];
/// How the types of such file systems begin.
const SHARE_TYPES: [&str; 6] = ["9p", "ceph", "cifs", "fuse", "nfs", "smb"];
const SYSTEM_DIRS: [&str; 7] = ["/boot", "/etc", "/opt", "/srv", "/tmp", "/usr", "/var"];
const FEW_INODES: u64 = 100;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskState {
    pub is_full: bool,
    pub lacks_inodes: bool,
    pub is_read_only: bool,
    /// How many errors the file system has counted.
    pub errors: u64,
}

/// Returns the state of each file system, by mount point.
#[must_use]
pub fn measure_disks(layout: &SystemPathLayout) -> BTreeMap<String, DiskState> {
    let is_used = |Mount { mount_point, fs_type, .. }: &Mount| {
        mount_point == Path::new("/")
            || (LOCAL_TYPES.contains(&fs_type.as_str())
                && SYSTEM_DIRS.iter().any(|dir| mount_point.starts_with(dir)))
    };
    let measure = |mount: Mount| {
        Some((mount.mount_point.display().to_string(), measure_disk(layout, &mount)?))
    };
    read_host_mounts(&layout.path_under_root(""))
        .into_iter()
        .filter(is_used)
        .filter_map(measure)
        .collect()
}

/// Returns whether the file system of `path` does not answer within `limit`. This wakes a disk that sleeps.
pub async fn hangs(path: &Path, limit: Duration) -> bool {
    let (path, (sender, receiver)) = (path.to_owned(), tokio::sync::oneshot::channel());
    // The call cannot be cancelled, and the runtime would wait for a task of its own.
    std::thread::spawn(move || sender.send(rustix::fs::statvfs(&path).is_ok()));
    tokio::time::timeout(limit, receiver).await.is_err()
}

/// Returns the mount points of the file systems that a server or a daemon provides.
#[must_use]
pub fn list_shares(layout: &SystemPathLayout) -> Vec<PathBuf> {
    let is_share = |mount: &Mount| SHARE_TYPES.iter().any(|kind| mount.fs_type.starts_with(kind));
    read_host_mounts(&layout.path_under_root(""))
        .into_iter()
        .filter(is_share)
        .map(|mount| mount.mount_point)
        .collect()
}

fn measure_disk(layout: &SystemPathLayout, mount: &Mount) -> Option<DiskState> {
    let is_read_only =
        mount.options.split(',').any(|option| matches!(option, "ro" | "emergency_ro"));
    // XFS counts no errors, but shuts down after one, and then refuses this.
    if fs::metadata(&mount.mount_point)
        .is_err_and(|error| Errno::from_io_error(&error) == Some(Errno::IO))
    {
        return Some(DiskState { errors: u64::MAX, ..DiskState::default() });
    }
    let room = Room::measure(&mount.mount_point).ok()?;
    Some(DiskState {
        is_full: !is_read_only && room.is_full(),
        lacks_inodes: !is_read_only && room.inodes < FEW_INODES.min(room.reserve_inodes),
        is_read_only,
        errors: count_errors(layout, mount).unwrap_or_default(),
    })
}

/// Reads the counters of ext4 and btrfs in sysfs.
fn count_errors(layout: &SystemPathLayout, mount: &Mount) -> Option<u64> {
    let device = mount.sysfs_device_dir(layout)?;
    let (device, counters) = (device.file_name()?, layout.path_under_root("sys/fs"));
    let list =
        |dir: &Path| fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let btrfs = list(&counters.join("btrfs")).find(|dir| dir.join("devices").join(device).exists());
    let files = match btrfs {
        Some(dir) => list(&dir.join("devinfo")).map(|disk| disk.join("error_stats")).collect(),
        None => vec![counters.join("ext4").join(device).join("errors_count")],
    };
    let texts: String = files.iter().filter_map(|file| fs::read_to_string(file).ok()).collect();
    Some(texts.split_whitespace().filter_map(|word| word.parse::<u64>().ok()).sum())
}
