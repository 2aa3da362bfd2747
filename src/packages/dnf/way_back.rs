//! Prepares the rollback of a plan for dnf: saves the rpm files of the installed versions during
//! staging.
//!
//! An rpm package cannot be rebuilt from its installed files. A version that is in neither a
//! repository nor the system's dnf cache therefore cannot be restored.

use std::{fs, path::PathBuf};

use lockkeeper_core::{
    error::chain,
    packages::plan::{PackageChange, Plan},
};
use lockkeeper_host::layout::Layout;

use super::{
    course::{self, Course},
    download, offers, program,
};
use crate::{
    PackageError, durable, plans,
    way_back::{Earlier, How, WayBack},
};

/// Returns the currently installed versions of a plan's packages that the repositories still offer.
pub(crate) async fn survey(
    layout: &Layout,
    plan: &Plan,
) -> Result<Vec<PackageChange>, PackageError> {
    let earlier: Vec<PackageChange> = plan.packages.iter().filter_map(earlier).collect();
    let offers = offers::named(layout, earlier.iter().map(course::name)).await?;
    let found = |wanted: PackageChange| {
        let same = |offer: &&offers::Offer| {
            (&offer.name, &offer.arch, &offer.evr) == (&wanted.name, &wanted.arch, &wanted.to)
        };
        let offer = offers.iter().filter(same).find(|offer| offer.sha256.is_some())?;
        let (sha256, origin) = (offer.sha256.clone()?, offer.repository.clone());
        Some(PackageChange { sha256, origin, size: offer.size, ..wanted })
    };
    Ok(earlier.into_iter().filter_map(found).collect())
}

/// Returns the change from the plan's version of a package back to the version that it replaces,
/// with an empty digest and size.
fn earlier(package: &PackageChange) -> Option<PackageChange> {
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
pub async fn secure(
    layout: &Layout,
    plan: &Plan,
    offered: Vec<PackageChange>,
) -> Result<(), PackageError> {
    let course = |comes| Course {
        way: plans::Way::Back,
        dir: layout.back(&plan.id),
        comes,
        goes: Vec::new(),
    };
    let offered = course(offered);
    durable::fresh_private_directory(&offered.dir)?;
    let lost = download::download(layout, &offered).await?;
    let mut packages = Vec::new();
    for package in &plan.packages {
        let how = match earlier(package) {
            None => How::Remove { purge: false },
            Some(wanted) => {
                let is_it = |other: &PackageChange| course::name(other) == course::name(&wanted);
                let lost = lost.iter().find(|(other, _)| is_it(other)).map(|(_, why)| why.as_str());
                let offer = offered.comes.iter().find(|o| is_it(o)).filter(|_| lost.is_none());
                let found = match offer {
                    Some(offer) => Some(offer.clone()),
                    None => from_cache(layout, &offered, wanted).await?,
                };
                how(layout, package, found.map(|found| course(vec![found])), lost).await
            }
        };
        packages.push(Earlier { name: package.name.clone(), how });
    }
    let back = WayBack { packages, ..WayBack::default() };
    download::sync(&course(back.changes()))?;
    plans::set_way_back(layout, &plan.id, &back)
}

/// Checks the signature of a saved package, and returns how to restore it. `found` holds the saved
/// file, whose digest is already verified. `download_error` says why the download from a repository
/// failed.
async fn how(
    layout: &Layout,
    package: &PackageChange,
    found: Option<Course>,
    lost: Option<&str>,
) -> How {
    let why = match found {
        None => lost.unwrap_or("no repository has it any more").to_owned(),
        Some(course) => match download::check_signatures(layout, &course).await {
            Ok(None) => match course.comes.into_iter().next() {
                Some(package) => return How::Archive { package },
                None => String::new(),
            },
            Ok(Some(why)) => why.to_string(),
            Err(error) => chain(&error),
        },
    };
    let version = package.from.clone().unwrap_or_default();
    tracing::warn!("cannot roll back to {} {version}: {why}", package.name);
    How::Missing { version, why }
}

/// Copies a package from dnf's cache into the rollback, if the cached file is exactly the installed
/// package. rpm stores the digest of the installed header, and the header holds the digests of all
/// contents.
async fn from_cache(
    layout: &Layout,
    course: &Course,
    wanted: PackageChange,
) -> Result<Option<PackageChange>, PackageError> {
    let Some(cached) = cached(layout, &wanted) else { return Ok(None) };
    let header = ["--qf", "%{SHA256HEADER}\\n"];
    let rpm = || program::rpm(layout, "rpm").arg("-q").args(header);
    let installed = rpm().arg(course::name(&wanted)).finish().await?;
    let offered = rpm().arg("-p").arg(&cached).finish().await?;
    let known = installed.status.success() && installed.stdout.trim().len() == 64;
    if !known || installed.stdout != offered.stdout {
        return Ok(None);
    }
    let place = course.file(&wanted);
    fs::copy(&cached, &place).map_err(PackageError::io("copy", &cached))?;
    let (sha256, size) = durable::digest(&place).map_err(PackageError::io("read", &place))?;
    Ok(Some(PackageChange { sha256, size, origin: "cache".to_owned(), ..wanted }))
}

/// Finds a package's rpm file in the system's dnf cache, which has it only if `keepcache` is set.
fn cached(layout: &Layout, wanted: &PackageChange) -> Option<PathBuf> {
    let version = wanted.to.split_once(':').map_or(wanted.to.as_str(), |(_, version)| version);
    let name = format!("{}-{version}.{}.rpm", wanted.name, wanted.arch);
    let repositories = fs::read_dir(layout.at("var/cache/dnf")).ok()?.flatten();
    let mut files = repositories.map(|folder| folder.path().join("packages").join(&name));
    files.find(|file| file.is_file())
}
