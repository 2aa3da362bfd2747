//! The `channel` subcommands that copy or read a published channel: `publish`, `pull`, `mirror` and `verify`.

use std::{collections::BTreeMap, fmt::Write as _, path::Path};

use jiff::Timestamp;
use lockkeeper_channel::{
    ChannelError,
    client::{ChannelClient, VerifiedChannel},
    directory::DirectoryTransport,
};
use lockkeeper_core::{error::format_error_chain, text::abbreviated_list};
use lockkeeper_download::remote::{DownloadOptions, MirrorTransport};
use lockkeeper_publish::{
    ChannelPublisher, cleanup,
    mirror::{MirrorStats, find_trusted_root, mirror_channel, record_as_published},
    upload::{self, UploadSummary},
};
use url::Url;

use super::{
    show::{format_channel_listing, format_expiry_warnings},
    warnings::warn,
};
use crate::{error::CliError, output::print_text};

/// The location of a published channel: an HTTP server or a local directory.
enum ChannelLocation {
    Server(MirrorTransport),
    Directory(DirectoryTransport),
}

impl ChannelLocation {
    fn parse(text: &str) -> Result<Self, CliError> {
        match Url::parse(text) {
            Ok(url) if matches!(url.scheme(), "http" | "https") => {
                let remote = MirrorTransport::new(&[url], None, DownloadOptions::default());
                Ok(Self::Server(remote.map_err(CliError::failed)?))
            }
            _ if Path::new(text).is_dir() => {
                Ok(Self::Directory(DirectoryTransport::new(Path::new(text))))
            }
            _ => {
                let message =
                    format!("{text} is neither an http:// or https:// URL nor a directory");
                Err(CliError::Failed(message))
            }
        }
    }

    async fn open_and_verify(
        self,
        client: &ChannelClient,
    ) -> Result<VerifiedChannel, ChannelError> {
        match self {
            Self::Server(remote) => client.fetch_and_verify_metadata(remote).await,
            Self::Directory(folder) => client.fetch_and_verify_metadata(folder).await,
        }
    }

    async fn mirror(
        self,
        client: &ChannelClient,
        to: &Path,
    ) -> Result<(VerifiedChannel, MirrorStats), ChannelError> {
        match self {
            Self::Server(remote) => mirror_channel(remote, client, to).await,
            Self::Directory(folder) => mirror_channel(folder, client, to).await,
        }
    }
}

/// Downloads and verifies all metadata of a channel, and prints its releases.
pub(super) async fn verify_channel(
    source: &str,
    root: &Path,
    now: Timestamp,
) -> Result<u8, CliError> {
    // Use a temporary metadata store, so that verification starts from the trusted root alone and
    // leaves no state.
    let (location, store) = (ChannelLocation::parse(source)?, tempfile::tempdir()?);
    let verify = async {
        let channel = location.open_and_verify(&ChannelClient::new(root, store.path())).await?;
        let mut text = format!("signed until {}\n", channel.earliest_metadata_expiry());
        for name in channel.channel_names() {
            let listing = channel.fetch_listing(&name).await?;
            for offer in &listing.releases {
                let release = channel.fetch_release(&offer.version).await?;
                for indexes in release.signed_indexes.values() {
                    channel.fetch_signed_indexes(indexes).await?;
                }
                for set in release.sets {
                    channel.fetch_package_index(&offer.version, &set).await?;
                    if let Some(image) = &set.image {
                        channel.fetch_chunk_index(image).await?;
                    }
                }
            }
            text.push_str(&format_channel_listing(&listing, &BTreeMap::new(), now));
        }
        Ok(text + &format_expiry_warnings(&channel.signatures(), now))
    };
    print_text(&verify.await.map_err(|error: ChannelError| error.read_from(source))?)
}

