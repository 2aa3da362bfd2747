//! Finds out whether a version that both an allowed and a disallowed repository offer is the same
//! file in both.
//!
//! apt treats the copies as one version, and only reports the one that it would download. So it is
//! queried again, with the package lists of the disallowed repositories hidden.

use std::{collections::BTreeSet, path::Path};

use lockkeeper_host::layout::SystemPathLayout;
use lockkeeper_packages::durable;
use lockkeeper_selection::PackageSelectionRules;

use super::{
    AptError, apt_get, releases,
    uris::{self, PackageDownload},
};

/// Returns the files that the allowed repositories offer for each `name:arch=version` in `exact`,
/// according to their signed indexes.
pub(super) async fn query_debs_in_allowed_repos(
    layout: &SystemPathLayout,
    rules: &PackageSelectionRules,
    exact: impl Iterator<Item = String>,
) -> Result<Vec<PackageDownload>, AptError> {
    let dir = layout.allowed_repo_lists_dir();
    let unwanted = disallowed_repo_list_files(layout, rules).await?;
    let is_wanted = |file: &Path| !unwanted.contains(&file.display().to_string());
    durable::link_files(&apt_get::usable_package_lists_dir(layout), &dir, is_wanted)?;
    let lists = format!("Dir::State::Lists={}", dir.display());
    let apt_get = apt_get::apt_command_with_private_lists(layout, "apt-get")
        .args(["-o", &lists])
        // Bypass apt's cache, which was built from all lists.
        .args(["-o", "Dir::Cache::pkgcache="]);
    let found = uris::query_downloads_with(apt_get, exact).await;
    durable::remove_file_or_dir(&dir)?;
    found
}

/// Returns the paths of the private package lists that belong to disallowed repositories.
async fn disallowed_repo_list_files(
    layout: &SystemPathLayout,
    rules: &PackageSelectionRules,
) -> Result<BTreeSet<String>, AptError> {
    let archives = releases::query_configured_archives(layout).await?;
    let format = "$(DESCRIPTION)\t$(FILENAME)";
    let indexes = apt_get::apt_command_with_private_lists(layout, "apt-get")
        .args(["indextargets", "--format", format, "Identifier: Packages"])
        .output()
        .await?;
    let is_unwanted = |line: &str| {
        let (name, file) = line.split_once('\t')?;
        // A repository that is missing from `apt-cache policy` counts as disallowed.
        let wanted = archives.get(name).is_some_and(|source| rules.allows_archive(&source.release));
        (!wanted).then(|| file.to_owned())
    };
    Ok(indexes.lines().filter_map(is_unwanted).collect())
}
