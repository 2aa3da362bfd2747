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
    /// How many bytes or inodes must be free, with those that are left to the services.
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

impl DiskResource {
    /// Formats an amount, such as `12 MB`. Bytes are rounded up.
    #[must_use]
    pub fn format(self, amount: u64) -> String {
        match self {
            Self::Bytes => format!("{} MB", amount.div_ceil(1_000_000)),
            Self::Inodes => format!("{amount} inodes"),
        }
    }
}

impl fmt::Display for SpaceShortage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let resource = match self.resource {
            DiskResource::Bytes => "space",
            DiskResource::Inodes => "inodes",
        };
        let [need, short] = [self.need, self.deficit()].map(|amount| self.resource.format(amount));
        let mount = self.mount.display();
        write!(
            f,
            "not enough free {resource} on {mount}: the update and the services' reserve need {need} ({short} short)"
        )
    }
}
