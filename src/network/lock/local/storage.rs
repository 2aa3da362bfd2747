//! Persistent storage for the local lock store: a file, or a database that the hub provides.

use std::{fmt::Debug, path::PathBuf, sync::Arc};

use super::file::{self, LocalLockData};
use crate::error::LockStoreError;

/// A callback that modifies the data in a [`LockDatabase`].
pub type LockDataEdit<'a> = &'a mut dyn FnMut(&mut LocalLockData) -> Result<(), LockStoreError>;

/// Durable storage for the lock that only this process uses. The hub implements it, so that the
/// agent links no database.
pub trait LockDatabase: Debug + Send + Sync {
    /// Returns the current lock data. Fails with `Unreachable` if it is unknown after a failed
    /// write.
    fn read_data(&self) -> Result<Arc<LocalLockData>, LockStoreError>;

    /// Calls `edit` once and stores the result durably. Writes nothing if `edit` fails or changes nothing.
    fn edit_data(&self, edit: LockDataEdit<'_>) -> Result<(), LockStoreError>;

    /// Checks that writes succeed, as far as is known. Tries another write if the last one failed.
    fn check_writable(&self) -> Result<(), LockStoreError>;
}

/// The backend that persists the local semaphores. Clones refer to the same data.
#[derive(Clone, Debug)]
pub(super) enum LocalLockStorage {
    /// A file, which other processes may also change.
    File(PathBuf),
    /// A database that only this process uses.
    Database(Arc<dyn LockDatabase>),
}

impl LocalLockStorage {
    /// Returns the current lock data.
    pub(super) fn read_data(&self) -> Result<Arc<LocalLockData>, LockStoreError> {
        match self {
            Self::File(path) => file::read_lock_data(path).map(Arc::new),
            Self::Database(database) => database.read_data(),
        }
    }

    /// Checks that the backend is writable, as far as is known without changing the data.
    pub(super) fn check_writable(&self) -> Result<(), LockStoreError> {
        match self {
            Self::File(_) => Ok(()),
            Self::Database(database) => database.check_writable(),
        }
    }

    /// Applies `edit` to the lock data and stores the result durably before returning. Writes
    /// nothing if the data is unchanged.
    pub(super) fn edit_data<T: Default>(
        &self,
        edit: impl FnOnce(&mut LocalLockData) -> Result<T, LockStoreError>,
    ) -> Result<T, LockStoreError> {
        match self {
            Self::File(path) => file::update_lock_data(path, edit),
            Self::Database(database) => {
                let (mut edit, mut result) = (Some(edit), T::default());
                database.edit_data(&mut |content| {
                    if let Some(edit) = edit.take() {
                        result = edit(content)?;
                    }
                    Ok(())
                })?;
                Ok(result)
            }
        }
    }
}
