//! Determines whether the node needs a reboot, and performs it as a full reboot, a kexec or a
//! soft-reboot. A new kernel gets a trial boot.

pub mod evidence;
pub(crate) mod heartbeat;
pub mod kernel_trial;
pub(crate) mod kexec;
mod livepatch;
pub(crate) mod request;
pub(crate) mod soft;
pub mod stale;
