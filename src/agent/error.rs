//! Why the agent cannot start or go on.

use lockkeeper_config as config;
use lockkeeper_core::cycle::invariants::Broken;
use lockkeeper_host::{node::NodeError, state_file::StateFileError};
use lockkeeper_systemd::this_boot::BootError;

/// Why the agent could not start, or had to stop.
#[derive(Debug, thiserror::Error)]
pub enum AgentError {
    /// The configuration has errors.
    #[error("the configuration has errors")]
    Config(#[source] config::ConfigErrors),
    /// The state file cannot be read or written.
    #[error("the agent's state cannot be kept")]
    State(#[from] StateFileError),
    /// Who this node is cannot be determined.
    #[error("this node's identity cannot be read")]
    Node(#[from] NodeError),
    /// The boot id cannot be read.
    #[error("the boot id cannot be read")]
    Boot(#[from] BootError),
    /// The system bus cannot be used.
    #[error("the system bus cannot be used")]
    Bus(#[from] zbus::Error),
    /// The system bus went away; systemd starts the agent again.
    #[error("the connection to the system bus was closed")]
    BusClosed,
    /// Signals cannot be received.
    #[error("signals cannot be received")]
    Signals(#[source] std::io::Error),
    /// A step would break a promise. Acting on it could take machines down; restarting resumes from
    /// the state before it.
    #[error("a step would break a promise, and is not taken")]
    Promise(#[from] Broken),
}
