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
mod clone;
mod dataset;
mod error;
mod fit;
mod gone_back;
mod lvm;
mod nested;
mod outside;
mod root;
mod subvolume;
mod thin;
mod top;
mod volume;
mod ways;
mod zfs;

pub use self::ways::left_behind;
pub use dataset::Dataset;
pub use error::{SnapshotError, Unfit};
pub use fit::check;
pub use root::{Arranged, Root};
pub use subvolume::Subvolume;
pub use volume::Volume;
pub use ways::{arrange, free, go_back, take};
