//! Records which units and containers run before an update, restores them afterwards, and verifies
//! that the node is healthy.

pub(crate) mod after_rollback;
pub mod as_user;
pub(crate) mod attribution;
pub(super) mod boot_complete;
mod check;
pub(crate) mod checks;
pub(crate) mod config_test;
pub(crate) mod drained;
mod expected_stops;
pub(super) mod failed_units;
pub(super) mod foreign_checks;
pub(crate) mod forewarnings;
pub(crate) mod in_service;
pub(crate) mod late_failures;
pub(super) mod leftover;
pub(crate) mod losses;
mod mounts;
pub mod network_probe;
pub(super) mod observe;
pub(crate) mod outlook;
pub(crate) mod programs;
pub(crate) mod record;
pub(crate) mod record_file;
pub(super) mod replaced_sockets;
pub(crate) mod restore;
mod resurrected;
pub(crate) mod retry_facts;
mod service_memory;
mod snapshot;
pub(super) mod start_containers;
mod still_down;
pub(super) mod stopped_since_record;
pub(crate) mod user_protocol;
pub(crate) mod users;
pub(crate) mod verify;
