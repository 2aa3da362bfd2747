//! The root side: the verbs of `org.lockkeeper1.Executor`, one file each.

pub use self::{context::Context, error::WorkloadError, rules::Rules};

pub mod channel;
pub mod container_images;
mod context;
pub mod cycle;
mod error;
pub mod images;
pub mod lock;
mod object;
pub mod packages;
pub mod reboot;
mod rules;
pub mod serve;
mod service;
pub mod workloads;

mod answer;
mod calls;
mod own_unit;
mod work_lock;

/// Where the executor keeps its files on an installed system (root, 0755).
pub const STATE: &str = "/var/lib/lockkeeper-executor";
