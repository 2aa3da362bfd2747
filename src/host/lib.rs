//! The Linux machine that a program runs on: its clocks, files, mounts, accounts and processes.
//!
//! Nothing here speaks D-Bus or uses the network.

pub mod accounts;
pub mod boot;
pub mod cgroup;
pub mod clock;
pub mod command;
mod command_line;
pub mod digest;
pub mod foreground;
pub mod forgets;
pub mod hardware;
pub mod layout;
pub mod mounts;
pub mod node;
pub mod os_release;
pub mod power;
pub mod processes;
pub mod readable;
pub mod state_file;
mod systemd_run;
pub mod trust;
