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

pub mod apt_get;
pub mod archive_lists;
mod batches;
mod broken_sources;
mod carried_indexes;
pub(crate) mod changelog;
pub mod channel_packages;
pub mod config;
pub(crate) mod config_path;
pub(crate) mod control;
pub mod cpu_variants;
mod deb_writer;
mod download;
mod duplicate_versions;
mod etckeeper;
pub mod exact;
mod footprint;
mod going_back;
pub(crate) mod hidden;
mod hints;
mod hooks;
mod index_targets;
pub mod installed;
pub mod installed_set;
pub(crate) mod kept_back;
mod kept_firewall;
pub mod kernel;
pub mod kernel_history;
mod kernel_modules;
pub(crate) mod locks;
mod log_errors;
mod manager;
mod microcode;
mod named;
pub mod old_kernels;
mod owners;
mod pinned;
pub(crate) mod program;
pub mod reboot_flag;
mod refresh;
mod refused_downloads;
mod release_info;
pub mod release_upgrade;
pub(crate) mod releases;
pub(crate) mod removals;
pub mod repair;
pub mod repository;
pub(crate) mod resolve;
pub mod rollback;
pub mod saved_packages;
pub(crate) mod scripts;
mod search;
pub mod simulation;
mod soaking;
mod source_entries;
mod source_packages;
pub(crate) mod sources;
pub(crate) mod space;
pub mod stage;
mod stale_lists;
mod statoverride;
pub(crate) mod status;
mod stopped_services;
pub mod transaction;
pub mod ucf;
mod unused;
pub(crate) mod uris;

pub use download::create_download_dir;
pub use lockkeeper_packages::PackageError as AptError;
pub use manager::Apt;
