//! The decisions of the update cycle, as pure and total functions: no clock, no I/O and no async.
//!
//! ```text
//! Event ─► step(state, policy, now, event) ─► state, effects ─► (agent runs them) ─► Event
//! ```
//!
//! The agent's [`cycle::state::State`] changes only through [`cycle::step::step`] and, after each
//! start, [`cycle::resume::resume_from_stored_state`].

pub mod change;
pub mod cycle;
pub mod digest;
pub mod disturbance;
pub mod error;
pub mod glob;
pub mod health;
pub mod image_name;
pub mod lock;
pub mod obstacle;
pub mod packages;
pub mod quarantine;
pub mod reason;
pub mod reboot;
pub mod time;

// All users of the core format its values with it.
pub use lockkeeper_text as text;
// The policy has its types.
pub use lockkeeper_window as window;
