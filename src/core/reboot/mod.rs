//! Whether a reboot is needed, of which kind, and how often one is allowed.

pub mod kexec;
pub mod reason;
pub mod reboot_kind;
pub mod reboots;
pub mod stale;
