//! The files of load balancers: made of templates as confd has them, fed from real keys, judged by the
//! real nginx and haproxy.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]

mod program;
mod shipped;
mod templates;
