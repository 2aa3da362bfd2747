//! Tests that start a private dbus-daemon.

mod checks;
mod terminal;
mod workloads;
