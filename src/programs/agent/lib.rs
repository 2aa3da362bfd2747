//! The agent, `lockkeeperd`. Its driver feeds events into the state machine one at a time.
//! Background tasks produce the events and carry out the resulting effects.
//!
//! ```text
//! sources ─► Event ─► driver: step, write state, publish ─► effects ─► Event …
//! ```

mod accept;
pub mod alerts;
mod canary;
mod disk;
mod disk_reserve;
mod driver;
pub mod error;
mod executor_calls;
mod fleet_report;
mod history;
mod hooks;
mod identity;
mod in_service;
mod input;
mod installed;
mod last_good;
mod lock_switch;
mod missing_machines;
pub mod network;
mod notes;
mod notifications;
mod omaha;
mod orders;
mod paths;
mod policy;
mod published_channels;
mod publisher;
mod quarantine;
mod reporter;
mod review;
mod rollback;
mod run_command;
mod run_effect;
mod service;
mod service_status;
mod shared_settings;
mod snapshot;
mod store_watch;
mod update_log;

pub use driver::Agent;

pub use self::{error::AgentError, paths::AgentPaths};
