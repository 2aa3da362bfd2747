//! The dnf and rpm backend: selects updates, stages exactly those packages, and installs or rolls
//! them back.
//!
//! dnf (version 4) and rpm run as child processes. Their behaviour shapes this module:
//!
//! - Update checks use a private metadata cache, so the system's cache is not touched.
//! - dnf has no machine-readable output for a planned transaction, so its table is parsed
//!   ([`table`]). Anything unknown in the table is an error.
//! - dnf verifies neither the digest nor the signature of a local file, so lockkeeper does before
//!   each use.
//! - `dnf upgrade FILES` keeps each package's install reason, and marks new packages as
//!   dependencies. Plain rpm would give new packages no reason, and `dnf install` would mark them
//!   as user-installed.
//! - dnf reports success even if a `%post` scriptlet failed, so its log is searched for such
//!   failures.
//! - rpm records a new version before it erases the old one. After an interruption, both are
//!   installed.

mod changelog;
mod changeset;
mod download;
pub mod installed;
mod manager;
mod program;
mod reboot;
mod repair;
mod repoquery;
mod resolve;
mod rollback;
mod stage;
pub mod table;
mod transaction;
pub mod version;

pub use manager::Dnf;
