//! The executor's package methods: checking for updates, and staging, installing and rolling back
//! packages. The apt and dnf specifics are in `lockkeeper_packages`.

mod ages;
pub mod apply;
pub mod at_boot;
pub mod blocker;
pub mod check;
pub mod denied;
pub mod describe;
mod follower;
pub mod old_kernels;
pub mod repair;
pub mod rollback;
pub mod stage;
pub mod transaction;
pub mod undo;
pub(crate) mod unfinished;
