//! Describes a shortage of disk space or inodes that prevents an update.

use std::{fmt, path::PathBuf};

/// The resource that a file system is short of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskResource {
    Bytes,
    Inodes,
}

/// A file system that has too few free bytes or inodes for an update.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SpaceShortage {
    /// The file system's mount point.
    pub mount: PathBuf,
    pub resource: DiskResource,
    /// The required number of bytes or inodes. Bytes include a safety margin.
    pub need: u64,
    /// The number of bytes or inodes that are free.
    pub free: u64,
}

impl SpaceShortage {
    /// Returns how many more bytes or inodes must be freed.
    #[must_use]
    pub fn deficit(&self) -> u64 {
        self.need.saturating_sub(self.free)
    }
}

impl fmt::Display for SpaceShortage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { mount, need, free, .. } = self;
        let (resource_name, unit) = match self.resource {
            DiskResource::Bytes => ("space", "bytes"),
            DiskResource::Inodes => ("inodes", "inodes"),
        };
        let (mount, short) = (mount.display(), self.deficit());
        write!(
            f,
            "not enough free {resource_name} on {mount}: {need} {unit} are needed, {free} are free ({short} short)"
        )
    }
}
