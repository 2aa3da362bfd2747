//! lockkeeper updates Debian and Ubuntu machines, and lets those of a fleet reboot one at a time.
//!
//! One library for all programs in `src/bin`. Its parts:
//!
//! - `core` decides. It is pure: [`step`](core::cycle::step::step) takes the state and an event, and
//!   returns the new state and the effects to carry out.
//! - [`config`] reads the configuration.
//! - [`adapters`] talk to everything outside: package managers, etcd, systemd, container engines, files.
//! - [`daemon`] is the agent, which runs without privileges. [`executor`] does what needs root. [`dbus`] is what
//!   they say to each other.
//! - [`cli`] is `rebootctl`, [`hub`] a lock server without etcd.
//! - [`observe`] is logging.
//!
//! ARCHITECTURE.md follows one update through the files.

pub mod adapters;
pub mod cli;
pub mod config;
pub mod core;
pub mod daemon;
pub mod dbus;
pub mod executor;
pub mod hub;
pub mod observe;
