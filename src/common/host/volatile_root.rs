//! Detects machines that lose installed packages at reboot, such as live systems and machines whose
//! root is an overlay in memory.

use std::path::{Path, PathBuf};

use super::{
    layout::SystemPathLayout,
    mounts::{self, Mount},
};

/// The directories that a package manager writes to.
const PACKAGE_INSTALL_DIRS: [&str; 2] = ["/usr", "/var/lib"];
/// The file system types whose content is lost at reboot.
const IN_MEMORY_FS_TYPES: [&str; 3] = ["tmpfs", "ramfs", "rootfs"];
/// Path prefixes of the in-memory upper directories that systemd and systemd-nspawn use for
/// `--volatile=overlay`. These mounts are hidden afterwards, so they must be recognised by name.
const VOLATILE_UPPER_DIR_PREFIXES: [&str; 2] =
    ["/run/systemd/overlay-sysroot", "/tmp/nspawn-volatile-"];

/// A directory that packages write to is kept in memory, so updates would be lost at reboot.
#[derive(Debug, thiserror::Error)]
#[error(
    "{path} is kept in memory, so installed updates would be lost at the next boot: lockkeeper installs \
        nothing here and does not reboot on its own; update the image that this machine boots from"
)]
pub struct VolatileRootError {
    path: &'static str,
}

/// Returns the first package directory that is kept in memory. A directory whose mount cannot be
/// determined counts as persistent.
#[must_use]
pub fn find_in_memory_package_dir(layout: &SystemPathLayout) -> Option<VolatileRootError> {
    let mount_of = |path: &Path| mounts::mount_containing(layout, path).ok();
    let is_volatile = |path: &&str| {
        mount_of(Path::new(path)).is_some_and(|mount| is_volatile_mount(&mount, &mount_of))
    };
    PACKAGE_INSTALL_DIRS.into_iter().find(is_volatile).map(|path| VolatileRootError { path })
}

fn is_volatile_mount(mount: &Mount, mount_of: &dyn Fn(&Path) -> Option<Mount>) -> bool {
    let is_in_memory = |mount: &Mount| IN_MEMORY_FS_TYPES.contains(&mount.fs_type.as_str());
    if mount.fs_type != "overlay" {
        return is_in_memory(mount);
    }
    let upper = mount.options.split(',').find_map(|option| option.strip_prefix("upperdir="));
    let Some(upper) = upper.map(mounts::unescape_mount_table_path) else { return false };
    let has_volatile_prefix = |upper: &PathBuf| {
        VOLATILE_UPPER_DIR_PREFIXES.iter().any(|prefix| upper.to_string_lossy().starts_with(prefix))
    };
    has_volatile_prefix(&upper) || mount_of(&upper).is_some_and(|mount| is_in_memory(&mount))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn root_in_memory_is_volatile_and_root_on_disk_is_not() {
        let dir = tempfile::tempdir().unwrap();
        let layout =
            SystemPathLayout::for_root_dir(dir.path(), dir.path(), &dir.path().join("apt.conf"));
        assert!(
            find_in_memory_package_dir(&layout).is_none(),
            "without a mount table, the root counts as persistent"
        );
        let overlay = |upper: &str| {
            format!(
                "30 1 0:39 / / rw - overlay overlay rw,lowerdir=/l,upperdir={upper}/upper,workdir=/w"
            )
        };
        let run = "31 30 0:23 / /run rw - tmpfs tmpfs rw";
        let disk = "32 31 8:3 / /run/live/persistence/sda3 rw - ext4 /dev/sda3 rw";
        let var = "33 30 0:44 / /var rw - tmpfs tmpfs rw";
        let root = "30 1 8:2 / / rw - ext4 /dev/sda2 rw";
        let table = [
            (vec![root.to_owned(), run.to_owned()], None),
            (vec![root.to_owned(), var.to_owned()], Some("/var/lib")),
            (vec!["30 1 0:2 / / rw - tmpfs tmpfs rw".to_owned()], Some("/usr")),
            (vec![overlay("/run/systemd/overlay-sysroot")], Some("/usr")),
            (vec![overlay("/tmp/nspawn-volatile-x7Aq2c")], Some("/usr")),
            // A live system without persistence, and one that stores its changes on a disk.
            (vec![overlay("/run/live/overlay"), run.to_owned()], Some("/usr")),
            (vec![overlay("/run/live/persistence/sda3"), run.to_owned(), disk.to_owned()], None),
            (vec![overlay("/var/lib/containers/7f")], None),
        ];
        fs::create_dir_all(dir.path().join("proc/self")).unwrap();
        for (mounts, expected) in table {
            fs::write(dir.path().join("proc/self/mountinfo"), mounts.join("\n") + "\n").unwrap();
            let found = find_in_memory_package_dir(&layout).map(|why| why.to_string());
            let found = found.as_deref().and_then(|text| text.split(' ').next());
            assert_eq!(found, expected, "{mounts:?}");
        }
    }
}
