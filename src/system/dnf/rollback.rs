//! Prepares the rollback of a plan for dnf: saves the rpm files of the installed versions during
//! staging.
//!
//! An rpm package cannot be rebuilt from its installed files. A version that is in neither a
//! repository nor the system's dnf cache therefore cannot be restored.

use std::{fs, path::PathBuf};

use lockkeeper_core::{
    error::format_error_chain,
    packages::plan::{PackageChange, Plan},
};
use lockkeeper_host::layout::SystemPathLayout;
use lockkeeper_packages::{
    PackageError, durable, plans,
    rollback_plan::{RestoreMethod, RollbackEntry, RollbackPlan},
};

use super::{
    changeset::{self, RpmChangeset},
    download, program, repoquery,
};

/// Returns the currently installed versions of a plan's packages that the repositories still offer.
pub(crate) async fn available_previous_versions(
    layout: &SystemPathLayout,
    plan: &Plan,
) -> Result<Vec<PackageChange>, PackageError> {
    let previous: Vec<PackageChange> = plan.packages.iter().filter_map(reverse_change).collect();
    let offers =
        repoquery::find_by_nevra(layout, previous.iter().map(changeset::new_version_nevra)).await?;
    let found = |wanted: PackageChange| {
        let same = |offer: &&repoquery::RepoPackage| {
            (&offer.name, &offer.arch, &offer.evr) == (&wanted.name, &wanted.arch, &wanted.to)
        };
        let offer = offers.iter().filter(same).find(|offer| offer.sha256.is_some())?;
        let (sha256, origin) = (offer.sha256.clone()?, offer.repository.clone());
        Some(PackageChange { sha256, origin, size: offer.size, ..wanted })
    };
    Ok(previous.into_iter().filter_map(found).collect())
}

/// Returns the change from the plan's version of a package back to the version that it replaces,
/// with an empty digest and size.
fn reverse_change(package: &PackageChange) -> Option<PackageChange> {
    Some(PackageChange {
        from: Some(package.to.clone()),
        to: package.from.clone()?,
        sha256: String::new(),
        size: 0,
        ..package.clone()
    })
}

/// Saves the previous versions of a plan's packages durably, from the repositories or else from the
/// system's dnf cache. A package that is unavailable or lacks a valid signature is recorded as
/// missing, which is not an error.
pub async fn prepare_rollback(
    layout: &SystemPathLayout,
    plan: &Plan,
    offered: Vec<PackageChange>,
) -> Result<(), PackageError> {
    let changeset_for = |installs| RpmChangeset {
        direction: plans::TransactionDirection::Rollback,
        dir: layout.rollback_dir(&plan.id),
        installs,
        removals: Vec::new(),
    };
    let offered = changeset_for(offered);
    durable::recreate_private_dir(&offered.dir)?;
    let failed_downloads = download::download_changeset_rpms(layout, &offered).await?;
    let mut packages = Vec::new();
    for package in &plan.packages {
        let method = match reverse_change(package) {
            None => RestoreMethod::Remove { purge: false },
            Some(wanted) => {
                let is_wanted = |other: &PackageChange| {
                    changeset::new_version_nevra(other) == changeset::new_version_nevra(&wanted)
                };
                let download_error = failed_downloads
                    .iter()
                    .find(|(other, _)| is_wanted(other))
                    .map(|(_, why)| why.as_str());
                let offer = offered
                    .installs
                    .iter()
                    .find(|o| is_wanted(o))
                    .filter(|_| download_error.is_none());
                let found = match offer {
                    Some(offer) => Some(offer.clone()),
                    None => copy_rpm_from_dnf_cache(layout, &offered, wanted).await?,
                };
                restore_method(
                    layout,
                    package,
                    found.map(|found| changeset_for(vec![found])),
                    download_error,
                )
                .await
            }
        };
        packages.push(RollbackEntry { name: package.name.clone(), method });
    }
    let rollback = RollbackPlan { packages, ..RollbackPlan::default() };
    download::sync_rpms(&changeset_for(rollback.saved_packages()))?;
    plans::set_rollback_plan(layout, &plan.id, &rollback)
}

/// Checks the signature of a saved package, and returns how to restore it. `found` holds the saved
/// file, whose digest is already verified. `download_error` says why the download from a repository
/// failed.
async fn restore_method(
    layout: &SystemPathLayout,
    package: &PackageChange,
    found: Option<RpmChangeset>,
    download_error: Option<&str>,
) -> RestoreMethod {
    let why = match found {
        None => download_error.unwrap_or("no repository has it any more").to_owned(),
        Some(changes) => match download::check_signatures(layout, &changes).await {
            Ok(None) => match changes.installs.into_iter().next() {
                Some(package) => return RestoreMethod::Archive { package },
                None => String::new(),
            },
            Ok(Some(why)) => why.to_string(),
            Err(error) => format_error_chain(&error),
        },
    };
    let version = package.from.clone().unwrap_or_default();
    tracing::warn!("cannot roll back to {} {version}: {why}", package.name);
    RestoreMethod::Missing { version, why }
}

/// Copies a package from dnf's cache into the rollback, if the cached file is exactly the installed
/// package. rpm stores the digest of the installed header, and the header holds the digests of all
/// contents.
async fn copy_rpm_from_dnf_cache(
    layout: &SystemPathLayout,
    changes: &RpmChangeset,
    wanted: PackageChange,
) -> Result<Option<PackageChange>, PackageError> {
    let Some(cached) = find_rpm_in_dnf_cache(layout, &wanted) else { return Ok(None) };
    let header = ["--qf", "%{SHA256HEADER}\\n"];
    let rpm = || program::rpm_tool_command(layout, "rpm").arg("-q").args(header);
    let installed = rpm().arg(changeset::new_version_nevra(&wanted)).run_unchecked().await?;
    let offered = rpm().arg("-p").arg(&cached).run_unchecked().await?;
    let known = installed.status.success() && installed.stdout.trim().len() == 64;
    if !known || installed.stdout != offered.stdout {
        return Ok(None);
    }
    let destination = changes.rpm_path(&wanted);
    fs::copy(&cached, &destination).map_err(PackageError::io("copy", &cached))?;
    let (sha256, size) = durable::file_sha256_and_size(&destination)
        .map_err(PackageError::io("read", &destination))?;
    Ok(Some(PackageChange { sha256, size, origin: "cache".to_owned(), ..wanted }))
}

/// Finds a package's rpm file in the system's dnf cache, which has it only if `keepcache` is set.
fn find_rpm_in_dnf_cache(layout: &SystemPathLayout, wanted: &PackageChange) -> Option<PathBuf> {
    let version = wanted.to.split_once(':').map_or(wanted.to.as_str(), |(_, version)| version);
    let name = format!("{}-{version}.{}.rpm", wanted.name, wanted.arch);
    let repositories = fs::read_dir(layout.path_under_root("var/cache/dnf")).ok()?.flatten();
    let mut files = repositories.map(|dir| dir.path().join("packages").join(&name));
    files.find(|file| file.is_file())
}
