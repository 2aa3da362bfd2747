//! Access to the local Linux machine: its clocks, files, mounts, accounts and processes.
//!
//! This crate uses neither D-Bus nor the network.

pub mod accounts;
pub mod boot;
pub mod cgroup;
pub mod clock;
pub mod command;
mod command_line;
pub mod config_lines;
pub mod digest;
pub mod disks;
pub mod error_quote;
pub mod foreground;
pub mod hardware;
pub mod iproute;
pub mod layout;
pub mod memory;
pub mod mounts;
pub mod node;
pub mod os_release;
pub mod power;
pub mod processes;
pub mod readable;
pub mod regular_file;
pub mod room;
pub mod state_file;
mod systemd_run;
pub mod trust;
pub mod volatile_root;
