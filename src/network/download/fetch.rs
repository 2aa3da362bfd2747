//! Fetches a channel from its mirrors into the spool directory, where the executor reads it and
//! verifies it again.

use std::path::Path;

use lockkeeper_channel::{
    ChannelError, ChannelErrorKind,
    check::{ChannelCheckResult, fetch_channel_and_choose_release},
    client::ChannelClient,
    names::metadata_path,
};
use lockkeeper_config::settings::ChannelSettings;
use lockkeeper_core::packages::plan::SystemImage;
use lockkeeper_host::{clock, digest::sha256_hex_of_reader};
use lockkeeper_releases::{choose::ChannelNodeFacts, index::ChunkIndex};
use tracing::debug;
use url::Url;

use super::{
    DownloadError,
    remote::{DownloadOptions, MirrorTransport},
    spool::SpoolingTransport,
};

const MAX_ROOT_BYTES: usize = 512 * 1024;

type Spool = SpoolingTransport<MirrorTransport>;

/// Fetches the channel and the release chosen for `node` into the spool below `dir`. A failed fetch
/// leaves the spool unchanged.
///
/// # Errors
/// If no mirror has a valid channel, returns the error of the first attempt.
pub async fn fetch_channel(
    dir: &Path,
    channel: &ChannelSettings,
    options: &DownloadOptions,
    node: &ChannelNodeFacts,
) -> Result<ChannelCheckResult, DownloadError> {
    let client = ChannelClient::new(&channel.root, &dir.join("seen"));
    let check = |spool| {
        fetch_channel_and_choose_release(
            &client,
            spool,
            &channel.name,
            node,
            clock::wall_clock_now(),
        )
    };
    let read = |mut spool: Spool| async move {
        let mut result = check(spool.clone()).await;
        if let Err(error) = &result
            && spool.has_cache_hits()
            && may_be_caused_by_spool(error.kind)
        {
            debug!("retrying without the cached channel files: {error}");
            spool = spool.without_cache();
            result = check(spool.clone()).await;
        }
        Ok((result?, spool))
    };
    let (result, spool) = read_from_any_mirror(dir, channel, options, read).await?;
    spool.save_and_prune().map_err(|error| DownloadError::Spool(dir.to_owned(), error))?;
    Ok(result)
}

/// Adds a system image's chunk index to the spool. Returns the index and the path of the image's
/// data file in the channel.
///
/// # Errors
/// If no mirror has a valid index, returns the error of the first attempt.
pub async fn fetch_image_index(
    dir: &Path,
    channel: &ChannelSettings,
    options: &DownloadOptions,
    image: &SystemImage,
) -> Result<(ChunkIndex, String), DownloadError> {
    let client = &ChannelClient::new(&channel.root, &dir.join("seen"));
    let read = |spool: Spool| async move {
        let verified = client.fetch_and_verify_metadata(spool.clone()).await?;
        // Also fetch the channel's list of releases, so that the spool has it when the executor
        // reads the channel.
        verified.fetch_listing(&channel.name).await?;
        Ok((verified.fetch_chunk_index(image).await?, verified.chunk_data_path(image)?, spool))
    };
    let (index, data_path, spool) = read_from_any_mirror(dir, channel, options, read).await?;
    spool.save_downloaded_files().map_err(|error| DownloadError::Spool(dir.to_owned(), error))?;
    Ok((index, data_path))
}

/// Verifies the channel's listing, with `dir` for temporary files.
///
/// # Errors
/// If no mirror has a valid listing, returns the error of the first attempt.
pub async fn verify_listing(dir: &Path, channel: &ChannelSettings) -> Result<(), DownloadError> {
    let client = &ChannelClient::new(&channel.root, &dir.join("seen"));
    let read = |spool: Spool| async move {
        client.fetch_and_verify_metadata(spool).await?.fetch_listing(&channel.name).await.map(drop)
    };
    read_from_any_mirror(dir, channel, &DownloadOptions::default(), read).await
}

