//! An administrator's order to all machines of a lock group: to install an urgent fix, or to reboot.
//! It is stored in the group's semaphore, which the agents read anyway.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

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
}

impl FleetOrder {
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
