//! Searches and property tests. They only compute, so `scripts/test-compiler` optimizes this program.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]
#![allow(
    clippy::unnecessary_wraps,
    clippy::struct_excessive_bools,
    reason = "builders and switches"
)]

mod channel_rollout;
mod core_model;
mod core_properties;
mod lock_model;
mod windows;

// Helpers that several of them share.
mod chances;
mod machine;
mod normal;
mod world;
