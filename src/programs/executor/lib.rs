//! The privileged half of lockkeeper: implements the D-Bus interface `org.lockkeeper1.Executor`,
//! through which the unprivileged agent requests everything that needs root. `service` dispatches
//! each method to the module that implements it.

pub use self::{
    context::ExecutorContext,
    error::{KernelTrialError, WorkloadError},
    rules::UpdateSettings,
};

pub mod baseline;
mod changes;
pub mod channel;
pub mod container_images;
mod context;
pub mod cycle;
mod disturbances;
mod error;
mod image_arrival;
mod lock;
mod object;
pub mod package_manager;
pub mod packages;
mod quarantine;
pub mod reboot;
mod review;
mod rules;
pub mod serve;
mod service;
mod shared_settings;
mod snaps;
mod update_check;
pub mod workloads;

mod calls;
mod conversions;
pub mod withdrawal;
mod work_lock;
