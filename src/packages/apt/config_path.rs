//! Where the files with our options for apt are.

use std::path::PathBuf;

use lockkeeper_host::layout::Layout;

/// The file; there is none before the first check.
#[must_use]
pub fn path(layout: &Layout) -> PathBuf {
    layout.state().join("apt.conf")
}

/// The same for work on a stage, which is an archive of its own: no hook is about that.
#[must_use]
pub(crate) fn of_stage(layout: &Layout) -> PathBuf {
    layout.state().join("stage.conf")
}
