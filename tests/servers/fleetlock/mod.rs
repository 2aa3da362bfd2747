//! FleetLock as it is on the wire: what the hub takes and refuses, and what its client makes of the
//! answers of other servers.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]

mod clones;
mod config;
mod halt;
mod program;
mod protocol;
mod secrets;
mod servers;
mod storm;
mod view;
mod wire;
