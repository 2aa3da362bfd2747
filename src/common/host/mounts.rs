//! Parses this process's mount table (`proc_pid_mountinfo(5)`), and finds the mount that contains a
//! path.

use std::{
    ffi::OsString,
    fs, io,
    os::unix::{ffi::OsStringExt, fs::MetadataExt},
    path::{Path, PathBuf},
};

use super::layout::SystemPathLayout;

/// Returns the mount point of the file system that contains `path`.
#[must_use]
pub fn mount_point(path: &Path) -> PathBuf {
    let device = |path: &Path| fs::metadata(path).map(|meta| meta.dev()).ok();
    let path = nearest_existing_ancestor(path);
    let own = device(path);
    let inside = path.ancestors().take_while(|above| device(above) == own);
    inside.last().unwrap_or(path).to_owned()
}

/// Returns `path` if it exists, and otherwise its nearest existing ancestor.
#[must_use]
pub fn nearest_existing_ancestor(path: &Path) -> &Path {
    path.ancestors().find(|path| path.exists()).unwrap_or(path)
}

/// One entry of the mount table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mount {
    /// The device number, such as `8:1`. File systems that can span several devices (btrfs) have an
    /// anonymous number.
    device: String,
    /// The directory within the file system that is mounted.
    pub root: PathBuf,
    pub mount_point: PathBuf,
    /// The file system type, such as `ext4`.
    pub fs_type: String,
    /// The mount source: a device such as `/dev/sda1`, or a name specific to the file system.
    pub source: PathBuf,
    /// The file system's own options, such as `rw,subvolid=256`.
    pub options: String,
}

/// Returns the mount that contains `path`. If mounts are stacked, returns the topmost one.
pub fn mount_containing(layout: &SystemPathLayout, path: &Path) -> io::Result<Mount> {
    let table = fs::read_to_string(layout.path_under_root("proc/self/mountinfo"))?;
    find_mount_containing_path(&Vec::from_iter(parse_mount_table(&table)), path)
        .cloned()
        .ok_or_else(|| io::Error::other(format!("nothing is mounted at {}", path.display())))
}

/// Returns the mounts of the first process, because a sandbox has others. An unreadable table counts as empty.
#[must_use]
pub fn read_host_mounts(root: &Path) -> Vec<Mount> {
    let table = fs::read_to_string(root.join("proc/1/mountinfo")).unwrap_or_default();
    parse_mount_table(&table).collect()
}

/// Parses the text of a mount table. Of several mounts at one mount point, the last is the visible
/// one.
pub fn parse_mount_table(table: &str) -> impl DoubleEndedIterator<Item = Mount> {
    table.lines().filter_map(Mount::parse_mountinfo_line)
}

/// Returns the visible one of `mounts` that contains `path`.
#[must_use]
pub fn find_mount_containing_path<'a>(mounts: &'a [Mount], path: &Path) -> Option<&'a Mount> {
    // `max_by_key` returns the last of several mounts at one mount point, which is the visible one.
    mounts
        .iter()
        .filter(|mount| path.starts_with(&mount.mount_point))
        .max_by_key(|mount| mount.mount_point.components().count())
}

impl Mount {
    /// Parses a line such as `36 35 0:39 /@ / rw,relatime shared:1 - btrfs /dev/sda2
    /// rw,subvolid=256,subvol=/@`.
    fn parse_mountinfo_line(line: &str) -> Option<Self> {
        let (front, back) = line.split_once(" - ")?;
        let (mut front, mut back) = (front.split(' ').skip(2), back.split(' '));
        Some(Self {
            device: front.next()?.to_owned(),
            root: unescape_mount_table_path(front.next()?),
            mount_point: unescape_mount_table_path(front.next()?),
            fs_type: back.next()?.to_owned(),
            source: unescape_mount_table_path(back.next()?),
            options: back.next()?.to_owned(),
        })
    }

    /// Converts a path under this mount into a path relative to the root of its file system.
    #[must_use]
    pub fn path_in_file_system(&self, path: &Path) -> Option<PathBuf> {
        Some(self.root.join(path.strip_prefix(&self.mount_point).ok()?))
    }

    /// Returns the path under this mount that leads to the directory which `other` has mounted.
    #[must_use]
    pub fn path_to_root_of(&self, other: &Self) -> Option<PathBuf> {
        let rest =
            other.root.strip_prefix(&self.root).ok().filter(|_| self.device == other.device)?;
        Some(self.mount_point.join(rest))
    }

    /// Returns a udev property of the mounted device, such as `ID_FS_UUID`.
    #[must_use]
    pub fn udev_property(&self, layout: &SystemPathLayout, name: &str) -> Option<String> {
        let data = layout
            .path_under_root("run/udev/data")
            .join(format!("b{}", self.block_device_number(layout)?));
        let text = fs::read_to_string(data).ok()?;
        let prefix = format!("E:{name}=");
        text.lines().find_map(|line| line.strip_prefix(&prefix)).map(str::to_owned)
    }

