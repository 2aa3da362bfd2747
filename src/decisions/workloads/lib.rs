//! Workloads are systemd units and containers. This crate decides which of them to record before
//! an update, who is responsible for starting them after a reboot, and whether they have come back.
//! The executor gathers the facts and acts on the results.

pub mod address;
pub(crate) mod awaited;
pub mod baseline;
pub mod boot;
pub mod check;
pub mod cluster;
pub mod container;
pub mod container_images;
pub mod cron_jobs;
pub mod during_install;
pub mod engine_commands;
pub mod excuse;
pub mod expected_restart;
pub mod fail_fast;
pub(crate) mod failures;
pub mod in_service;
pub mod instances;
pub mod late_failures;
pub mod losses;
pub mod mount_points;
mod mounts;
pub mod nameless;
pub mod order;
pub mod orphan;
pub mod outlook;
pub mod owner;
pub mod process;
pub mod programs;
pub mod record;
pub mod remote_commands;
pub(crate) mod restart_loop;
pub mod restore_policy;
pub mod risk;
pub mod rootless;
pub mod running_jobs;
pub mod snaps;
pub mod start_attempts;
pub mod stop_reason;
pub mod successor;
pub mod supervisor;
pub mod suspect_packages;
#[cfg(test)]
mod testing;
pub mod unit;
pub mod waves;
pub mod workload_state;
