//! Model checking of the update cycle for small fleets: explores every order of events, with a
//! limited number of faults.
//!
//! The search uses `crate::world`, with times reduced to "due" and "not yet due". It checks the
//! per-node and fleet-wide invariants in every state, and that the fleet converges once faults
//! stop.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::print_stdout,
    clippy::unnecessary_wraps,
    clippy::struct_excessive_bools,
    reason = "tests panic and print reports, builders wrap their results, and the models consist of flags"
)]

mod container_scopes;
mod explore;
mod kernel_scopes;
mod liveness;
mod mutants;
mod quarantine_scopes;
mod scopes;
mod surfaces;
