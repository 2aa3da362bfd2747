//! The error type shared by all lock stores.

use lockkeeper_core::{lock::semaphore::SemaphoreRefusal, quarantine::QuarantineRefusal};

/// Why a request to the lock store failed.
#[derive(Debug, thiserror::Error)]
pub enum LockStoreError {
    /// The store cannot be reached, or has no quorum. The outcome of a write is unknown.
    #[error("{message}")]
    Unreachable {
        /// The store's endpoint and a short cause.
        message: String,
    },
    /// The store responds but cannot be used: it is not etcd, has a newer schema, or denies access.
    #[error("{message}")]
    Unusable {
        /// Describes the problem and how to fix it.
        message: String,
    },
    /// The store works, but refuses the request: the client lacks the right, or the change is invalid.
    #[error("{message}")]
    Denied { message: String },
    /// The semaphore's rules forbid the request.
    #[error(transparent)]
    Refused(#[from] SemaphoreRefusal),
}

impl From<QuarantineRefusal> for LockStoreError {
    fn from(why: QuarantineRefusal) -> Self {
        Self::Denied { message: why.to_string() }
    }
}

/// `action` completes "cannot …".
pub(crate) fn too_many_conflicts(action: &str) -> LockStoreError {
    LockStoreError::Unreachable { message: format!("cannot {action}: too many conflicting writes") }
}

/// Limits the records of a hub's clients, so that clients that invent ids cannot fill the store.
pub(crate) const MAX_CLIENT_RECORDS: usize = 20_000;

pub(crate) fn too_many_clients() -> LockStoreError {
    let message = format!(
        "the hub keeps at most {MAX_CLIENT_RECORDS} records: `rebootctl forget` removes one"
    );
    LockStoreError::Unusable { message }
}
