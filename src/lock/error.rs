//! Why the lock's store did not do what it was asked.

use lockkeeper_core::lock::semaphore::Refusal;

/// Why a store did not do what was asked.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The store cannot be reached, or has no quorum. The outcome of a write is unknown.
    #[error("{what}")]
    Unreachable {
        /// Endpoint and cause, short.
        what: String,
    },
    /// What answers is not a usable store (not etcd, a newer schema, access denied).
    #[error("{what}")]
    Unusable {
        /// What is wrong and what to do.
        what: String,
    },
    /// The semaphore's own rules say no.
    #[error(transparent)]
    Refused(#[from] Refusal),
}
