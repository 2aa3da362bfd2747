//! Records which units and containers run before an update, restores them afterwards, and verifies
//! that the node is healthy.

pub mod as_user;
pub(super) mod boot_complete;
pub(super) mod bring_up;
mod check;
pub(crate) mod checks;
pub(super) mod ends;
pub(super) mod failed_units;
pub(super) mod foreign_checks;
pub(super) mod leftover;
pub(super) mod look;
pub(super) mod meanwhile;
pub(super) mod neighbours;
pub mod network_probe;
mod order;
pub(crate) mod outlook;
pub(crate) mod record;
pub(crate) mod record_file;
pub(crate) mod restore;
pub(super) mod resurrected;
mod seen;
pub(super) mod tie;
pub(super) mod users;
pub(crate) mod verify;
