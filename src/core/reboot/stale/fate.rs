//! What becomes of a service that uses replaced files.

use serde::{Deserialize, Serialize};

/// What is to become of a unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Fate {
    /// It is restarted at the end of an update.
    Restart,
    /// systemd re-executes itself, which disturbs nothing.
    Reexecute,
    /// Only a reboot brings it to the new files.
    Reboot,
    /// Nothing.
    Leave,
}
