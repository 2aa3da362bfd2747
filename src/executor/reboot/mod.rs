//! Finding out whether a reboot is needed, and making it.

pub mod evidence;
pub(crate) mod kexec;
pub(crate) mod request;
pub(crate) mod soft;
pub mod stale;
