//! What every cycle needs, whatever it installs: announcements, hooks, and cleaning up.

pub(crate) mod announce;
pub mod confirm;
pub(crate) mod hooks;
