//! Workloads are systemd units and containers. This module decides which of them to record before
//! an update, who is responsible for starting them after a reboot, and whether they have come back.
//! The executor gathers the facts and acts on the results.

pub mod address;
pub(crate) mod awaited;
pub mod boot;
pub mod check;
pub mod cluster;
pub mod container;
pub mod ends;
pub mod excuse;
pub(crate) mod failures;
pub mod health;
pub mod meanwhile;
pub mod nameless;
pub mod order;
pub mod orphan;
pub mod outlook;
pub mod owner;
pub mod record;
pub(crate) mod restless;
pub mod restore_policy;
pub mod risk;
pub mod rootless;
pub mod successor;
pub mod tie;
pub mod tries;
pub mod unit;
pub mod waves;
pub mod work;
pub mod workload_state;
pub mod wrapped;
