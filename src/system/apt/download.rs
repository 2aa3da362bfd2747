//! Downloads .deb files with apt and moves them into a plan's directory.

use std::{
    fs,
    os::unix::fs::chown,
    path::{Path, PathBuf},
};

use lockkeeper_core::packages::plan::PackageChange;
use lockkeeper_host::{layout::SystemPathLayout, mounts::mount_point, node};
use lockkeeper_packages::durable;

use super::{
    AptError, apt_get, channel_packages, cpu_variants, installed,
    repository::{self, LocalRepository},
    sources,
};

/// Downloads the exact version of each package of a local repository, using the private lists. A
/// package that came from a channel is not downloaded again.
///
/// The download directory is recreated first, because apt accepts any existing file of the right
/// size. If some downloads fail, the successful ones are still moved into the repository.
pub(super) async fn download_packages(
    layout: &SystemPathLayout,
    destination: &LocalRepository,
) -> Result<(), AptError> {
    let dir = destination.dir();
    durable::create_dir(&dir.join("debs"))?;
    let mut wanted = Vec::new();
    for package in destination.packages() {
        match channel_packages::imported_path(layout, package) {
            file if file.exists() => {
                durable::move_into_place(&file, &repository::deb_path(dir, package))?;
            }
            _ => wanted.push(package),
        }
    }
    if wanted.is_empty() {
        return Ok(());
    }
    let incoming = destination.download_dir();
    durable::recreate_dir(&incoming)?;
    chown_to_apt_user(&incoming)?;
    let exact = wanted.iter().copied().map(installed::name_arch_version_spec);
    let download = apt_get::apt_command_with_private_lists(layout, "apt-get")
        .args(["-qq", "download"])
        .args(exact)
        .current_dir(&incoming)
        .with_network();
    let done = download.run_unchecked().await?;
    let files = list_files(&incoming)?;
    let take = |package| {
        let file = find_downloaded_file(&files, package).ok_or_else(|| AptError::Failed {
            operation: "downloading",
            message: format!(
                "apt-get did not download {}",
                installed::name_arch_version_spec(package)
            ),
        })?;
        durable::move_into_place(file, &repository::deb_path(dir, package))
    };
    let taken: Vec<_> = wanted.into_iter().map(take).collect();
    let failure = (!done.status.success()).then(|| download_error(&incoming, done.error_output()));
    durable::remove_file_or_dir(&incoming)?;
    failure.map_or_else(|| taken.into_iter().collect(), Err)
}

fn download_error(incoming: &Path, stderr: &str) -> AptError {
    if stderr.contains("No space left on device") || stderr.contains("enough free space") {
        return AptError::Full { mount: mount_point(incoming) };
    }
    let mut message = sources::summarize_apt_errors(stderr);
    if message.contains("could not be authenticated") {
        message
            .push_str("; the package source is not signed: sign it, or mark it with [trusted=yes]");
    }
    AptError::Failed { operation: "downloading", message }
}

/// Creates a directory for [`channel_packages::download_files`], in which apt can download as its own user.
pub fn create_download_dir(dir: &Path) -> Result<(), AptError> {
    durable::create_dir(dir)?;
    // Only root may do that, and only root's apt changes its user.
    let _ = chown_to_apt_user(dir);
    Ok(())
}

/// Makes a directory writable for `_apt`, the user that apt downloads as. Otherwise apt would
/// download as root.
pub(super) fn chown_to_apt_user(dir: &Path) -> Result<(), AptError> {
    chown(dir, node::uid_of_user("_apt"), None).map_err(AptError::io("chown", dir))
}

pub(super) fn list_files(dir: &Path) -> Result<Vec<PathBuf>, AptError> {
    let entries = fs::read_dir(dir).map_err(AptError::io("read", dir))?;
    Ok(entries.flatten().map(|entry| entry.path()).collect())
}

/// Finds a package's downloaded file by name and size. The caller verifies its digest.
fn find_downloaded_file<'a>(files: &'a [PathBuf], package: &PackageChange) -> Option<&'a PathBuf> {
    let prefix = format!("{}_", package.name);
    let labelled = files.iter().filter_map(|path| {
        let name = path.file_name()?.to_str()?;
        let (_, label) = name.strip_prefix(&prefix)?.strip_suffix(".deb")?.rsplit_once('_')?;
        (fs::metadata(path).ok()?.len() == package.size).then_some((label, path))
    });
    cpu_variants::select_package_file_for_arch(labelled, &package.arch)
}
