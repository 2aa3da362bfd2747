//! Helpers that several test programs, the benchmarks or the fuzzer share.
//!
//! A helper that only one program uses stays in that program.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]
#![allow(
    clippy::missing_panics_doc,
    clippy::must_use_candidate,
    reason = "only tests call these helpers"
)]

pub mod builders;
pub mod bus;
pub mod claims;
pub mod etcd;
pub mod fuzz;
pub mod hub;
pub mod proxy;
pub mod records;
pub mod rng;
pub mod server;
pub mod trace;
pub mod wait;
