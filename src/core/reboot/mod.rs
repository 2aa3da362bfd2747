//! Reboot decisions: whether a reboot is needed, which kind to use, and how often one is allowed.

pub mod kexec;
pub mod rate_limit;
pub mod reason;
pub mod reboot_kind;
pub mod stale;
