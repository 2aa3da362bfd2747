//! `rebootctl channel verify` and `rebootctl channel mirror`, which read a published channel from a
//! URL or a directory.

use std::path::Path;

use lockkeeper_channel::{
    ChannelError,
    client::{Channel, Client},
    folder::Folder,
};
use lockkeeper_download::remote::{Manners, Remote};
use lockkeeper_host::clock;
use lockkeeper_publish::mirror::{Copied, mirror};
use url::Url;

use super::{common::say, edit::shown};
use crate::error::CliError;

/// The location of a published channel: an HTTP server or a local directory.
enum Source {
    Server(Remote),
    Folder(Folder),
}

impl Source {
    fn parse(text: &str) -> Result<Self, CliError> {
        match Url::parse(text) {
            Ok(url) if matches!(url.scheme(), "http" | "https") => {
                let remote = Remote::new(&[url], None, Manners::default());
                Ok(Self::Server(remote.map_err(|error| CliError::Failed(error.to_string()))?))
            }
            _ if Path::new(text).is_dir() => Ok(Self::Folder(Folder::new(Path::new(text)))),
            _ => {
                let said = format!("{text} is neither an http:// or https:// URL nor a directory");
                Err(CliError::Failed(said))
            }
        }
    }

    async fn open(self, client: &Client) -> Result<Channel, ChannelError> {
        match self {
            Self::Server(remote) => client.open(remote).await,
            Self::Folder(folder) => client.open(folder).await,
        }
    }

    async fn mirror(self, root: &Path, to: &Path) -> Result<(Channel, Copied), ChannelError> {
        match self {
            Self::Server(remote) => mirror(remote, root, to).await,
            Self::Folder(folder) => mirror(folder, root, to).await,
        }
    }
}

/// Downloads and verifies all metadata of a channel, and prints its releases.
pub(super) async fn verify(source: &str, root: &Path) -> Result<u8, CliError> {
    // Use a temporary metadata store, so that verification starts from the trusted root alone and
    // leaves no state.
    let store = tempfile::tempdir()?;
    let channel = Source::parse(source)?.open(&Client::new(root, store.path())).await?;
    let mut text = format!("signed until {}\n", channel.expires());
    for name in channel.names() {
        let listing = channel.listing(&name).await?;
        for offer in &listing.releases {
            let release = channel.release(&offer.version).await?;
            for image in release.sets.iter().filter_map(|set| set.image.as_ref()) {
                channel.index(image).await?;
            }
        }
        text.push_str(&shown(&listing, clock::wall()));
    }
    say(&text)
}

pub(super) async fn mirror_to(source: &str, to: &Path, root: &Path) -> Result<u8, CliError> {
    let (channel, Copied { new, known }) = Source::parse(source)?.mirror(root, to).await?;
    let until = channel.expires();
    say(&format!("{new} files downloaded, {known} already present; signed until {until}\n"))
}
