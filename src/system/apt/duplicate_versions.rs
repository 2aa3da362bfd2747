//! Looks up the files of a version that several repositories offer, because they may differ.
//!
//! apt treats the copies as one version, and only reports the one that it would download. So it is
//! queried again, with the package lists of the other repositories hidden.

use std::{collections::BTreeSet, path::Path};

use lockkeeper_core::packages::origin::AptArchiveIdentity;
use lockkeeper_host::layout::SystemPathLayout;
use lockkeeper_packages::durable;
use lockkeeper_selection::PackageSelectionRules;

use super::{
    AptError, apt_get, releases,
    simulation::SimulatedInstall,
    uris::{self, PackageDownload, find_download},
};

/// Returns the file for each of `installs`. That is apt's choice, unless a channel's release has another digest,
/// which an allowed repository lists too. An archive that uploads a version again contradicts its carried index.
pub(super) async fn choose_debs(
    layout: &SystemPathLayout,
    rules: &PackageSelectionRules,
    installs: &[&SimulatedInstall],
) -> Result<Vec<PackageDownload>, AptError> {
    let key = |install: &SimulatedInstall| format!("{}:{}", install.name, install.arch);
    let fits = |install: &SimulatedInstall, files: &[PackageDownload]| {
        let sha256 = find_download(install, files).and_then(|file| file.sha256.as_deref());
        rules.digest_rejection(&key(install), sha256).is_none()
    };
    let mut files = uris::query_downloads(layout, installs.iter().map(|one| one.spec())).await?;
    let mut open: Vec<_> = installs.iter().copied().filter(|one| !fits(one, &files)).collect();
    if open.is_empty() {
        return Ok(files);
    }
    let policy = releases::query_apt_policy(layout, open.iter().map(|one| key(one))).await?;
    let archives =
        |one: &SimulatedInstall| policy.archives_offering_version(&one.name, &one.arch, &one.to);
    open.retain(|one| archives(one).len() > 1);
    let mut untried: Vec<_> = open.iter().flat_map(|one| archives(one)).collect();
    untried.retain(|archive| rules.allows_archive(archive));
    while let Some(archive) = untried.pop() {
        untried.retain(|other| *other != archive);
        let offered: Vec<_> =
            open.iter().copied().filter(|one| archives(one).contains(archive)).collect();
        if offered.is_empty() {
            continue;
        }
        let exact: Vec<_> = offered.iter().map(|one| one.spec()).collect();
        let found = query_debs_in(layout, |other| other == archive, exact.into_iter()).await?;
        for install in offered.into_iter().filter(|one| fits(one, &found)) {
            let wrong = find_download(install, &files).cloned();
            files.retain(|file| Some(file) != wrong.as_ref());
            files.extend(find_download(install, &found).cloned());
            open.retain(|other| *other != install);
        }
    }
    Ok(files)
}

/// Returns the files that the chosen repositories offer for each `name:arch=version` in `exact`,
/// according to their signed indexes.
pub(super) async fn query_debs_in(
    layout: &SystemPathLayout,
    is_chosen: impl Fn(&AptArchiveIdentity) -> bool,
    exact: impl Iterator<Item = String>,
) -> Result<Vec<PackageDownload>, AptError> {
    let dir = layout.allowed_repo_lists_dir();
    let unwanted = other_repo_list_files(layout, is_chosen).await?;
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

/// Returns the paths of the private package lists that belong to no chosen repository.
async fn other_repo_list_files(
    layout: &SystemPathLayout,
    is_chosen: impl Fn(&AptArchiveIdentity) -> bool,
) -> Result<BTreeSet<String>, AptError> {
    let archives = releases::query_configured_archives(layout).await?;
    let format = "$(DESCRIPTION)\t$(FILENAME)";
    let indexes = apt_get::apt_command_with_private_lists(layout, "apt-get")
        .args(["indextargets", "--format", format, "Identifier: Packages"])
        .output()
        .await?;
    let is_unwanted = |line: &str| {
        let (name, file) = line.split_once('\t')?;
        // A repository that is missing from `apt-cache policy` is not chosen.
        let wanted = archives.get(name).is_some_and(|source| is_chosen(&source.release));
        (!wanted).then(|| file.to_owned())
    };
    Ok(indexes.lines().filter_map(is_unwanted).collect())
}
