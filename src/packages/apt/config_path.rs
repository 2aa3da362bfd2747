//! Paths of the apt configuration files that lockkeeper generates.

use std::path::PathBuf;

use lockkeeper_host::layout::Layout;

/// Returns the path of the apt configuration for the private lists. The file does not exist before
/// the first update check.
#[must_use]
pub fn for_private_lists(layout: &Layout) -> PathBuf {
    layout.state_dir().join("apt.conf")
}

/// Returns the path of the apt configuration for stages. It disables the hooks of `apt-get update`,
/// which are not meant for a stage's repository.
#[must_use]
pub(crate) fn for_stage(layout: &Layout) -> PathBuf {
    layout.state_dir().join("stage.conf")
}
