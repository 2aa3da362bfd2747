//! Model checking and property tests. They are CPU-bound, so `scripts/test-compiler` builds this
//! test binary with optimizations.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]
#![allow(
    clippy::unnecessary_wraps,
    clippy::struct_excessive_bools,
    reason = "test builders wrap their results, and the models consist of flags"
)]

mod channel_rollout;
mod core_model;
mod core_properties;
mod kernels;
mod lock_model;
mod progress_model;
mod turn_model;
mod verdicts_fit;
mod windows;

// Helpers shared by `core_model` and `core_properties`.
mod machine;
mod next_actions;
mod normalize;
mod world;
