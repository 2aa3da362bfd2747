//! The packages that a release channel keeps. The publisher describes each in an index. A node presents
//! that index to apt as a local repository without files, and staging takes the files that the agent
//! has downloaded.

use std::{
    fs::{self, File},
    io::{self, Read},
    path::{Path, PathBuf},
};

use lockkeeper_core::{digest::encode_hex, packages::plan::PackageChange};
use lockkeeper_host::{command::HostCommand, layout::SystemPathLayout};
use lockkeeper_packages::durable;
use lockkeeper_releases::{
    package_index::{INDEX_FIELDS, kept_file_fields},
    release::ReleasePackage,
};
use sha2::{Digest, Sha256};

use super::{AptError, apt_get, control, repository};

/// Downloads each SHA-256 from its URL to a file with apt's own downloader, which knows this machine's proxies and
/// credentials, and verifies the digests.
pub async fn download_files(files: &[(&str, &str, PathBuf)]) -> Result<(), AptError> {
    let mut download =
        HostCommand::new("/usr/lib/apt/apt-helper").args(["-qq", "download-file"]).with_network();
    for (sha256, url, file) in files {
        // For `file:`, apt would make a link.
        let url =
            url.strip_prefix("file:").map_or((*url).to_owned(), |path| format!("copy:{path}"));
        download = download.arg(url).arg(file).arg(format!("SHA256:{sha256}"));
    }
    apt_get::run_apt(download, "downloading").await.map(drop)
}

/// Returns the index entry of `package`, whose verified file is `deb`.
pub async fn index_entry(deb: &Path, package: &ReleasePackage) -> Result<String, AptError> {
    let fields = HostCommand::new("dpkg-deb").arg("--field").arg("--").arg(deb);
    let fields = fields.args(INDEX_FIELDS).output().await?;
    let ReleasePackage { name, arch, version, .. } = package;
    if control::stanza_name_arch_version(&fields) != Some((name, arch, version)) {
        let message = format!("the file of {name} {version} contains another package");
        return Err(AptError::Failed { operation: "indexing", message });
    }
    Ok(format!("{}\n{}", fields.trim_end(), kept_file_fields(package)))
}

/// Writes the repository for `index`, deletes all others, and returns its directory.
pub(super) fn set_up_repository(
    layout: &SystemPathLayout,
    index: Option<&str>,
) -> Result<Option<PathBuf>, AptError> {
    let parent = layout.channel_packages_dir();
    // apt may take a rewritten index for unchanged, so each index has a directory of its own.
    let dir = index.map(|index| parent.join(&encode_hex(&Sha256::digest(index))[..16]));
    for entry in fs::read_dir(&parent).into_iter().flatten().flatten() {
        if Some(entry.path()) != dir {
            durable::remove_file_or_dir(&entry.path())?;
        }
    }
    let (Some(index), Some(dir)) = (index, dir) else { return Ok(None) };
    durable::create_dir(&parent)?;
    durable::create_dir(&dir)?;
    let release = repository::render_release_file("channel", index);
    for (name, text) in [("Packages", index), ("Release", &release)] {
        if fs::read_to_string(dir.join(name)).ok().as_deref() != Some(text) {
            durable::write_world_readable_file(&dir.join(name), text)?;
        }
    }
    Ok(Some(dir))
}

/// Copies a package from an untrusted `source` for the next staging. A wrong file is not kept.
pub fn import_package(
    layout: &SystemPathLayout,
    package: &PackageChange,
    source: impl Read,
) -> Result<(), AptError> {
    durable::create_dir(&layout.channel_packages_dir())?;
    let (part, path) = (layout.channel_packages_dir().join("part"), imported_path(layout, package));
    let copy = || {
        io::copy(&mut source.take(package.size), &mut File::create(&part)?)?;
        if durable::file_sha256_and_size(&part)?.0 != package.sha256 {
            return Err(io::Error::other("it does not match the release's digest"));
        }
        fs::rename(&part, &path)
    };
    let copied = copy().map_err(AptError::io("import", &path));
    durable::remove_file_or_dir(&part)?;
    copied
}

/// Returns where [`import_package`] puts a package.
pub(super) fn imported_path(layout: &SystemPathLayout, package: &PackageChange) -> PathBuf {
    layout.channel_packages_dir().join(format!("{}.deb", package.sha256))
}
