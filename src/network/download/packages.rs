//! Downloads the packages that a channel keeps into the spool, from where the executor takes them. An
//! interrupted download stays there, and continues at the next attempt.

use std::{fs, io, path::Path};

use lockkeeper_channel::{
    ChannelError, ChannelErrorKind,
    client::ChannelClient,
    directory::DirectoryTransport,
    names::{SPOOLED_PACKAGES_DIR, package_file_name, spooled_package_path, target_path},
};
use lockkeeper_config::settings::ChannelSettings;
use lockkeeper_core::packages::plan::PackageChange;
use lockkeeper_host::digest::sha256_hex_of_reader;
use tokio::io::AsyncWriteExt as _;

use super::{
    DownloadError,
    fetch::mirror_rotations,
    remote::{DownloadOptions, MirrorTransport},
};

/// Downloads those of `packages` that the channel keeps into the spool below `dir`, which must have the
/// channel's metadata.
pub async fn fetch_kept_packages(
    dir: &Path,
    channel: &ChannelSettings,
    options: &DownloadOptions,
    packages: &[PackageChange],
) -> Result<(), DownloadError> {
    let spool = dir.join("spool");
    let client = ChannelClient::new(&channel.root, &dir.join("seen"));
    let verified = client.fetch_and_verify_metadata(DirectoryTransport::new(&spool)).await?;
    let kept: Vec<_> = packages
        .iter()
        .filter(|package| verified.target_file_size(&file_name(package)) == Some(package.size))
        .map(|package| (package, spool.join(spooled_package_path(&package.sha256))))
        .collect();
    let prepare = || {
        let packages_dir = spool.join(SPOOLED_PACKAGES_DIR);
        fs::create_dir_all(&packages_dir)?;
        let files = fs::read_dir(packages_dir)?.flatten().map(|entry| entry.path());
        let mut unwanted = files.filter(|file| kept.iter().all(|(_, wanted)| wanted != file));
        unwanted.try_for_each(fs::remove_file)
    };
    prepare().map_err(|error| DownloadError::Spool(spool.clone(), error))?;
    // The first order comes again at the end, because the bytes from an earlier attempt may be wrong.
    let mut orders = mirror_rotations(&channel.urls).chain([channel.urls.clone()]);
    let (mut remaining, mut last_error) = (kept.as_slice(), DownloadError::NoMirror);
    while !remaining.is_empty() {
        let Some(urls) = orders.next() else { return Err(last_error) };
        let remote = MirrorTransport::new(&urls, channel.ca_file.as_deref(), options.clone())?;
        while let [(package, file), rest @ ..] = remaining {
            match complete_file(&remote, package, file).await {
                Ok(()) => remaining = rest,
                Err(error) => {
                    last_error = error;
                    break;
                }
            }
        }
    }
    Ok(())
}

/// Deletes the downloaded packages, once they are staged.
pub fn remove_kept_packages(dir: &Path) {
    // The next download deletes what is left.
    let _ = fs::remove_dir_all(dir.join("spool").join(SPOOLED_PACKAGES_DIR));
}

fn file_name(package: &PackageChange) -> String {
    package_file_name(&package.name, &package.sha256)
}

/// Downloads what `file` lacks of a package, and deletes the file if the result is wrong.
async fn complete_file(
    remote: &MirrorTransport,
    package: &PackageChange,
    file: &Path,
) -> Result<(), DownloadError> {
    let path = target_path(&package.sha256, &file_name(package));
    let failed = |error: io::Error| DownloadError::Spool(file.to_owned(), error);
    let refused = |kind, detail: String| remote.blame(ChannelError::new(&path, kind, detail));
    let mut output =
        tokio::fs::File::options().create(true).append(true).open(file).await.map_err(failed)?;
    let mut length = output.metadata().await.map_err(failed)?.len();
    let mut download = remote.download_from(&path, length);
    while length < package.size {
        let next =
            download.next_bytes().await.map_err(|error| refused(error.kind, error.detail))?;
        let Some(bytes) = next else { break };
        output.write_all(&bytes).await.map_err(failed)?;
        output.flush().await.map_err(failed)?;
        length += bytes.len() as u64;
    }
    let mut input = fs::File::open(file).map_err(failed)?;
    let digest = tokio::task::spawn_blocking(move || sha256_hex_of_reader(&mut input, |_| Ok(())));
    if digest.await.map_err(io::Error::other).map_err(failed)?.map_err(failed)? == package.sha256 {
        return Ok(());
    }
    fs::remove_file(file).map_err(failed)?;
    Err(refused(ChannelErrorKind::DigestMismatch, format!("{length} of {} bytes", package.size))
        .into())
}
