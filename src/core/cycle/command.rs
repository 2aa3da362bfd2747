//! An admin's command that is to run in this machine's turn (`rebootctl run`).
//!
//! The agent never sees or starts the command. It drains the machine, and waits while the caller runs it.

use serde::{Deserialize, Serialize};

/// Identifies one `rebootctl run` for as long as it lives.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Caller(pub String);

/// A command that waits for its turn, or runs.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Command {
    /// Who runs it.
    pub caller: Caller,
    /// What the fleet is told about it.
    pub reason: String,
}

/// What the agent hears about a command.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum News {
    /// Somebody wants to run one.
    Asked(Command),
    /// It has ended, or will not be started.
    Ended(Caller),
    /// The caller has gone without a word. Its command may outlive it.
    Gone(Caller),
}

/// How far a caller's turn has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Turn {
    /// The machine has no slot yet, or is not drained.
    Waiting,
    /// The command may run.
    Go,
    /// The machine is on its rollback into service.
    Ending,
    /// The machine is not healthy, and keeps the slot.
    Failed,
    /// No slot is held or wanted for this caller.
    Over,
}
