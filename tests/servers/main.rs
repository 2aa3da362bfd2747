//! Tests that start real servers on loopback addresses: etcd, Prometheus, Alertmanager, nginx,
//! haproxy and rsync.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]

mod alertmanager;
mod alerts;
mod balancer;
mod channel;
mod doctor;
mod fleetlock;
mod lock_contract;
mod migrate;
mod ports;

// etcd fixtures shared by several test modules.
mod restricted_etcd;
mod tls_etcd;
