//! The file of the embedded lock store, which only one process may have open.

use std::{
    fs::{File, OpenOptions, TryLockError},
    io,
    os::unix::fs::FileExt as _,
    path::Path,
};

use redb::{BackendError, StorageBackend};

/// A database file that is locked with `flock` while it is open.
///
/// redb's own `FileBackend` releases that lock, and locks byte ranges instead. The hubs of earlier
/// releases do not see those, and would write to a database that is in use.
#[derive(Debug)]
pub(crate) struct LockedFile(pub(crate) File);

impl LockedFile {
    /// Opens or creates the file at `path`.
    pub(crate) fn open(path: &Path) -> Result<Self, redb::Error> {
        let file =
            OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path)?;
        match file.try_lock() {
            Err(TryLockError::WouldBlock) => Err(redb::Error::DatabaseAlreadyOpen),
            // As with redb's own backend, a file system without locks is usable.
            Err(TryLockError::Error(error)) if error.kind() != io::ErrorKind::Unsupported => {
                Err(error.into())
            }
            _ => Ok(Self(file)),
        }
    }
}

impl StorageBackend for LockedFile {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.0.metadata()?.len())
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        Ok(self.0.read_exact_at(out, offset)?)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        Ok(self.0.set_len(len)?)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(self.0.sync_data()?)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        Ok(self.0.write_all_at(data, offset)?)
    }

    /// Unlocks at once, because a child process that is being started shares the descriptor.
    fn close(&self) -> Result<(), BackendError> {
        // If this fails, closing the file releases the lock.
        let _ = self.0.unlock();
        Ok(())
    }
}
