//! Identifies the root's btrfs subvolume from the mount table, and checks that the next boot
//! selects it by name. The LVM and ZFS backends also use the mount table helpers here.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

use lockkeeper_core::packages::plan::PlanId;
use lockkeeper_host::{
    layout::Layout,
    mounts::{self, Mount},
};
use serde::{Deserialize, Serialize};

use super::error::{SnapshotError, Unfit};

/// The directory, in the top level of the btrfs file system, that holds snapshots and rolled-back
/// roots.
pub(super) const FOLDER: &str = ".lockkeeper";
/// The mount table of this process (`proc_pid_mountinfo(5)`).
const MOUNTS: &str = "/proc/self/mountinfo";

/// The btrfs subvolume that is mounted as the root.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subvolume {
    /// The subvolume's path from the top level of its file system, without a leading slash (`@`).
    pub name: String,
    /// The subvolume id, which survives a rename.
    pub id: u64,
    /// The device that the subvolume is mounted from.
    pub source: PathBuf,
}

/// Returns the btrfs subvolume that is currently mounted as the root.
pub(super) fn mounted(layout: &Layout) -> Result<Subvolume, SnapshotError> {
    let table = fs::read_to_string(MOUNTS).map_err(SnapshotError::io("read", MOUNTS))?;
    Ok(find(&table, layout.root())?)
}

