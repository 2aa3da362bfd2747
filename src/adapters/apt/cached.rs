//! Packages that lie in the system's own cache: each of them saves a download, and one that can be linked its
//! room, too.

use std::{
    fs,
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::{Path, PathBuf},
};

use super::{AptError, durable, repository::deb_path};
use crate::{
    adapters::{command::Command, layout::Layout},
    core::packages::plan::PackageChange,
};

/// Puts those that the cache has into the archives of `dir`, by a hard link; answers which.
pub async fn link(
    layout: &Layout,
    dir: &Path,
    packages: &[PackageChange],
) -> Result<Vec<PackageChange>, AptError> {
    let mut linked = Vec::new();
    let mut elsewhere = Vec::new();
    for package in packages {
        let Some(cached) = find(layout, package).filter(|file| is_roots(file)) else { continue };
        match fs::hard_link(&cached, deb_path(dir, package)) {
            Ok(()) => linked.push(package.clone()),
            Err(_) => elsewhere.push((cached, package)),
        }
    }
    if !elsewhere.is_empty() && layout.is_running_system() {
        linked.extend(link_outside(dir, &elsewhere).await?);
    }
    Ok(linked)
}

/// To the fence around this process belongs that its own folder is a mount, which no link leads into.
async fn link_outside(
    dir: &Path,
    files: &[(PathBuf, &PackageChange)],
) -> Result<Vec<PackageChange>, AptError> {
    let device = |path: &Path| fs::metadata(path).map(|meta| meta.dev()).ok();
    let own = device(dir);
    let near: Vec<_> = files.iter().filter(|(file, _)| device(file) == own).collect();
    if near.is_empty() {
        return Ok(Vec::new());
    }
    let links = dir.join("links");
    durable::fresh_folder(&links)?;
    let link = Command::new("ln")
        .arg("--target-directory")
        .arg(&links)
        .arg("--")
        .args(near.iter().map(|(file, _)| file))
        .outside();
    // What it does not link is copied, or fetched.
    if let Err(error) = link.output().await {
        tracing::warn!(%error, "packages of apt's cache cannot be linked");
    }
    let mut linked = Vec::new();
    for (file, package) in near {
        let link = links.join(file.file_name().unwrap_or_default());
        if is_it(&link, package) && fs::rename(&link, deb_path(dir, package)).is_ok() {
            linked.push((*package).clone());
        }
    }
    durable::remove(&links)?;
    Ok(linked)
}

/// Copies a package, if the cache has exactly the archive's.
pub fn copy(layout: &Layout, dir: &Path, package: &PackageChange) -> Result<bool, AptError> {
    let Some(cached) = find(layout, package) else { return Ok(false) };
    let place = deb_path(dir, package);
    fs::copy(&cached, &place)
        .and_then(|_| fs::set_permissions(&place, fs::Permissions::from_mode(0o644)))
        .map_err(AptError::io("copy", &cached))?;
    Ok(is_it(&place, package))
}

/// Finds the package in apt's cache by digest: the file name may end in a CPU variant.
fn find(layout: &Layout, package: &PackageChange) -> Option<PathBuf> {
    let start = format!("{}_{}_", package.name, package.to.replace(':', "%3a"));
    let entries = fs::read_dir(layout.at("var/cache/apt/archives")).ok()?.flatten();
    let named = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(&start));
    named.map(|entry| entry.path()).find(|file| is_it(file, package))
}

fn is_it(path: &Path, package: &PackageChange) -> bool {
    let expected = (package.sha256.as_str(), package.size);
    durable::digest(path).is_ok_and(|(sha256, size)| (sha256.as_str(), size) == expected)
}

/// Nobody else can write into it, whoever has it open.
fn is_roots(path: &Path) -> bool {
    fs::symlink_metadata(path)
        .is_ok_and(|meta| meta.is_file() && meta.uid() == 0 && meta.mode() & 0o022 == 0)
}
