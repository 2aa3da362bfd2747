//! Tests the generation of load balancer configuration from confd-style templates and etcd keys.
//! The real nginx and haproxy validate the output.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]

mod program;
mod shipped;
mod templates;
