//! Makes a rollback exact: it returns the packages' files, `/etc` and dpkg's database to their
//! state before the update.
//!
//! Installing the previous packages is not enough, because maintainer scripts do not reverse each
//! other's changes. So the files are recorded in manifests before and after the installation
//! ([`capture`]), and the differences are reverted ([`FileRollback`]). See docs/design/packages.md.

mod accounts;
pub(super) mod capture;
mod changes;
mod copies;
mod database;
mod history;
mod manifest;
mod rebuild;
mod records;
mod rollback;
mod root;
mod scope;
mod shared_files;
pub(super) mod staging;
mod target;

pub use self::capture::etc_paths_changed_since_install;
pub(super) use self::{
    rollback::FileRollback,
    target::{PackagesKeptAtNewVersion, RestorePass},
};
