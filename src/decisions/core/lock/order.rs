//! An administrator's order to install an urgent fix on all machines of a lock group. It is stored in
//! the group's semaphore, which the agents read anyway.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

const MAX_PACKAGES: usize = 50;
const MAX_NAME_BYTES: usize = 128;

/// It has only names, so each machine's own sources and rules choose the versions.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct FleetOrder {
    /// When the order was given. One order has the same id in all groups.
    pub id: Timestamp,
    pub packages: Vec<String>,
    /// No machine begins after this time, by its own clock.
    pub expires: Timestamp,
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
