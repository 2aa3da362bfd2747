//! Makes a rollback exact: it returns the packages' files, `/etc` and dpkg's database to their
//! state before the update.
//!
//! Installing the previous packages is not enough, because maintainer scripts do not reverse each
//! other's changes. So the files are recorded in manifests before and after the installation
//! ([`capture`]), and the differences that the update has made ([`writes`]) are reverted
//! ([`FileRollback`]). See docs/design/packages.md.

mod accounts;
pub(super) mod capture;
mod changes;
mod copies;
mod database;
mod history;
mod limits;
mod managed;
mod manifest;
mod paths;
mod rebuild;
mod records;
mod rollback;
mod root;
mod scope;
mod shared_files;
pub(super) mod staging;
mod target;
pub mod writes;

pub use self::rollback::preview_etc_changes;
pub(super) use self::{
    rebuild::PackageRebuilder,
    rollback::FileRollback,
    root::open_without_following_symlink,
    target::{PackagesKeptAtNewVersion, RestorePass},
    writes::WriteWatcher,
};
