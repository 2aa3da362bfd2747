//! Rolls back a plan by restoring a snapshot of the root file system, taken just before the
//! installation.
//!
//! On **btrfs** the root is a subvolume that the boot loader and the kernel find by name. The
//! snapshot is stored on the same file system. To roll back, one rename(2) exchanges the root with
//! a writable copy of the snapshot, which the next boot then starts.
//!
//! On **LVM** the root and the snapshot are thin volumes. To roll back, LVM is told to merge the
//! snapshot into the root, which it does when the next boot activates the root. No boot loader can
//! read a thin volume, so `/boot` is a separate file system. Its digest is stored with the
//! snapshot; if `/boot` has changed since, the rollback uses the saved packages instead.
//!
//! On **ZFS** the initial ramdisk finds the root through the pool's `bootfs` property. To roll
//! back, `bootfs` is set to a clone of the snapshot, in one atomic step. `/boot` is separate, as
//! with LVM.
//!
//! The machine keeps running on the updated root, so a rollback by snapshot needs a reboot. The
//! restored root lacks everything that was written since the snapshot. Data that must survive,
//! above all lockkeeper's own state, has to be on another file system.

mod boot;
mod btrfs;
mod dataset;
mod device_access;
mod error;
mod lifecycle;
mod lvm;
mod lvm_rollback;
mod nested;
mod requirements;
mod rolled_back;
mod root;
mod subvolume;
mod top_level;
mod volume;
mod zfs;
mod zfs_rollback;

pub use self::lifecycle::snapshot_rollback_awaiting_reboot;
pub use dataset::ZfsRoot;
pub use error::{SnapshotError, SnapshotObstacle};
pub use lifecycle::{
    arrange_pre_install_snapshot, discard_pre_install_snapshot, roll_back_to_snapshot,
    take_pre_install_snapshot,
};
pub use requirements::require_snapshottable_root;
pub use root::{ArrangedSnapshot, SnapshotRoot, arranged_snapshot};
pub use subvolume::RootSubvolume;
pub use volume::LvmThinRoot;
