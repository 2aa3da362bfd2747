//! Downloads packages with dnf and checks their signatures.

use std::{
    collections::BTreeSet,
    fs,
    os::unix::fs::{PermissionsExt, chown},
    path::{Path, PathBuf},
};

use lockkeeper_core::packages::plan::PackageChange;
use lockkeeper_host::{command::Finished, layout::Layout, mounts::mount_point};

use super::{
    course::{self, Course},
    program,
};
use crate::{PackageError, durable};

/// Downloads the exact versions that a changeset installs, using lockkeeper's private metadata.
/// Returns the packages that could not be downloaded, each with the reason. The others are moved to
/// their final paths.
pub(super) async fn download<'c>(
    layout: &Layout,
    course: &'c Course,
) -> Result<Vec<(&'c PackageChange, String)>, PackageError> {
    durable::folder(&course.dir.join("rpms"))?;
    if course.comes.is_empty() {
        return Ok(Vec::new());
    }
    let incoming = course.dir.join("download");
    durable::fresh_folder(&incoming)?;
    let download = program::with_our_metadata(layout)?
        // Keep the metadata from expiring instead of passing `-C`, which would prevent the
        // download.
        .args([program::AS_IT_IS, "--disableexcludes=all", "download", "--destdir"])
        .arg(&incoming)
        .args(course.comes.iter().map(course::name));
    let done = download.online().finish().await?;
    if done.stderr.contains("No space left on device") {
        return Err(PackageError::Full { mount: mount_point(&incoming) });
    }
    let files = digests(incoming.clone()).await?;
    let mut missing = Vec::new();
    for package in &course.comes {
        let is_it = |(_, digest): &&(PathBuf, Digest)| *digest == digest_of(package);
        match files.iter().find(is_it) {
            Some((file, _)) => place(file, &course.file(package))?,
            None if done.status.success() => {
                missing.push((package, "the downloaded file has the wrong digest".to_owned()));
            }
            None => missing.push((package, lost(&done, &package.name))),
        }
    }
    durable::remove(&incoming)?;
    Ok(missing)
}

/// Extracts why a package's download failed from dnf's output: `[MIRROR] web-2-1.noarch.rpm: Status
/// code: 404 for …`.
fn lost(done: &Finished, name: &str) -> String {
    let about = |line: &&str| {
        let file = ["[MIRROR] ", "[FAILED] "].iter().find_map(|mark| line.strip_prefix(mark));
        file.is_some_and(|file| file.starts_with(&format!("{name}-")))
    };
    let line = done.stdout.split(['\n', '\r']).find(about);
    let why = line.and_then(|line| line.split_once(": ")).map(|(_, why)| why.to_owned());
    why.unwrap_or_else(|| program::complaint(done))
}

/// A file's SHA-256 and its size in bytes.
type Digest = (String, u64);

pub(super) fn digest_of(package: &PackageChange) -> Digest {
    (package.sha256.clone(), package.size)
}

/// Returns every file in a directory with its digest. Hashing takes seconds, so it runs on a
/// blocking thread to keep the executor responsive on D-Bus.
async fn digests(folder: PathBuf) -> Result<Vec<(PathBuf, Digest)>, PackageError> {
    let all = move || {
        let entries = fs::read_dir(&folder).map_err(PackageError::io("read", &folder))?;
        let files = entries.flatten().map(|entry| entry.path()).filter(|path| path.is_file());
        let digest = |path: PathBuf| {
            let digest = durable::digest(&path).map_err(PackageError::io("read", &path))?;
            Ok((path, digest))
        };
        files.map(digest).collect()
    };
    blocking(all).await
}

pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, PackageError> + Send + 'static,
) -> Result<T, PackageError> {
    tokio::task::spawn_blocking(work).await.unwrap_or_else(|panic| {
        Err(PackageError::Said { doing: "hashing packages", said: panic.to_string() })
    })
}

/// Moves a downloaded file to `destination`, owned by root and world-readable.
fn place(file: &Path, place: &Path) -> Result<(), PackageError> {
    chown(file, Some(0), Some(0))
        .and_then(|()| fs::set_permissions(file, fs::Permissions::from_mode(0o644)))
        .and_then(|()| fs::rename(file, place))
        .map_err(PackageError::io("move", file))
}

/// Syncs a changeset's rpm files and their directories to disk.
pub(super) fn sync(course: &Course) -> Result<(), PackageError> {
    for package in &course.comes {
        durable::sync(&course.file(package))?;
    }
    durable::sync(&course.dir.join("rpms"))?;
    durable::sync(&course.dir)
}

/// Why rpm does not accept the downloaded files.
#[derive(Debug, thiserror::Error)]
pub(super) enum BadFile {
    #[error("{0} has no valid signature by a key that rpm trusts (import the key with `rpmkeys --import`)")]
    Unsigned(String),
    #[error("none of the downloaded files contains the package {0}")]
    Missing(String),
}

/// Checks a changeset's files with rpm, and returns the first problem. Each file must be signed by
/// a key that the system trusts, and must contain the expected package.
pub(super) async fn check_signatures(
    layout: &Layout,
    course: &Course,
) -> Result<Option<BadFile>, PackageError> {
    let files = || course.comes.iter().map(|package| course.file(package));
    let check = program::rpm(layout, "rpmkeys").args(["--define", "_pkgverify_level all"]);
    let done = check.arg("--checksig").args(files()).finish().await?;
    if !done.status.success() {
        let bad = done.stdout.lines().find(|line| line.contains("NOT OK")).unwrap_or("a package");
        let name = Path::new(bad.split(": ").next().unwrap_or(bad)).file_name();
        let name = name.unwrap_or_default().to_string_lossy().into_owned();
        return Ok(Some(BadFile::Unsigned(name)));
    }
    let format = ["-qp", "--qf", "%{NAME}-%{EVR}.%{ARCH}\\n"];
    let named = program::rpm(layout, "rpm").args(format).args(files()).output().await?;
    let short = |name: &str| name.replacen("-0:", "-", 1);
    let there: BTreeSet<String> = named.lines().map(short).collect();
    let wanted: BTreeSet<String> = course.comes.iter().map(course::name).collect();
    Ok(wanted.difference(&there).next().map(|name| BadFile::Missing(name.clone())))
}
