//! The agent: one driver that takes one event at a time, and the tasks that bring events and carry
//! out effects.
//!
//! ```text
//! sources ─► Event ─► driver: step, write state, publish ─► effects ─► Event …
//! ```

mod accept;
pub mod alerts;
mod beginning;
mod calls;
mod canary;
mod command;
mod connect;
mod disk;
mod driver;
pub mod error;
mod hooks;
mod identity;
mod input;
mod last_good;
mod messages;
mod missed;
pub mod network;
mod notes;
mod omaha;
mod paths;
mod publisher;
mod reporter;
mod rollback;
mod run_effect;
mod service;
mod snapshot;

pub use self::error::AgentError;
pub use self::paths::Paths;
pub use driver::Agent;
