//! The decisions: pure, total, without clock, I/O or async.
//!
//! ```text
//! Event ─► step(state, policy, now, event) ─► state, effects ─► (the outside) ─► Event
//! ```
//!
//! [`cycle::step::step`] and, after every start, [`cycle::resume::resume`] are the only ways to a new [`cycle::state::State`].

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
pub mod reboot;
pub mod template;
pub mod text;
pub mod time;
pub mod window;
pub mod workloads;
