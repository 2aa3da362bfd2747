//! One at a time in a channel's folder: a person's command, a colleague's, and the timer's.

use std::{
    fs::{File, TryLockError},
    path::Path,
};

/// Nobody else changes or publishes the folder for as long as this is there.
#[derive(Debug)]
pub struct Turn {
    _folder: Option<File>,
}

impl Turn {
    /// Waits until it is ours; `waits` is called first, if that takes a while. Where the file system knows no locks,
    /// nobody is kept waiting.
    pub fn take(folder: &Path, waits: impl FnOnce()) -> Self {
        let opened = File::open(folder).ok();
        let locked = opened.filter(|file| match file.try_lock() {
            Ok(()) => true,
            Err(TryLockError::WouldBlock) => {
                waits();
                file.lock().is_ok()
            }
            Err(TryLockError::Error(_)) => false,
        });
        Self { _folder: locked }
    }
}
