//! Tests the FleetLock protocol over HTTP: which requests the hub accepts and rejects, and how the
//! client handles the responses of third-party servers.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]

mod canaries;
mod clones;
mod concurrency;
mod config;
mod documents;
mod halt;
mod init;
mod limits;
mod loss;
mod manage;
mod monitoring;
mod other_servers;
mod program;
mod protocol;
mod records;
mod reminders;
mod restored_etcd;
mod rights;
mod secrets;
mod turns;
mod view;
mod waiting;
mod wire;
