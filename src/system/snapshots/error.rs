//! Errors from taking or restoring a snapshot of the root, including the requirements that a
//! machine can fail to meet.

use std::{io, path::PathBuf};

use lockkeeper_host::command::CommandError;
use lockkeeper_packages::PackageError;

/// Why a snapshot of the root cannot be taken or restored.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// The root file system's layout or state does not allow a rollback by snapshot.
    #[error("packages.snapshot cannot be used on this machine: {0}")]
    Obstacle(#[from] SnapshotObstacle),
    /// A btrfs, LVM or ZFS command could not be started, or failed.
    #[error(transparent)]
    Command(#[from] CommandError),
    /// A file system operation failed.
    #[error("cannot {operation} {path}")]
    Io {
        /// The operation that failed, such as `mount` or `read`.
        operation: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    /// The output of `lvs` is not the expected JSON report.
    #[error("cannot parse the report from lvs")]
    LvsOutput(#[source] serde_json::Error),
    /// A line of output from `zpool get` or `zfs list` cannot be parsed.
    #[error("cannot parse \"{0}\" from ZFS as a dataset")]
    ZfsOutput(String),
    /// A plan's state files cannot be read.
    #[error("{0}")]
    PlanUnreadable(String),
    /// The output of `btrfs` is not a subvolume id.
    #[error("cannot parse \"{0}\" from btrfs as a subvolume id")]
    BtrfsOutput(String),
}

/// Why a rollback by snapshot would not work correctly on this root file system.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotObstacle {
    /// `packages.snapshot` is `"off"`.
    #[error("it is \"off\"")]
    Disabled,
    /// btrfs snapshots are configured, but the root is on another file system type.
    #[error("the root file system is {0}, not btrfs")]
    NotBtrfs(String),
    /// The root has no usable entry in the mount table.
    #[error("the mount table does not say where the root file system comes from")]
    NotMounted,
    /// The root's file system type does not map one file system to one logical volume, as LVM
    /// snapshots require.
    #[error("the root file system is {0}; it has to be ext4 or xfs")]
    NotExtOrXfs(String),
    #[error("the root is not a thin logical volume")]
    NotThin,
    /// The thin pool is nearly full, and a full pool would stall the root file system.
    #[error(
        "the thin pool {pool} is too full for a snapshot: {percent} % of its {area} space is used; extend it"
    )]
    PoolFull {
        pool: String,
        /// The part of the pool that is too full: `data` or `metadata`.
        area: &'static str,
        /// The percentage in use, as LVM prints it.
        percent: String,
    },
    /// `/boot` is on the root file system, but LVM and ZFS snapshots need it to be separate.
    #[error("/boot is on the root file system; it has to be a separate file system")]
    BootInside,
    /// `/boot` may hold a kernel or initial ramdisk that does not match the snapshot.
    #[error("/boot has changed since the snapshot, and would not roll back with the root")]
    BootChanged,
    /// ZFS snapshots are configured, but the root is on another file system type.
    #[error("the root file system is {0}, not zfs")]
    NotZfs(String),
    /// The kernel command line names a fixed root dataset or another pool, so `bootfs` has no
    /// effect.
    #[error(
        "the root is not found by the pool's bootfs; the kernel's command line needs root=zfs:AUTO, \
         and no rpool= of another pool"
    )]
    NotByBootfs,
    /// The initial ramdisk might use the `bootfs` of this other pool.
    #[error(
        "the pool {0} also has a bootfs; add rpool= with the name of the root's pool to the kernel's command line"
    )]
    AnotherPool(String),
    /// The next boot would start a different dataset than the running root.
    #[error("the pool's bootfs is not the running root, {0}")]
    NotBootfs(String),
    /// After a rollback, the old root would be mounted over the restored root.
    #[error("{0} has to have mountpoint=/ and canmount=noauto")]
    WrongMountProperties(String),
    /// A child dataset of the root would not be rolled back, and would prevent destroying the old
    /// root.
    #[error("{0} is a child of the root dataset; rename it so that it is a sibling")]
    ChildDataset(String),
    /// Another dataset already has the name that the snapshot's clone needs.
    #[error("{0} already exists and is not an unused clone of the snapshot")]
    CloneNameTaken(String),
    /// A dataset that should be destroyed has been booted, is mounted, or now serves another
    /// purpose.
    #[error("{0} is in use, or now serves another purpose")]
    InUse(String),
    #[error("the snapshot does not exist")]
    SnapshotMissing,
    /// The root is the top level of its btrfs file system, which cannot be swapped by renaming.
    #[error("the root is the top level of its file system; it has to be a subvolume, such as @")]
    TopLevel,
    /// The kernel does not select the root subvolume by name, so it would boot the same subvolume
    /// again after a swap.
    #[error(
        "the kernel does not find the root by the name of its subvolume; \
         its command line needs rootflags=subvol={0}, and no subvolid="
    )]
    NotByName(String),
    /// The boot loader would start a kernel that is not part of the snapshot.
    #[error(
        "the kernel was not loaded by GRUB from /boot in the root's subvolume (/{0}/boot), so it would not be \
            rolled back with the root"
    )]
    KernelOutside(String),
    /// A directory with package files or a package database is on another file system than the
    /// root.
    #[error("{0} is not on the root file system, so it would not be rolled back with it")]
    OutsideRoot(PathBuf),
    /// A state directory that must survive a rollback is on the root file system.
    #[error(
        "{0} is on the root file system and would be rolled back with it; mount a separate subvolume or volume \
            there (docs/snapshots.md says how)"
    )]
    StateInside(PathBuf),
    /// etcd's data directory is on the root file system. An etcd member must never lose data that
    /// it has acknowledged.
    #[error(
        "{0} is on the root file system: a rollback would make this etcd member lose data that it has \
            acknowledged to the others; mount a separate subvolume or volume there"
    )]
    EtcdInside(PathBuf),
    /// btrfs cannot snapshot a subvolume that holds an active swap file.
    #[error("the swap file {0} is in the root's subvolume; move it to a separate subvolume")]
    SwapInside(PathBuf),
    /// A btrfs snapshot omits nested subvolumes, so they would be empty after a rollback.
    #[error(
        "these subvolumes nested in the root are not empty, and a snapshot leaves them out: {}; move them out \
            of the root's subvolume, and mount them", format_paths(.0)
    )]
    NestedSubvolumes(Vec<PathBuf>),
    /// The root is no longer the subvolume, volume or dataset that the plan was staged on.
    #[error("the root is not the one that the plan was staged on; stage it again")]
    RootChanged,
    /// A rollback by snapshot has been made, and takes effect only at the next boot.
    #[error("the machine has to reboot first: it still runs on a root that was rolled back")]
    RebootPending,
}

/// Maximum number of paths that one error message lists.
const MAX_PATHS_IN_ERROR: usize = 5;

fn format_paths(paths: &[PathBuf]) -> String {
    let mut names: Vec<String> =
        paths.iter().take(MAX_PATHS_IN_ERROR).map(|path| path.display().to_string()).collect();
    if paths.len() > MAX_PATHS_IN_ERROR {
        names.push(format!("and {} more", paths.len() - MAX_PATHS_IN_ERROR));
    }
    names.join(", ")
}

impl From<SnapshotError> for PackageError {
    fn from(error: SnapshotError) -> Self {
        Self::Snapshot(Box::new(error))
    }
}

impl SnapshotError {
    /// Returns a closure for `map_err` that adds the operation and path to an I/O error.
    pub(super) fn wrap_io_error(
        operation: &'static str,
        path: impl Into<PathBuf>,
    ) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |source| Self::Io { operation, path, source }
    }
}
