//! Paths of the apt configuration files that lockkeeper generates.

use std::path::PathBuf;

use lockkeeper_host::layout::SystemPathLayout;

/// Returns the path of the apt configuration for the private lists. The file does not exist before
/// the first update check.
#[must_use]
pub fn private_lists_apt_config_path(layout: &SystemPathLayout) -> PathBuf {
    layout.state_dir().join("apt.conf")
}

/// Returns the path of the apt configuration for stages. It disables the hooks of `apt-get update`,
/// which are not meant for a stage's repository.
#[must_use]
pub(crate) fn staged_repo_apt_config_path(layout: &SystemPathLayout) -> PathBuf {
    layout.state_dir().join("stage.conf")
}
