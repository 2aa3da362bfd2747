//! The error type shared by all lock stores.

use lockkeeper_core::lock::semaphore::Refusal;

/// Why a request to the lock store failed.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The store cannot be reached, or has no quorum. The outcome of a write is unknown.
    #[error("{what}")]
    Unreachable {
        /// The store's endpoint and a short cause.
        what: String,
    },
    /// The store responds but cannot be used: it is not etcd, has a newer schema, or denies access.
    #[error("{what}")]
    Unusable {
        /// Describes the problem and how to fix it.
        what: String,
    },
    /// The semaphore's rules forbid the request.
    #[error(transparent)]
    Refused(#[from] Refusal),
}
