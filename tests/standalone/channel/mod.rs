//! Tests release channels from the publisher to the node, including attacks on the way. Each attack
//! must be rejected with its own error and leave the node's state unchanged, and the genuine
//! channel must be accepted afterwards.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "tests")]

mod adding;
mod attacks;
mod bucket;
mod cincinnati;
mod cli;
mod fetching;
mod images;
mod lab;
mod mistakes;
mod naming;
mod omaha;
mod omaha_server;
mod promoting;
mod publishing;
mod recalling;
mod removing;
mod spool;
