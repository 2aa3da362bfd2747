//! Debian packages: what to install, an exact stage of it, and the transaction that installs it.
//!
//! apt-get and dpkg are run as programs (libapt changes its name with each release, and would keep
//! its memory in ours). Three rules come from how they behave:
//!
//! - The lists of a check are our own; nobody's lock is taken.
//! - apt does not hash a .deb that already lies in its cache. So a stage is a private repository
//!   whose index we write ourselves: then apt hashes every file when it applies, needs no network,
//!   keeps holds and auto marks, and never removes a package.
//! - Exit codes lie (`dpkg --audit`, `apt-get check`); what counts is dpkg's own record afterwards.

mod accepted;
pub mod apt_get;
mod broken;
pub mod changelog;
pub mod config;
pub mod config_path;
pub mod control;
mod download;
mod entries;
pub mod exact;
mod faults;
pub mod flag;
pub mod hidden;
mod hints;
mod hooks;
pub mod installed;
pub mod kept_back;
pub mod kernel;
pub mod locks;
mod manager;
pub mod old_kernels;
mod overrides;
mod owners;
mod pinned;
pub mod program;
mod refresh;
pub mod releases;
pub mod removals;
pub mod repair;
pub mod repository;
pub mod resolve;
pub mod scripts;
mod search;
pub mod set;
pub mod simulation;
mod soaking;
pub mod sources;
pub mod space;
pub mod stage;
mod stale;
pub mod status;
mod targets;
pub mod transaction;
mod twins;
mod uncommitted;
pub mod undo;
pub mod upgrade;
pub mod uris;
pub mod variants;
pub mod way_back;

pub use super::packages::{PackageError as AptError, durable, plans, progress};
pub use manager::Apt;
