//! What a file system lacks for an update: blocks or inodes.

use std::{fmt, path::PathBuf};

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