/// Downloads the channel's first root, whose SHA-256 in hex digits must be `fingerprint`.
///
/// # Errors
/// If no mirror has that file, returns the error of the first one.
pub async fn fetch_first_root(
    channel: &ChannelSettings,
    fingerprint: &str,
) -> Result<Vec<u8>, DownloadError> {
    let (path, mut first_error) = (metadata_path(1, "root"), None);
    let matches = |mut root: &[u8]| {
        sha256_hex_of_reader(&mut root, |_| Ok(())).is_ok_and(|found| found == fingerprint)
    };
    for url in &channel.urls {
        let (urls, ca_file) = (std::slice::from_ref(url), channel.ca_file.as_deref());
        let remote = MirrorTransport::new(urls, ca_file, DownloadOptions::default())?;
        let (mut download, mut root) = (remote.download_from(&path, 0), Vec::new());
        let error = loop {
            match download.next_bytes().await {
                Ok(Some(bytes)) if root.len() < MAX_ROOT_BYTES => root.extend(bytes),
                Ok(None) if matches(&root) => return Ok(root),
                Ok(_) => break DownloadError::OtherRoot(Box::new(url.clone())),
                Err(error) => break DownloadError::NoRoot(error),
            }
        };
        first_error.get_or_insert(error);
    }
    Err(first_error.unwrap_or(DownloadError::NoMirror))
}

/// Calls `read` with each mirror first in turn, until it succeeds or fails for a reason that no
/// mirror can have caused. If it never succeeds, returns the error of the first attempt.
async fn read_from_any_mirror<T, F: Future<Output = Result<T, ChannelError>>>(
    dir: &Path,
    channel: &ChannelSettings,
    options: &DownloadOptions,
    read: impl Fn(Spool) -> F,
) -> Result<T, DownloadError> {
    let mut first_error = None;
    for urls in mirror_rotations(&channel.urls) {
        let remote = MirrorTransport::new(&urls, channel.ca_file.as_deref(), options.clone())?;
        let error = match read(Spool::new(&dir.join("spool"), remote.clone())).await {
            Ok(value) => return Ok(value),
            Err(error) => remote.blame(error),
        };
        let should_continue = may_be_caused_by_mirror(error.kind);
        debug!("trying the next mirror first, if there is one: {error}");
        first_error.get_or_insert(error);
        if !should_continue {
            break;
        }
    }
    Err(first_error.map_or(DownloadError::NoMirror, DownloadError::Channel))
}

/// Returns each rotation of the mirror list, so that every mirror comes first once.
pub(crate) fn mirror_rotations(urls: &[Url]) -> impl Iterator<Item = Vec<Url>> {
    (0..urls.len()).map(|first| {
        let mut urls = urls.to_vec();
        urls.rotate_left(first);
        urls
    })
}

/// Returns whether a stale, corrupt or malicious mirror could have caused the error. An invalid but
/// correctly signed document is the channel's fault, and must not be bypassed with another mirror's
/// older listing.
const fn may_be_caused_by_mirror(kind: ChannelErrorKind) -> bool {
    matches!(
        kind,
        ChannelErrorKind::Rollback
            | ChannelErrorKind::Equivocation
            | ChannelErrorKind::Expired
            | ChannelErrorKind::InconsistentMetadata
            | ChannelErrorKind::DigestMismatch
            | ChannelErrorKind::MalformedMetadata
            | ChannelErrorKind::TooShort
            | ChannelErrorKind::TooLarge
            | ChannelErrorKind::Signature
    )
}

/// Returns whether a corrupt file in the local spool could have caused the error.
const fn may_be_caused_by_spool(kind: ChannelErrorKind) -> bool {
    matches!(
        kind,
        ChannelErrorKind::DigestMismatch
            | ChannelErrorKind::MalformedMetadata
            | ChannelErrorKind::TooShort
            | ChannelErrorKind::TooLarge
            | ChannelErrorKind::Signature
    )
}
