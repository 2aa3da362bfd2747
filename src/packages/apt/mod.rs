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
