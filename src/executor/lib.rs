//! The root side: the verbs of `org.lockkeeper1.Executor`, one file each.

pub use self::{context::Context, error::WorkloadError, rules::Rules};

pub mod channel;
mod container_images;
mod context;
pub mod cycle;
mod error;
mod image_arrival;
pub mod images;
mod lock;
mod object;
pub mod packages;
pub mod reboot;
mod rules;
pub mod serve;
mod service;
pub mod workloads;

mod answer;
mod calls;
mod work_lock;
