//! Tests that start real servers on loopback addresses: etcd, Prometheus, nginx and haproxy.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]

mod alerts;
mod balancer;
mod doctor;
mod fleetlock;
mod lock_contract;
mod migrate;

// etcd fixtures shared by several test modules.
mod restricted_etcd;
mod tls_etcd;
