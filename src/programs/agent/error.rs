//! The agent's fatal errors, which prevent it from starting or make it exit.

use lockkeeper_config as config;
use lockkeeper_core::cycle::invariants::InvariantViolation;
use lockkeeper_host::{node::NodeError, state_file::StateFileError};
use lockkeeper_systemd::this_boot::CurrentBootIdError;

/// Why the agent could not start, or had to stop.
#[derive(Debug, thiserror::Error)]
pub enum AgentError {
    #[error("the configuration has errors")]
    Config(#[source] config::ConfigErrors),
    #[error("the agent's state cannot be read or written")]
    State(#[from] StateFileError),
    #[error("this machine's identity cannot be read")]
    Node(#[from] NodeError),
    #[error("the boot id cannot be read")]
    Boot(#[from] CurrentBootIdError),
    #[error("the system bus cannot be used")]
    Bus(#[from] zbus::Error),
    /// The connection to the system bus was lost. systemd restarts the agent.
    #[error("the connection to the system bus was closed")]
    BusClosed,
    #[error("signals cannot be received")]
    Signals(#[source] std::io::Error),
    /// A step of the state machine would violate an invariant. Acting on it could take machines
    /// down, so the agent exits and restarts from the previous state.
    #[error("refusing a step that would violate an invariant")]
    Invariant(#[from] InvariantViolation),
}
