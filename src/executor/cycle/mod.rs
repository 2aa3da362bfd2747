//! What every cycle needs, whatever it installs: announcements, hooks, and cleaning up.

pub mod announce;
pub mod confirm;
pub mod hooks;
