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

use super::edit::format_listing;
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

    async fn open(self, client: &ChannelClient) -> Result<VerifiedChannel, ChannelError> {
        match self {
            Self::Server(remote) => client.open(remote).await,
            Self::Directory(folder) => client.open(folder).await,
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
    let channel =
        ChannelLocation::parse(source)?.open(&ChannelClient::new(root, store.path())).await?;
    let mut text = format!("signed until {}\n", channel.expires());
    for name in channel.channel_names() {
        let listing = channel.listing(&name).await?;
        for offer in &listing.releases {
            let release = channel.release(&offer.version).await?;
            for image in release.sets.iter().filter_map(|set| set.image.as_ref()) {
                channel.index(image).await?;
            }
        }
        text.push_str(&format_listing(&listing, clock::wall()));
    }
    print_text(&text)
}

pub(super) async fn mirror_to(source: &str, to: &Path, root: &Path) -> Result<u8, CliError> {
    let (channel, MirrorStats { downloaded: new, already_present: known }) =
        ChannelLocation::parse(source)?.mirror(root, to).await?;
    let until = channel.expires();
    print_text(&format!("{new} files downloaded, {known} already present; signed until {until}\n"))
}
