//! The error type for requests to Docker and Podman.

use std::path::PathBuf;

use lockkeeper_systemd::SystemdError;
use lockkeeper_workloads::record::ContainerEngine;

/// A failure to reach or use a container engine.
#[derive(Debug, thiserror::Error)]
pub enum ContainerError {
    /// The engine is installed and active, but does not respond.
    #[error("{engine} does not answer")]
    Unreachable { engine: ContainerEngine, source: bollard::errors::Error },
    /// The engine is broken, and has reported the cause itself.
    #[error("{engine} does not work: {why}")]
    Broken {
        engine: ContainerEngine,
        /// The engine's own error message.
        why: String,
    },
    /// The engine's unit is active, but its socket does not exist.
    #[error("{engine} is active, but there is no socket at {}", path.display())]
    NoSocket {
        engine: ContainerEngine,
        /// The path at which the socket was expected.
        path: PathBuf,
    },
    /// `podman.socket` could not be started.
    #[error("podman.socket cannot be started: {why}")]
    SocketStartFailed {
        /// The result of systemd's start job.
        why: String,
    },
    /// An API request to the engine failed.
    #[error("{engine} cannot {action}")]
    Request {
        engine: ContainerEngine,
        /// The operation that failed, such as `start web`.
        action: String,
        source: bollard::errors::Error,
    },
    /// A request as plain JSON failed.
    #[error("{engine} cannot {action}")]
    RawRequest { engine: ContainerEngine, action: String, source: std::io::Error },
    /// `docker pull` failed. The text is its own error message.
    #[error("{0}")]
    Pull(String),
    /// Querying or starting the engine's systemd units failed.
    #[error(transparent)]
    Systemd(#[from] SystemdError),
}
