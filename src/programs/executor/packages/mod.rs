//! The executor's package methods: checking for updates, and staging, installing and rolling back
//! packages. The apt and dnf specifics are in `lockkeeper_packages`.

mod ages;
pub mod apply;
pub mod at_boot;
pub mod blocker;
pub mod check;
mod data_steps;
pub mod denied;
pub mod describe;
pub(crate) mod earlier;
pub(crate) mod esm;
pub(crate) mod going_back;
pub mod old_kernels;
pub mod repair;
pub mod rollback;
pub mod space;
pub mod stage;
mod staged_plan;
pub mod transaction;
pub mod undo;
pub(crate) mod unfinished;
mod whole_release;
