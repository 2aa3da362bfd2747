//! Measures the room on a file system, and how much of it belongs to the machine's services.

use std::{io, path::Path};

use rustix::fs::statvfs;

use crate::mounts::nearest_existing_ancestor;

/// Enough for several segments of a database's log, and for a mail server to accept its largest message.
const RESERVE_BYTES: u64 = 100_000_000;
const RESERVE_INODES: u64 = 2000;
/// A program that fails to write often removes its partial file, so exactly nothing is rarely left.
const FLOOR_BYTES: u64 = 32 << 20;

/// What is free on a file system for other users than root. The limits are smaller on a small one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Room {
    pub bytes: u64,
    pub inodes: u64,
    /// What lockkeeper leaves free.
    pub reserve_bytes: u64,
    pub reserve_inodes: u64,
    /// What it leaves free even for a moment. With less, the file system counts as full.
    pub floor_bytes: u64,
}

impl Room {
    /// Measures the file system that has, or would have, `path`.
    pub fn measure(path: &Path) -> io::Result<Self> {
        let stat = statvfs(nearest_existing_ancestor(path))?;
        let size = stat.f_blocks.saturating_mul(stat.f_frsize);
        Ok(Self {
            bytes: stat.f_bavail.saturating_mul(stat.f_frsize),
            // File systems that allocate inodes on demand report a total of zero.
            inodes: if stat.f_files == 0 { u64::MAX } else { stat.f_favail },
            reserve_bytes: RESERVE_BYTES.min(size / 5),
            reserve_inodes: RESERVE_INODES.min(stat.f_files / 20),
            floor_bytes: FLOOR_BYTES.min(size / 20),
        })
    }

    #[must_use]
    pub const fn is_below_reserve(&self) -> bool {
        self.bytes < self.reserve_bytes || self.inodes < self.reserve_inodes
    }

    #[must_use]
    pub const fn is_full(&self) -> bool {
        self.bytes < self.floor_bytes
    }
}
