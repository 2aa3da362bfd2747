//! The error type shared by all effects. Its text becomes the reason in a failed outcome.

use std::io;

use lockkeeper_core::error::format_error_chain;
use lockkeeper_download::{DownloadError, PacingServerError, chunks::ChunkDownloadError};
use lockkeeper_host::{layout::StateDirIsSymlink, node::NodeError};
use lockkeeper_lock::{LockStoreError, etcd::QuorumError};

use crate::{canary::CanaryError, executor_calls::ExecutorCallError};

/// Why an effect failed. Print it with `format_error_chain`.
#[derive(Debug, thiserror::Error)]
pub(super) enum EffectError {
    #[error("the fleet's freezes and denials cannot be stored: {0}")]
    SettingsNotStored(String),
    #[error(transparent)]
    Call(#[from] ExecutorCallError),
    #[error(transparent)]
    Canary(#[from] CanaryError),
    #[error(transparent)]
    Store(#[from] LockStoreError),
    #[error(transparent)]
    Node(#[from] NodeError),
    #[error(transparent)]
    Download(#[from] DownloadError),
    #[error(transparent)]
    Pacer(#[from] PacingServerError),
    #[error(transparent)]
    Chunks(#[from] ChunkDownloadError),
    #[error(transparent)]
    Version(#[from] semver::Error),
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error("{0}")]
    Pipe(io::Error),
    #[error("{0}")]
    Quorum(QuorumError),
    #[error("{0}")]
    StateIsLink(StateDirIsSymlink),
    #[error("the channel could not be fetched: {} (then: {})", format_error_chain(&**.cause), format_error_chain(&**.then))]
    ChannelNotFetched { cause: Box<Self>, then: Box<Self> },
    #[error("downloads cannot be cancelled: {0}")]
    DownloadsNotCancelled(ExecutorCallError),
    #[error("the slot was taken away (rebootctl unlock)")]
    SlotTaken,
    /// Publishing the node's record timed out. Contains the lock store's last error, if it returned
    /// one.
    #[error(
        "this machine's record could not be published in the lock store: {}",
        .0.as_deref().unwrap_or("no answer")
    )]
    NotPublished(Option<String>),
    /// A hook refused. Contains the executor's message.
    #[error("{0}")]
    HookRefused(String),
    #[error("cannot determine which workloads are still starting: the executor did not respond")]
    StartingWorkloadsUnknown,
    #[error("the reboot was requested for a boot that has already ended")]
    BootIdMismatch,
}
