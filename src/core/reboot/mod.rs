//! Reboot decisions: whether a reboot is needed, which kind to use, and how often one is allowed.

pub mod kexec;
pub mod reason;
pub mod reboot_kind;
pub mod reboots;
pub mod stale;
