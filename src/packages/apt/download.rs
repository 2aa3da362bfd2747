//! Downloads .deb files with apt and moves them into a plan's directory.

use std::{
    fs,
    os::unix::fs::{PermissionsExt, chown},
    path::{Path, PathBuf},
};

use lockkeeper_core::packages::plan::PackageChange;
use lockkeeper_host::{layout::Layout, mounts::mount_point, node};

use super::{
    AptError, apt_get, durable, installed,
    repository::{self, Repository},
    sources, variants,
};

/// Downloads the exact version of each package of a local repository, using the private lists.
///
/// The download directory is recreated first, because apt accepts any existing file of the right
/// size. If some downloads fail, the successful ones are still moved into the repository.
pub(super) async fn download(layout: &Layout, into: &Repository) -> Result<(), AptError> {
    let dir = into.dir();
    durable::folder(&dir.join("debs"))?;
    if into.packages().is_empty() {
        return Ok(());
    }
    let incoming = into.incoming();
    durable::fresh_folder(&incoming)?;
    give_to_sandbox(&incoming)?;
    let exact = into.packages().iter().map(installed::exact_name);
    let download = apt_get::with_our_lists(layout, "apt-get")
        .args(["-qq", "download"])
        .args(exact)
        .current_dir(&incoming)
        .online();
    let done = download.finish().await?;
    let files = files_in(&incoming)?;
    let take = |package| {
        let file = downloaded_file(&files, package).ok_or_else(|| AptError::Said {
            doing: "downloading",
            said: format!("apt-get did not download {}", installed::exact_name(package)),
        })?;
        take(file, &repository::deb_path(dir, package))
    };
    let taken: Vec<_> = into.packages().iter().map(take).collect();
    let failure = (!done.status.success()).then(|| failed(&incoming, done.said()));
    durable::remove(&incoming)?;
    failure.map_or_else(|| taken.into_iter().collect(), Err)
}

fn failed(incoming: &Path, stderr: &str) -> AptError {
    if stderr.contains("No space left on device") || stderr.contains("enough free space") {
        return AptError::Full { mount: mount_point(incoming) };
    }
    let mut said = sources::complaint(stderr);
    if said.contains("could not be authenticated") {
        said.push_str("; the package source is not signed: sign it, or mark it with [trusted=yes]");
    }
    AptError::Said { doing: "downloading", said }
}

/// Makes a directory writable for `_apt`, the user that apt downloads as. Otherwise apt would
/// download as root.
fn give_to_sandbox(folder: &Path) -> Result<(), AptError> {
    chown(folder, node::user_id("_apt"), None).map_err(AptError::io("chown", folder))
}

pub(super) fn files_in(folder: &Path) -> Result<Vec<PathBuf>, AptError> {
    let entries = fs::read_dir(folder).map_err(AptError::io("read", folder))?;
    Ok(entries.flatten().map(|entry| entry.path()).collect())
}

/// Finds a package's downloaded file by name and size. The caller verifies its digest.
fn downloaded_file<'a>(files: &'a [PathBuf], package: &PackageChange) -> Option<&'a PathBuf> {
    let start = format!("{}_", package.name);
    let labelled = files.iter().filter_map(|path| {
        let name = path.file_name()?.to_str()?;
        let (_, label) = name.strip_prefix(&start)?.strip_suffix(".deb")?.rsplit_once('_')?;
        (fs::metadata(path).ok()?.len() == package.size).then_some((label, path))
    });
    variants::select_file(labelled, &package.arch)
}

/// Makes root the owner of a downloaded .deb, and moves it to `destination`.
pub(super) fn take(file: &Path, place: &Path) -> Result<(), AptError> {
    chown(file, Some(0), Some(0))
        .and_then(|()| fs::set_permissions(file, fs::Permissions::from_mode(0o644)))
        .and_then(|()| fs::rename(file, place))
        .map_err(AptError::io("move", file))
}
