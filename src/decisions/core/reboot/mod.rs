//! Reboot decisions: whether a reboot is needed, which kind to use, how often one is allowed,
//! and how a new kernel is tried.

pub mod kernel_trial;
pub mod rate_limit;
pub mod reason;
pub mod reboot_kind;
pub mod stale;
