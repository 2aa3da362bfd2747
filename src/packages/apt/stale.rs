//! Keeps the old lists of broken sources away from apt, which would go on using them.
//!
//! The files are not deleted: apt compares the next Release file with the old one, and the lists
//! show which packages the admin's pins reserve for a source.

use std::path::Path;

use lockkeeper_host::layout::Layout;

use super::{
    AptError, apt_get, durable, installed,
    releases::{self, Known},
    targets::Target,
};

/// Hides these lists until the next refresh. Returns what apt knew of the installed packages while
/// it still saw them; nothing if no list is stale.
pub(super) async fn hide(layout: &Layout, stale: &[Target]) -> Result<Known, AptError> {
    if stale.is_empty() {
        return Ok(Known::default());
    }
    let installed = installed::query(layout).await?;
    let names = installed.iter().map(|package| format!("{}:{}", package.name, package.arch));
    let before = releases::look_up(layout, names).await?;
    // A list may be compressed. Release files stay: `APT::Default-Release` must match one.
    let is_stale = |file: &Path| {
        let plain = file.with_extension("");
        stale.iter().any(|target| target.list == file || target.list == plain)
    };
    durable::link_files(&layout.lists(), &layout.current_lists(), |file| !is_stale(file))?;
    apt_get::forget_cache(layout)?;
    Ok(before)
}
