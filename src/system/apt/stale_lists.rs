//! Hides the outdated package lists of broken sources from apt, which would otherwise keep using
//! them.
//!
//! The files are not deleted: apt compares the next Release file with the old one, and the lists
//! show which packages the administrator has pinned to a source.

use std::path::Path;

use lockkeeper_host::layout::SystemPathLayout;
use lockkeeper_packages::durable;

use super::{
    AptError, apt_get,
    index_targets::IndexTarget,
    installed,
    releases::{self, PolicyTable},
};

/// Hides the `stale` package lists until the next refresh. Returns apt's policy for the installed
/// packages from before the lists were hidden, or an empty table if no list is stale.
pub(super) async fn hide_stale_lists(
    layout: &SystemPathLayout,
    stale: &[IndexTarget],
) -> Result<PolicyTable, AptError> {
    if stale.is_empty() {
        return Ok(PolicyTable::default());
    }
    let installed = installed::query_dpkg_packages(layout).await?;
    let names = installed.iter().map(|package| format!("{}:{}", package.name, package.arch));
    let before = releases::query_apt_policy(layout, names).await?;
    // A list's file may have a compression suffix. Release files stay visible, because
    // `APT::Default-Release` must match one.
    let is_stale = |file: &Path| {
        let plain = file.with_extension("");
        stale.iter().any(|target| target.list == file || target.list == plain)
    };
    durable::link_files(
        &layout.package_lists_dir(),
        &layout.package_lists_without_broken_sources_dir(),
        |file| !is_stale(file),
    )?;
    apt_get::remove_private_apt_cache(layout)?;
    Ok(before)
}
