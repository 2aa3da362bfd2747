//! Pure decisions about packages: which versions are installed, kept back or removed. The crate
//! `packages` feeds these functions with data from apt or dnf and acts on the results.

pub mod deb_version;
pub mod kept_back;
pub mod origin;
pub mod plan;
pub mod stalled;
pub mod unfinished;
pub mod version;
