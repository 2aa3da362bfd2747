//! The agent, `lockkeeperd`. Its driver feeds events into the state machine one at a time.
//! Background tasks produce the events and carry out the resulting effects.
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
