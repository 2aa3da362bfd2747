//! The steps that every update cycle needs, whatever it installs: announcements, hooks and cleanup.

pub(crate) mod announce;
pub mod confirm;
pub(crate) mod health;
pub(crate) mod hooks;
pub(crate) mod refusal;
