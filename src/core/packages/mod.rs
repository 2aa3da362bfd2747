//! Which packages are installed, left out or removed.

pub mod canary;
pub mod choice;
pub mod deb_version;
pub mod denied;
pub mod old_kernels;
pub mod plan;
pub mod removal;
pub mod stalled;
pub mod unfinished;