pub(super) async fn mirror_channel_to_dir(
    source: &str,
    to: &Path,
    root: &Path,
    now: Timestamp,
) -> Result<u8, CliError> {
    let client = ChannelClient::new(root, &to.join(".seen"));
    let mirrored = ChannelLocation::parse(source)?.mirror(&client, to).await;
    let (channel, MirrorStats { downloaded, already_present, missing }) =
        mirrored.map_err(|error| error.read_from(source))?;
    if let Err(error) = cleanup::clean_directory(to, now).await {
        warn(&format!("old files were not deleted: {error}"));
    }
    let until = channel.earliest_metadata_expiry();
    print_text(&format!(
        "{downloaded} files downloaded, {already_present} already present; signed until {until}\n"
    ))?;
    fail_if_missing(source, &missing)
}

/// Makes the published state that of `dir`, and names the changes in `dir` that are lost by that.
pub(super) async fn pull_channel(
    dir: &Path,
    source: &str,
    root: Option<&Path>,
    now: Timestamp,
) -> Result<u8, CliError> {
    let no_root = "there is no trusted root here: give --root with a copy of a machine's /etc/lockkeeper/channel.root.json";
    let root = root.map(Path::to_owned).or_else(|| find_trusted_root(dir));
    let root = root.ok_or_else(|| CliError::failed(no_root))?;
    let before =
        ChannelPublisher::open(dir).and_then(|publisher| publisher.listings()).unwrap_or_default();
    let store = tempfile::tempdir()?;
    let client = ChannelClient::new(&root, store.path()).accepting_expired();
    let pulled = ChannelLocation::parse(source)?.mirror(&client, &dir.join("public")).await;
    let (channel, stats) = pulled.map_err(|error| error.read_from(source))?;
    record_as_published(dir)?;
    let after = ChannelPublisher::open(dir)?.listings_and_copies()?;
    let mut text =
        format!("{} has what {source} has; {} files downloaded\n", dir.display(), stats.downloaded);
    for old in &before {
        let new = after.iter().find(|new| new.channel == old.channel);
        let difference = match new {
            None => Some("is not published"),
            Some(new) if old.end_reason().is_some() && new.end_reason().is_none() => {
                Some("is open again")
            }
            Some(new) => (new.poll_seconds != old.poll_seconds).then_some("has another --poll"),
        };
        text.extend(difference.map(|difference| format!("channel {} {difference}\n", old.channel)));
        for offer in &old.releases {
            let difference = match new.and_then(|new| new.find_offer(&offer.version)) {
                None => "is not published, or was removed",
                Some(published) if offer.recalled.is_some() && published.recalled.is_none() => {
                    "is no longer recalled"
                }
                Some(published) if published.rollout != offer.rollout => "has another rollout",
                Some(published) if offer.barrier.is_none() && published.barrier.is_some() => {
                    "is a barrier again"
                }
                Some(_) => continue,
            };
            let _ = writeln!(text, "{} in {} {difference}", offer.version, old.channel);
        }
    }
    print_text(&(text + &format_expiry_warnings(&channel.signatures(), now)))?;
    fail_if_missing(source, &stats.missing)
}

fn fail_if_missing(source: &str, missing: &[String]) -> Result<u8, CliError> {
    if missing.is_empty() {
        return Ok(0);
    }
    Err(CliError::Failed(format!(
        "the rest was copied, but {source} lacks {}; its publisher must publish again, or remove their release",
        abbreviated_list(missing.iter().map(String::as_str), 5)
    )))
}

pub(super) async fn publish_channel(
    dir: &Path,
    target: &str,
    now: Timestamp,
) -> Result<u8, CliError> {
    let signatures = ChannelPublisher::open(dir)?.signatures()?;
    let published = upload::publish_channel(dir, target, now).await;
    let UploadSummary { files, new, deleted } = published
        .map_err(|error| CliError::Failed(format!("{target}: {}", format_error_chain(&error))))?;
    let deleted =
        deleted.inspect_err(|error| warn(&format!("old files were not deleted: {error}")));
    let deleted =
        deleted.ok().filter(|count| *count > 0).map(|count| format!(", {count} old ones deleted"));
    print_text(&format!(
        "{target} is up to date: {new} of {files} files are new{}\n{}",
        deleted.unwrap_or_default(),
        format_expiry_warnings(&signatures, now)
    ))
}
