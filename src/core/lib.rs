//! All of lockkeeper's decision logic, as pure and total functions: no clock, no I/O and no async.
//!
//! ```text
//! Event ─► step(state, policy, now, event) ─► state, effects ─► (agent runs them) ─► Event
//! ```
//!
//! The agent's [`cycle::state::State`] changes only through [`cycle::step::step`] and, after each
//! start, [`cycle::resume::resume`].

pub mod baseline;
pub mod channel;
pub mod container_images;
pub mod cycle;
pub mod digest;
pub mod doctor;
pub mod error;
pub mod fleet;
pub mod glob;
pub mod images;
pub mod lock;
pub mod migrate;
pub mod packages;
pub mod quarantine;
pub mod reboot;
pub mod template;
pub mod text;
pub mod time;
pub mod window;
pub mod workloads;
