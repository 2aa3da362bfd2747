//! `rebootctl channel verify` and `rebootctl channel mirror`, which read a published channel from a
//! URL or a directory.

use std::path::Path;

use lockkeeper_channel::{
    ChannelError,
    client::{ChannelClient, VerifiedChannel},
    directory::DirectoryTransport,
};
use lockkeeper_download::remote::{DownloadOptions, MirrorTransport};
use lockkeeper_host::clock;
use lockkeeper_publish::mirror::{MirrorStats, mirror_channel};
use url::Url;

use super::edit::format_channel_listing;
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
                Ok(Self::Server(remote.map_err(|error| CliError::Failed(error.to_string()))?))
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
        root: &Path,
        to: &Path,
    ) -> Result<(VerifiedChannel, MirrorStats), ChannelError> {
        match self {
            Self::Server(remote) => mirror_channel(remote, root, to).await,
            Self::Directory(folder) => mirror_channel(folder, root, to).await,
        }
    }
}

/// Downloads and verifies all metadata of a channel, and prints its releases.
pub(super) async fn verify_channel(source: &str, root: &Path) -> Result<u8, CliError> {
    // Use a temporary metadata store, so that verification starts from the trusted root alone and
    // leaves no state.
    let store = tempfile::tempdir()?;
    let channel = ChannelLocation::parse(source)?
        .open_and_verify(&ChannelClient::new(root, store.path()))
        .await?;
    let mut text = format!("signed until {}\n", channel.earliest_metadata_expiry());
    for name in channel.channel_names() {
        let listing = channel.fetch_listing(&name).await?;
        for offer in &listing.releases {
            let release = channel.fetch_release(&offer.version).await?;
            for image in release.sets.iter().filter_map(|set| set.image.as_ref()) {
                channel.fetch_chunk_index(image).await?;
            }
        }
        text.push_str(&format_channel_listing(&listing, clock::wall_clock_now()));
    }
    print_text(&text)
}

pub(super) async fn mirror_channel_to_dir(
    source: &str,
    to: &Path,
    root: &Path,
) -> Result<u8, CliError> {
    let (channel, MirrorStats { downloaded: new, already_present: known }) =
        ChannelLocation::parse(source)?.mirror(root, to).await?;
    let until = channel.earliest_metadata_expiry();
    print_text(&format!("{new} files downloaded, {known} already present; signed until {until}\n"))
}
