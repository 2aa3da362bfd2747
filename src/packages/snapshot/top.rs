//! Temporarily mounts the top level of the root's btrfs file system, and wraps the btrfs commands
//! that manage the subvolumes there.

use std::{
    ffi::CString,
    fs::{self, File},
    io,
    os::unix::fs::{DirBuilderExt, MetadataExt},
    path::{Path, PathBuf},
};

use lockkeeper_core::packages::plan::PlanId;
use lockkeeper_host::{command::Command, layout::Layout};
use rustix::{
    fs::{CWD, RenameFlags, renameat_with, syncfs},
    mount::{MountFlags, UnmountFlags, mount, unmount},
};

use super::{
    error::SnapshotError,
    subvolume::{FOLDER, Subvolume},
};

/// Where the btrfs top level is mounted. It is in /run, where nothing is deleted recursively.
const PLACE: &str = "run/lockkeeper-executor/top";

/// A mount of the btrfs top level that only root can enter. Dropping it unmounts the file system.
#[derive(Debug)]
pub(super) struct Top {
    place: PathBuf,
}

impl Top {
    pub(super) fn mount(layout: &Layout, root: &Subvolume) -> Result<Self, SnapshotError> {
        let place = layout.at(PLACE);
        let make = fs::DirBuilder::new().recursive(true).mode(0o700).create(&place);
        make.map_err(SnapshotError::io("create", &place))?;
        // An interrupted executor may have left its mount behind.
        while is_mount(&place)? {
            unmount(&place, UnmountFlags::DETACH)
                .map_err(|error| SnapshotError::io("unmount", &place)(error.into()))?;
        }
        let flags = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
        let options = CString::from(c"subvolid=5");
        mount(&root.source, &place, "btrfs", flags, options.as_c_str())
            .map_err(|error| SnapshotError::io("mount", &root.source)(error.into()))?;
        Ok(Self { place })
    }

    /// Returns the path of the subvolume that currently has the root's name.
    pub(super) fn named(&self, root: &Subvolume) -> PathBuf {
        self.place.join(&root.name)
    }

    /// Returns the directory that holds all of lockkeeper's snapshots.
    pub(super) fn folder(&self) -> PathBuf {
        self.place.join(FOLDER)
    }

    /// Returns the path of the read-only snapshot that is taken before plan `id`.
    pub(super) fn before(&self, id: &PlanId) -> PathBuf {
        self.folder().join(id.as_str()).join("before")
    }

    /// Returns the path of the writable copy that a rollback swaps with the root. After the swap,
    /// the old root is at this path.
    pub(super) fn aside(&self, id: &PlanId) -> PathBuf {
        self.folder().join(id.as_str()).join("aside")
    }

    /// Syncs the file system, so that all changes so far survive a power cut.
    pub(super) fn sync(&self) -> Result<(), SnapshotError> {
        File::open(&self.place)
            .and_then(|top| Ok(syncfs(top)?))
            .map_err(SnapshotError::io("sync", &self.place))
    }
}

impl Drop for Top {
    fn drop(&mut self) {
        if let Err(error) = unmount(&self.place, UnmountFlags::DETACH) {
            tracing::warn!(%error, "cannot unmount {}", self.place.display());
        }
        let _ = fs::remove_dir(&self.place);
    }
}

/// Returns whether a file system is mounted at `mount_point`. Bind mounts are not detected, but
/// lockkeeper makes none here.
fn is_mount(place: &Path) -> Result<bool, SnapshotError> {
    let device = |path: &Path| fs::metadata(path).map(|meta| meta.dev());
    let differs = || io::Result::Ok(device(place)? != device(&place.join(".."))?);
    differs().map_err(SnapshotError::io("examine", place))
}

/// Whether a btrfs snapshot is created read-only or writable.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    ReadOnly,
    Writable,
}

/// Creates a snapshot of the subvolume `source` at `destination`.
pub(super) async fn snapshot(of: &Path, at: &Path, access: Mode) -> Result<(), SnapshotError> {
    let flags: &[&str] = if access == Mode::ReadOnly { &["-r"] } else { &[] };
    let made = Command::new("btrfs").args(["subvolume", "snapshot"]).args(flags).arg(of).arg(at);
    Ok(made.output().await.map(|_| ())?)
}

/// Deletes a subvolume with its contents. A missing subvolume is not an error.
pub(super) async fn delete(path: &Path) -> Result<(), SnapshotError> {
    if !path.exists() {
        return Ok(());
    }
    Ok(Command::new("btrfs").args(["subvolume", "delete"]).arg(path).output().await.map(|_| ())?)
}

/// Returns the id of the subvolume at `path`.
pub(super) async fn number(path: &Path) -> Result<u64, SnapshotError> {
    let said =
        Command::new("btrfs").args(["inspect-internal", "rootid"]).arg(path).output().await?;
    said.trim().parse().map_err(|_| SnapshotError::Output(said.trim().to_owned()))
}

/// Atomically exchanges the names of two subvolumes (rename(2) with `RENAME_EXCHANGE`).
pub(super) fn exchange(a: &Path, b: &Path) -> Result<(), SnapshotError> {
    renameat_with(CWD, a, CWD, b, RenameFlags::EXCHANGE)
        .map_err(|error| SnapshotError::io("rename", a)(error.into()))
}
