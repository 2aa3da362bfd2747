//! Tests the shipped hook `alertmanager`, and `blockers.alerts_url`, against a real Alertmanager.
//! Requires `prometheus-alertmanager`, `curl` and `jq`.

// These tests spawn the real server and the real hook.
#![allow(clippy::disallowed_methods)]

mod blocker;
mod fixtures;
mod hook;
