//! What keeps the semaphores over a restart.

use std::{fmt::Debug, path::PathBuf, sync::Arc};

use super::file::{self, Content};
use crate::error::StoreError;

/// A change to the content of a [`Database`].
pub type Edit<'a> = &'a mut dyn FnMut(&mut Content) -> Result<(), StoreError>;

/// Durable storage that only this process uses. The hub implements it, so that the agent links no database.
pub trait Database: Debug + Send + Sync {
    /// The current content. `Unreachable` if it is unknown after a failed write.
    fn content(&self) -> Result<Arc<Content>, StoreError>;

    /// Calls `edit` once and stores the result durably. Writes nothing if `edit` fails or changes nothing.
    fn change(&self, edit: Edit<'_>) -> Result<(), StoreError>;

    /// Whether writes succeed, as far as is known. Tries another write if the last one failed.
    fn writable(&self) -> Result<(), StoreError>;
}

/// Where the semaphores are kept. Clones are the same.
#[derive(Clone, Debug)]
pub(super) enum Storage {
    /// A file, which other processes may change, too.
    File(PathBuf),
    /// A database of this process alone.
    Database(Arc<dyn Database>),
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
    pub(super) fn change<T: Default>(
        &self,
        edit: impl FnOnce(&mut Content) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        match self {
            Self::File(path) => file::change(path, edit),
            Self::Database(database) => {
                let (mut edit, mut result) = (Some(edit), T::default());
                database.change(&mut |content| {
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
