//! Makes a rollback exact: afterwards the files of the packages, `/etc` and dpkg's database are as they were.
//!
//! Installing the previous packages is not enough for that, because maintainer scripts do not undo each
//! other. So the machine is recorded before and after the installation ([`capture`]), and what differs is put
//! back ([`Rollback`]). docs/design/packages.md has the design.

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
mod shared;
pub(super) mod staging;
mod target;

pub use self::capture::changed_since;
pub(super) use self::{
    rollback::Rollback,
    target::{Pass, Staying},
};