/// Implements [`super::rollback_awaiting_reboot`] for btrfs.
pub(super) fn left_behind(layout: &Layout) -> Result<Option<String>, SnapshotError> {
    match mounted(layout) {
        Ok(root) => Ok(root.left_by()),
        Err(SnapshotError::Unfit(_)) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Returns the type of the root file system, such as `ext4`.
pub(super) fn kind(layout: &Layout) -> Result<String, SnapshotError> {
    let table = fs::read_to_string(MOUNTS).map_err(SnapshotError::io("read", MOUNTS))?;
    Ok(mount(&table, layout.root())?.kind)
}

/// Returns the root's mount source: a device, or a ZFS dataset name.
pub(super) fn source(layout: &Layout) -> Result<PathBuf, SnapshotError> {
    let table = fs::read_to_string(MOUNTS).map_err(SnapshotError::io("read", MOUNTS))?;
    Ok(mount(&table, layout.root())?.source)
}

/// Returns all mount points that this process sees.
pub(super) fn places() -> Result<BTreeSet<PathBuf>, SnapshotError> {
    let table = fs::read_to_string(MOUNTS).map_err(SnapshotError::io("read", MOUNTS))?;
    Ok(mounts::all(&table).map(|mount| mount.place).collect())
}

impl Subvolume {
    /// If a rollback has moved this subvolume aside, returns the short id of the plan that was
    /// rolled back.
    pub(super) fn left_by(&self) -> Option<String> {
        let rest = Path::new(&self.name).strip_prefix(FOLDER).ok()?;
        let plan = rest.iter().next().unwrap_or_default().to_string_lossy().into_owned();
        Some(PlanId::parse(&plan).map_or(plan, |id| id.short().to_owned()))
    }
}

fn mount(table: &str, place: &Path) -> Result<Mount, Unfit> {
    mounts::all(table).rfind(|mount| mount.place == place).ok_or(Unfit::NotMounted)
}

/// Finds the btrfs subvolume that is mounted at `mount_point` in a mount table.
fn find(table: &str, place: &Path) -> Result<Subvolume, Unfit> {
    let mount = mount(table, place)?;
    if mount.kind != "btrfs" {
        return Err(Unfit::NotBtrfs(mount.kind));
    }
    let name = mount.root.strip_prefix("/").ok().and_then(Path::to_str).ok_or(Unfit::NotMounted)?;
    if name.is_empty() {
        return Err(Unfit::TopLevel);
    }
    let id = mount.options.split(',').find_map(|option| option.strip_prefix("subvolid="));
    let id = id.and_then(|id| id.parse().ok()).ok_or(Unfit::NotMounted)?;
    Ok(Subvolume { name: name.to_owned(), id, source: mount.source })
}

/// Checks that the next boot takes both the kernel and the root from the subvolume that is then
/// called `name`. The kernel command line shows where the boot loader found the kernel, and how the
/// root is selected.
pub(super) fn starts_by_name(cmdline: &str, name: &str) -> Result<(), Unfit> {
    let values = |key: &'static str| {
        cmdline.split_whitespace().filter_map(move |word| word.strip_prefix(key))
    };
    let flags: Vec<&str> = values("rootflags=").flat_map(|flags| flags.split(',')).collect();
    let named = flags.iter().filter_map(|flag| flag.strip_prefix("subvol="));
    let by_name = named.map(|path| path.trim_matches('/')).next_back() == Some(name);
    if !by_name || flags.iter().any(|flag| flag.starts_with("subvolid=")) {
        return Err(Unfit::NotByName(name.to_owned()));
    }
    let boot = PathBuf::from(format!("/{name}/boot"));
    // GRUB may put the device in front: (hd0,gpt2)/@/boot/vmlinuz
    let path = |image: &str| PathBuf::from(&image[image.find('/').unwrap_or(image.len())..]);
    if values("BOOT_IMAGE=").any(|image| path(image).starts_with(&boot)) {
        return Ok(());
    }
    Err(Unfit::KernelOutside(name.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &str = "\
22 1 0:20 /lower / rw - ext4 /dev/sda1 rw
30 22 0:39 /@ / rw,relatime shared:1 - btrfs /dev/sda2 rw,space_cache=v2,subvolid=256,subvol=/@
31 30 0:40 / /data rw shared:2 - btrfs /dev/sdb rw,subvolid=5,subvol=/
32 30 0:41 /a\\040b /x\\134y rw - btrfs /dev/sdb rw,subvolid=300,subvol=/a\\040b
33 30 0:5 / /dev rw - devtmpfs udev rw
";

    #[test]
    fn the_root_is_the_mount_that_is_seen_there() {
        let root = Subvolume { name: "@".into(), id: 256, source: "/dev/sda2".into() };
        assert_eq!(find(TABLE, Path::new("/")), Ok(root));
        let root = Subvolume { name: "a b".into(), id: 300, source: "/dev/sdb".into() };
        assert_eq!(find(TABLE, Path::new("/x\\y")), Ok(root));
        assert_eq!(find(TABLE, Path::new("/data")), Err(Unfit::TopLevel));
        assert_eq!(find(TABLE, Path::new("/dev")), Err(Unfit::NotBtrfs("devtmpfs".into())));
        assert_eq!(find(TABLE, Path::new("/nowhere")), Err(Unfit::NotMounted));
    }

    #[test]
    fn a_root_that_was_gone_back_from_is_known_by_where_it_lies() {
        let id = "ab".repeat(32);
        let left = TABLE.replace("/@ /", &format!("/.lockkeeper/{id}/aside /"));
        let left = find(&left, Path::new("/")).unwrap().left_by();
        assert_eq!(left.as_deref(), Some("abababababab"));
        assert_eq!(find(TABLE, Path::new("/")).unwrap().left_by(), None);
    }

    #[test]
    fn only_a_boot_that_goes_by_the_name_all_the_way_can_be_gone_back_to() {
        let by_name = || Unfit::NotByName("@".to_owned());
        let outside = || Unfit::KernelOutside("@".to_owned());
        for (cmdline, expected) in [
            ("BOOT_IMAGE=/@/boot/vmlinuz-6.1 root=UUID=1 ro rootflags=subvol=@ quiet", Ok(())),
            ("BOOT_IMAGE=(hd0,gpt2)/@/boot/vmlinuz root=x rootflags=noatime,subvol=/@", Ok(())),
            ("BOOT_IMAGE=/@/boot/vmlinuz root=UUID=1 ro", Err(by_name())),
            ("BOOT_IMAGE=/@/boot/vmlinuz rootflags=subvol=@rootfs", Err(by_name())),
            ("BOOT_IMAGE=/@/boot/vmlinuz rootflags=subvol=@,subvolid=256", Err(by_name())),
            ("BOOT_IMAGE=/@/boot/vmlinuz rootflags=subvol=@ rootflags=subvol=b", Err(by_name())),
            ("BOOT_IMAGE=/vmlinuz-6.1 rootflags=subvol=@", Err(outside())),
            ("BOOT_IMAGE=/@/bootstrap/vmlinuz rootflags=subvol=@", Err(outside())),
            ("BOOT_IMAGE=none rootflags=subvol=@", Err(outside())),
            ("rootflags=subvol=@", Err(outside())),
        ] {
            assert_eq!(starts_by_name(cmdline, "@"), expected, "{cmdline}");
        }
    }
}
