//! The apt and dpkg backend: selects updates, stages them, installs them and rolls them back.
//!
//! apt-get and dpkg are run as child processes, because libapt changes its soname with each release
//! and would keep its memory in our process. Three rules follow from their behaviour:
//!
//! - Update checks use lockkeeper's private package lists, and take none of the system's locks.
//! - apt does not hash a .deb that is already in its cache. So a stage is a private repository with
//!   an index that lockkeeper writes. apt then hashes every file during the installation, needs no
//!   network, keeps holds and auto marks, and removes no package outside the plan.
//! - Exit codes are unreliable (`dpkg --audit`, `apt-get check`), so success is judged by dpkg's
//!   database afterwards.

mod accepted;
pub mod apt_get;
mod broken;
pub(crate) mod changelog;
pub mod config;
pub(crate) mod config_path;
pub(crate) mod control;
mod download;
mod entries;
pub mod exact;
mod faults;
pub mod flag;
pub(crate) mod hidden;
mod hints;
mod hooks;
pub(crate) mod installed;
pub(crate) mod kept_back;
pub mod kernel;
pub(crate) mod locks;
mod manager;
pub mod old_kernels;
mod overrides;
mod owners;
mod pinned;
pub(crate) mod program;
mod refresh;
pub(crate) mod releases;
pub(crate) mod removals;
pub mod repair;
pub mod repository;
pub(crate) mod resolve;
pub(crate) mod scripts;
mod search;
pub mod set;
pub mod simulation;
mod soaking;
pub(crate) mod sources;
pub(crate) mod space;
pub mod stage;
mod stale;
pub(crate) mod status;
mod targets;
pub mod transaction;
mod twins;
mod uncommitted;
pub mod undo;
pub mod upgrade;
pub(crate) mod uris;
pub mod variants;
pub mod way_back;

pub use crate::{PackageError as AptError, durable, plans, progress};
pub use manager::Apt;
