//! Identifies the Linux distribution from os-release(5).

use std::{fs, path::Path};

use lockkeeper_core::packages::origin::LinuxDistribution;

use super::layout::SystemPathLayout;

/// Returns the distribution of the running system.
#[must_use]
pub fn running_distribution() -> LinuxDistribution {
    read_distribution(&SystemPathLayout::for_running_system(Path::new("/nonexistent")))
}

/// Returns the distribution of the system in `layout`, from the standard locations of
/// os-release(5).
#[must_use]
pub fn read_distribution(layout: &SystemPathLayout) -> LinuxDistribution {
    let read = |path| fs::read_to_string(layout.path_under_root(path)).ok();
    let text = read("etc/os-release").or_else(|| read("usr/lib/os-release"));
    LinuxDistribution::parse_os_release(&text.unwrap_or_default())
}
