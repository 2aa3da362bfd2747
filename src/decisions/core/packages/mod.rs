//! Packages as the cycle sees them: plans, versions, origins, and updates that are kept back or
//! unfinished. The crate `lockkeeper-selection` decides which versions may be installed.

pub mod deb_version;
pub mod earlier;
pub mod forward_only;
pub mod kept_back;
pub mod kernel_name;
pub mod memory;
pub mod named;
pub mod old_code;
pub mod origin;
pub mod plan;
pub mod stalled;
pub mod unfinished;
pub mod version;