    /// Returns the directory of the mounted block device in `/sys/devices`.
    #[must_use]
    pub fn sysfs_device_dir(&self, layout: &SystemPathLayout) -> Option<PathBuf> {
        let number = self.block_device_number(layout)?;
        layout.path_under_root("sys/dev/block").join(number).canonicalize().ok()
    }

    /// Returns the `major:minor` number of the block device behind this mount.
    fn block_device_number(&self, layout: &SystemPathLayout) -> Option<String> {
        if !self.device.starts_with("0:") {
            return Some(self.device.clone());
        }
        let (devices, name) = (layout.path_under_root("sys/class/block"), self.source.file_name()?);
        let read = |path: PathBuf| Some(fs::read_to_string(path).ok()?.trim().to_owned());
        read(devices.join(name).join("dev")).or_else(|| {
            let all = fs::read_dir(&devices).ok()?.filter_map(Result::ok);
            let mapped = |path: &PathBuf| read(path.join("dm/name")).is_some_and(|n| *n == *name);
            read(all.map(|entry| entry.path()).find(mapped)?.join("dev"))
        })
    }
}

/// Decodes a path from the mount table, where spaces and similar characters are octal escapes such
/// as `\040`.
#[must_use]
pub fn unescape_mount_table_path(text: &str) -> PathBuf {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some((first, after)) = rest.split_first() {
        let code = (*first == b'\\').then(|| after.get(..3)).flatten();
        let code = code.and_then(|code| std::str::from_utf8(code).ok());
        if let Some(byte) = code.and_then(|code| u8::from_str_radix(code, 8).ok()) {
            bytes.push(byte);
            rest = &after[3..];
        } else {
            bytes.push(*first);
            rest = after;
        }
    }
    OsString::from_vec(bytes).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAMPLE_MOUNTINFO: &str = "\
30 22 0:39 /@ / rw,relatime shared:1 - btrfs /dev/mapper/vg-root rw,subvolid=256,subvol=/@
31 30 8:2 / /boot rw - ext4 /dev/sda2 rw
32 31 8:9 /a\\040b /boot/efi rw - vfat /dev/sdb9 rw
33 31 8:1 / /boot/efi rw - vfat /dev/sda1 rw
";

    #[test]
    fn path_resolves_to_the_topmost_mount() {
        let mount_of = |path: &str| {
            find_mount_containing_path(
                &Vec::from_iter(parse_mount_table(SAMPLE_MOUNTINFO)),
                Path::new(path),
            )
            .cloned()
            .unwrap()
        };
        assert_eq!(mount_of("/boot/vmlinuz").device, "8:2");
        assert_eq!((&*mount_of("/").fs_type, &*mount_of("/boot").fs_type), ("btrfs", "ext4"));
        assert_eq!(mount_of("/boot/efi/x").device, "8:1");
        assert_eq!(mount_of("/bootstrap").device, "0:39");
        let inside = mount_of("/bootstrap").path_in_file_system(Path::new("/usr/x")).unwrap();
        assert_eq!(inside, Path::new("/@/usr/x"));
        assert_eq!(find_mount_containing_path(&[], Path::new("/")), None);
    }

    #[test]
    fn udev_properties_are_found_by_device_number() {
        let dir = tempfile::tempdir().unwrap();
        let layout =
            SystemPathLayout::for_root_dir(dir.path(), dir.path(), &dir.path().join("apt.conf"));
        let write = |path: &str, text: &str| {
            let path = dir.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        write("proc/self/mountinfo", SAMPLE_MOUNTINFO);
        write("run/udev/data/b8:2", "S:x\nE:ID_FS_UUID=boot\n");
        write("run/udev/data/b253:0", "E:ID_FS_UUID=root\n");
        write("run/udev/data/b8:3", "E:ID_FS_UUID=other\n");
        write("sys/class/block/dm-0/dm/name", "vg-root\n");
        write("sys/class/block/dm-0/dev", "253:0\n");
        let uuid = |path: &str| {
            mount_containing(&layout, Path::new(path)).unwrap().udev_property(&layout, "ID_FS_UUID")
        };
        assert_eq!(uuid("/boot/x").as_deref(), Some("boot"));
        assert_eq!(uuid("/x").as_deref(), Some("root"));
        assert_eq!(uuid("/boot/efi/x"), None);
        write("proc/self/mountinfo", &SAMPLE_MOUNTINFO.replace("/dev/mapper/vg-root", "/dev/sda3"));
        write("sys/class/block/sda3/dev", "8:3\n");
        assert_eq!(uuid("/x").as_deref(), Some("other"));
    }
}
