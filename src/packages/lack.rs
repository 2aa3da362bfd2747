//! Describes a shortage of disk space or inodes that prevents an update.

use std::{fmt, path::PathBuf};

/// The resource that a file system is short of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scarce {
    Bytes,
    Inodes,
}

/// A file system that has too few free bytes or inodes for an update.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lack {
    /// The file system's mount point.
    pub mount: PathBuf,
    pub of: Scarce,
    /// The required number of bytes or inodes. Bytes include a safety margin.
    pub need: u64,
    /// The number of bytes or inodes that are free.
    pub free: u64,
}

impl Lack {
    /// Returns how many more bytes or inodes must be freed.
    #[must_use]
    pub fn short(&self) -> u64 {
        self.need.saturating_sub(self.free)
    }
}

impl fmt::Display for Lack {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { mount, need, free, .. } = self;
        let (what, unit) = match self.of {
            Scarce::Bytes => ("space", "bytes"),
            Scarce::Inodes => ("inodes", "inodes"),
        };
        let (mount, short) = (mount.display(), self.short());
        write!(
            f,
            "not enough free {what} on {mount}: {need} {unit} are needed, {free} are free ({short} short)"
        )
    }
}
