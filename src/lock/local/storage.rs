//! What keeps the semaphores over a restart.

use std::{path::PathBuf, sync::Arc};

use super::{
    database::Database,
    file::{self, Content},
};
use crate::error::StoreError;

/// Where the semaphores are kept. Clones are the same.
#[derive(Clone, Debug)]
pub(super) enum Storage {
    /// A file, which other processes may change, too.
    File(PathBuf),
    /// A database of this process alone.
    Database(Database),
}

impl Storage {
    /// What it holds now.
    pub(super) fn read(&self) -> Result<Arc<Content>, StoreError> {
        match self {
            Self::File(path) => file::read(path).map(Arc::new),
            Self::Database(database) => database.content(),
        }
    }

    /// Whether it can be written, as far as is known without a change.
    pub(super) fn writable(&self) -> Result<(), StoreError> {
        match self {
            Self::File(_) => Ok(()),
            Self::Database(database) => database.writable(),
        }
    }

    /// Changes it as `edit` says; no write when nothing changes. Durable when it returns.
    pub(super) fn change<T>(
        &self,
        edit: impl FnOnce(&mut Content) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        match self {
            Self::File(path) => file::change(path, edit),
            Self::Database(database) => database.change(edit),
        }
    }
}
