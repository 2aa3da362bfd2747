//! Identifies the Linux distribution from os-release(5).

use std::{fs, path::Path};

use lockkeeper_core::packages::choice::Distribution;

use super::layout::Layout;

/// Returns the distribution of the running system.
#[must_use]
pub fn running_distribution() -> Distribution {
    read_distribution(&Layout::system(Path::new("/nonexistent")))
}

/// Returns the distribution of the system in `layout`, from the standard locations of
/// os-release(5).
#[must_use]
pub fn read_distribution(layout: &Layout) -> Distribution {
    let read = |path| fs::read_to_string(layout.system_path(path)).ok();
    let text = read("etc/os-release").or_else(|| read("usr/lib/os-release"));
    Distribution::parse(&text.unwrap_or_default())
}
