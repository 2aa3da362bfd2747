//! Why a container engine did not do what it was asked.

use std::path::PathBuf;

use lockkeeper_core::workloads::record::Engine;
use lockkeeper_systemd::SystemdError;

/// An engine did not do what was asked.
#[derive(Debug, thiserror::Error)]
pub enum ContainerError {
    /// It is installed and at work, and does not answer.
    #[error("{engine} does not answer")]
    Silent {
        /// Which.
        engine: Engine,
        /// Why.
        source: bollard::errors::Error,
    },
    /// It does not work, and says why.
    #[error("{engine} does not work: {why}")]
    Broken {
        /// Which.
        engine: Engine,
        /// Its words.
        why: String,
    },
    /// It is at work and has no socket where it ought to be.
    #[error("{engine} is active, but there is no socket at {}", path.display())]
    NoSocket {
        /// Which.
        engine: Engine,
        /// Where it was looked for.
        path: PathBuf,
    },
    /// Podman's socket unit could not be started.
    #[error("podman.socket cannot be started: {why}")]
    NotOpened {
        /// What systemd said.
        why: String,
    },
    /// It answered with an error.
    #[error("{engine} cannot {what}")]
    Request {
        /// Which.
        engine: Engine,
        /// What was asked for.
        what: String,
        /// What it said.
        source: bollard::errors::Error,
    },
    /// systemd could not be asked about the engine's units.
    #[error(transparent)]
    Systemd(#[from] SystemdError),
}
