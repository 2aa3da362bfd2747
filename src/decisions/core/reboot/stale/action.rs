//! The actions that lockkeeper can take for a service that still uses replaced files.

use serde::{Deserialize, Serialize};

/// The action chosen for a unit that still uses replaced files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum StaleUnitAction {
    /// Restart the unit at the end of an update.
    Restart,
    /// Have systemd re-execute itself, which disrupts no service.
    Reexecute,
    /// Reboot the machine, because the unit cannot be restarted safely.
    Reboot,
    /// Leave the unit running with the replaced files.
    Leave,
}
