//! Determines whether the node needs a reboot, and performs it as a full reboot, a kexec or a
//! soft-reboot.

pub mod evidence;
pub(crate) mod kexec;
pub(crate) mod request;
pub(crate) mod soft;
pub mod stale;
