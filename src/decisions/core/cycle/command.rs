//! Types for `rebootctl run`, which runs an administrator's command while this machine holds a lock
//! slot.
//!
//! The agent never sees or starts the command. It drains the machine, and waits while the caller runs it.

use serde::{Deserialize, Serialize};

/// Identifies one `rebootctl run` process for its lifetime.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RunCommandCallerId(pub String);

/// A `rebootctl run` command that is waiting for a lock slot, or is running.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Command {
    pub caller: RunCommandCallerId,
    /// The description of the command that is published to the rest of the fleet.
    pub reason: String,
}

/// An event in the life of a `rebootctl run` command, as reported to the agent.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum RunCommandEvent {
    /// A caller requests a lock slot in order to run a command.
    Requested(Command),
    /// The caller's command has ended, or will not be started.
    Ended(RunCommandCallerId),
    /// The caller disconnected without reporting the end of its command, which may still be
    /// running.
    Disconnected(RunCommandCallerId),
}

/// The progress of a `rebootctl run` request, which the caller polls.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RunCommandProgress {
    /// The machine has no lock slot yet, or is not drained yet.
    Waiting,
    /// The machine is drained, and the caller may run its command.
    Go,
    /// The machine is returning to service.
    Ending,
    /// The machine is unhealthy after the command, and keeps its lock slot.
    Failed,
    /// No lock slot is held or requested for this caller.
    Over,
}
