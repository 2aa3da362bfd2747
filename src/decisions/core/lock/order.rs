//! An administrator's order to all machines of a lock group: to install an urgent fix, or to reboot.
//! It is stored in the group's semaphore, which the agents read anyway.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::packages::plan::PlanId;

const MAX_PACKAGES: usize = 50;
const MAX_NAME_BYTES: usize = 128;

/// It has only names, so each machine's own sources and rules choose the versions.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct FleetOrder {
    /// When the order was given. One order has the same id in all groups.
    pub id: Timestamp,
    /// Empty in an order to reboot, which older agents then refuse.
    pub packages: Vec<String>,
    /// No machine begins after this time, by its own clock.
    pub expires: Timestamp,
    /// Set if the order is for only one machine of the group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub machine: Option<MachineOrder>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct MachineOrder {
    pub node: String,
    pub action: MachineAction,
}

/// Each does what the command of the same name does with `--now`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MachineAction {
    Apply,
    Reboot,
    Rollback(PlanId),
}

impl FleetOrder {
    /// Its list of packages is invalid, so that agents before 0.4, which would all take it, refuse it.
    #[must_use]
    pub fn for_machine(machine: MachineOrder, id: Timestamp, expires: Timestamp) -> Self {
        Self { id, packages: vec!["(for one machine)".to_owned()], expires, machine: Some(machine) }
    }

    /// Returns whether the order is to reboot the machines that have a reboot pending.
    #[must_use]
    pub const fn is_reboot(&self) -> bool {
        self.packages.is_empty()
    }
}

/// Returns whether all `names` are plain package names, which no program takes for an option or a
/// pattern.
#[must_use]
pub fn is_valid_package_list(names: &[String]) -> bool {
    let is_name = |name: &String| {
        name.len() <= MAX_NAME_BYTES
            && name.starts_with(|first: char| first.is_ascii_alphanumeric())
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+-._".contains(&byte))
    };
    (1..=MAX_PACKAGES).contains(&names.len()) && names.iter().all(is_name)
}
