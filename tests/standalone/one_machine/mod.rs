//! Runs the agent's decisions on one simulated machine for days, and reads what it tells its administrator.
#![allow(clippy::unwrap_used, reason = "tests")]

mod host;
mod server;
mod steps;
mod weeks;
