//! Test fixture: a btrfs or ext4 file system on a loop device, which holds the root of a test
//! system.
//!
//! The mount directory's name contains the PID of the test process. `Disk` unmounts on drop, and
//! the next run cleans up the mounts that a killed process left behind.

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::Command,
};

use tempfile::TempDir;

use super::archive::run;

const MOUNT_DIR_PREFIX: &str = "lockkeeper-disk-";

/// The constructors return the mount directory first: variables are dropped in reverse order, so
/// the disk is unmounted before the directory is deleted.
pub struct Disk {
    root: PathBuf,
    image: TempDir,
}

impl Disk {
    /// Creates a btrfs disk, and a directory in which subvolume `@` is mounted at `root`. `state`
    /// is a separate subvolume, as is the agent's state directory inside the root.
    pub fn new(megabytes: u64) -> (TempDir, Self) {
        let (dir, disk) = Self::create_image(megabytes, "mkfs.btrfs", &["-q", "-m", "single"]);
        let top = disk.top_level();
        disk.mount_image(&top);
        for name in ["@", "@state", "@agent"] {
            run(Command::new("btrfs").args(["subvolume", "create"]).arg(top.join(name)));
        }
        create_base_dirs(&top.join("@"));
        disk.mount_subvolume("@state", &dir.path().join("state"));
        disk.simulate_boot();
        (dir, disk)
    }

    /// Creates an ext4 disk, and a directory in which it is mounted at `root`. Nothing else is
    /// mounted.
    pub fn new_ext4(megabytes: u64) -> (TempDir, Self) {
        let (dir, disk) = Self::create_image(megabytes, "mkfs.ext4", &["-q", "-F"]);
        disk.mount_image(&disk.root);
        create_base_dirs(&disk.root);
        (dir, disk)
    }

    /// Creates and formats a disk image without mounting it.
    fn create_image(megabytes: u64, program: &str, arguments: &[&str]) -> (TempDir, Self) {
        remove_orphaned_disks();
        let image = tempfile::tempdir().unwrap();
        let file = fs::File::create(image.path().join("disk")).unwrap();
        file.set_len(megabytes << 20).unwrap();
        run(Command::new(program).args(arguments).arg(image.path().join("disk")));
        let prefix = format!("{MOUNT_DIR_PREFIX}{}-", std::process::id());
        let dir = tempfile::Builder::new().prefix(&prefix).tempdir().unwrap();
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755)).unwrap();
        let disk = Self { root: dir.path().join("root"), image };
        for name in ["root", "state", "top"] {
            fs::create_dir(dir.path().join(name)).unwrap();
        }
        (dir, disk)
    }

    fn mount_image(&self, mount_point: &Path) {
        let image = self.image.path().join("disk");
        run(Command::new("mount").args(["-o", "loop"]).arg(image).arg(mount_point));
    }

    /// Returns the mount point of the btrfs top-level subvolume, which is outside the test system's
    /// root.
    pub fn top_level(&self) -> PathBuf {
        self.root.with_file_name("top")
    }

    pub fn mount_subvolume(&self, name: &str, mount_point: &Path) {
        let device =
            run(Command::new("findmnt").args(["-n", "-o", "SOURCE"]).arg(self.top_level()));
        let device = device.trim().split('[').next().unwrap().to_owned();
        let option = format!("subvol={name}");
        run(Command::new("mount").args(["-o", &option, &device]).arg(mount_point));
    }

    /// Simulates a boot: mounts the subvolume that is now named `@` as the root.
    pub fn simulate_boot(&self) {
        if is_mounted(&self.root) {
            run(Command::new("umount").arg("-R").arg(&self.root));
        }
        self.mount_subvolume("@", &self.root);
        self.mount_subvolume("@agent", &self.root.join("var/lib/lockkeeper"));
        run(Command::new("mount").args(["-t", "tmpfs", "none"]).arg(self.root.join("run")));
        let cmdline = "BOOT_IMAGE=/@/boot/vmlinuz root=UUID=1 ro rootflags=subvol=@ quiet\n";
        fs::write(self.root.join("proc/cmdline"), cmdline).unwrap();
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        unmount_below(self.root.parent().unwrap());
    }
}

/// Creates the directories that a new root needs before anything is installed or mounted in it.
fn create_base_dirs(root: &Path) {
    for name in ["opt", "proc", "run", "var/lib/lockkeeper", "var/lib/apt"] {
        fs::create_dir_all(root.join(name)).unwrap();
    }
}

fn mount_points() -> Vec<PathBuf> {
    let table = fs::read_to_string("/proc/self/mountinfo").unwrap();
    table.lines().map(|line| line.split(' ').nth(4).unwrap().into()).collect()
}

pub fn is_mounted(mount_point: &Path) -> bool {
    mount_points().iter().any(|mount| mount == mount_point)
}

fn unmount_below(dir: &Path) {
    for mount in mount_points().into_iter().rev().filter(|mount| mount.starts_with(dir)) {
        let _ = Command::new("umount").arg("-l").arg(mount).status();
    }
}

/// Unmounts and deletes the disk directories of test processes that no longer exist.
fn remove_orphaned_disks() {
    for entry in fs::read_dir(std::env::temp_dir()).unwrap().flatten() {
        let name = entry.file_name().into_string().unwrap_or_default();
        let owner = name.strip_prefix(MOUNT_DIR_PREFIX).and_then(|rest| rest.split('-').next());
        if owner.is_some_and(|owner| !Path::new("/proc").join(owner).exists()) {
            unmount_below(&entry.path());
            if !mount_points().iter().any(|mount| mount.starts_with(entry.path())) {
                let _ = fs::remove_dir_all(entry.path());
            }
        }
    }
}
