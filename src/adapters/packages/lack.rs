//! What a file system lacks for an update: blocks or inodes.

use std::{
    fmt, fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

/// The file system a path lies on, by the place it is mounted at.
#[must_use]
pub fn mount_point(path: &Path) -> PathBuf {
    let device = |path: &Path| fs::metadata(path).map(|meta| meta.dev()).ok();
    let path = existing(path);
    let own = device(path);
    let inside = path.ancestors().take_while(|above| device(above) == own);
    inside.last().unwrap_or(path).to_owned()
}

/// The path, or what exists above it.
pub(super) fn existing(path: &Path) -> &Path {
    path.ancestors().find(|path| path.exists()).unwrap_or(path)
}

/// What a file system has too little of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scarce {
    /// Bytes.
    Bytes,
    /// Inodes: each file takes one.
    Inodes,
}

/// A file system that is too small.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lack {
    /// Where it is mounted.
    pub mount: PathBuf,
    /// What of.
    pub of: Scarce,
    /// How much is needed, of bytes with something to spare.
    pub need: u64,
    /// How much is free.
    pub free: u64,
}

impl Lack {
    /// How much more is needed.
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
