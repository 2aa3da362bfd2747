//! Finding out whether a reboot is needed, and making it.

pub mod evidence;
pub mod kexec;
pub mod request;
pub mod soft;
pub mod stale;
