//! Serializes access to a channel directory between administrators' commands and the refresh timer.

use std::{
    fs::{File, TryLockError},
    path::Path,
};

/// An exclusive lock on a channel directory. Other commands cannot change or publish the directory
/// until it is dropped.
#[derive(Debug)]
pub struct ChannelDirLock {
    _locked_dir: Option<File>,
}

impl ChannelDirLock {
    /// Locks the directory, and calls `on_wait` first if another process holds the lock. Continues
    /// without a lock if the file system does not support locking.
    pub fn acquire(dir: &Path, on_wait: impl FnOnce()) -> Self {
        let opened = File::open(dir).ok();
        let locked = opened.filter(|file| match file.try_lock() {
            Ok(()) => true,
            Err(TryLockError::WouldBlock) => {
                on_wait();
                file.lock().is_ok()
            }
            Err(TryLockError::Error(_)) => false,
        });
        Self { _locked_dir: locked }
    }
}
