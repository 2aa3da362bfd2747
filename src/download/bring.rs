//! Fetches a channel from its mirrors into the spool directory, where the executor reads it and
//! verifies it again.

use std::path::Path;

use lockkeeper_channel::{
    ChannelError, Reason,
    client::Client,
    look::{Look, look},
};
use lockkeeper_config::settings::Channel;
use lockkeeper_core::{
    channel::{choose::Node, index::Index},
    packages::plan::SystemImage,
};
use lockkeeper_host::clock;
use tracing::debug;
use url::Url;

use super::{
    DownloadError,
    remote::{Manners, Remote},
    spool::Spool,
};

/// Fetches the channel and the release chosen for `node` into the spool below `dir`. A failed fetch
/// leaves the spool unchanged.
///
/// # Errors
/// If no mirror has a valid channel, returns the error of the first attempt.
pub async fn bring(
    folder: &Path,
    channel: &Channel,
    manners: &Manners,
    node: &Node,
) -> Result<Look, DownloadError> {
    let client = Client::new(&channel.root, &folder.join("seen"));
    let mut first = None;
    for urls in orders(&channel.urls) {
        let remote = Remote::new(&urls, channel.ca_file.as_deref(), manners.clone())?;
        let mut spool = Spool::new(&folder.join("spool"), remote);
        let mut seen = look(&client, spool.clone(), &channel.name, node, clock::wall()).await;
        if let Err(error) = &seen
            && spool.has_served()
            && may_be_ours(error.reason)
        {
            debug!("retrying without the cached channel files: {error}");
            spool = spool.anew();
            seen = look(&client, spool.clone(), &channel.name, node, clock::wall()).await;
        }
        match seen {
            Ok(look) => {
                spool.keep().map_err(|error| DownloadError::Spool(folder.to_owned(), error))?;
                return Ok(look);
            }
            Err(error) => first = Some(next(first, error)?),
        }
    }
    Err(first.map_or(DownloadError::NoMirror, DownloadError::Channel))
}

/// Adds a system image's chunk index to the spool. Returns the index and the path of the image's
/// data file in the channel.
///
/// # Errors
/// If no mirror has a valid index, returns the error of the first attempt.
pub async fn bring_index(
    folder: &Path,
    channel: &Channel,
    manners: &Manners,
    image: &SystemImage,
) -> Result<(Index, String), DownloadError> {
    let client = Client::new(&channel.root, &folder.join("seen"));
    let mut first = None;
    for urls in orders(&channel.urls) {
        let remote = Remote::new(&urls, channel.ca_file.as_deref(), manners.clone())?;
        let spool = Spool::new(&folder.join("spool"), remote);
        let read = async {
            let seen = client.open(spool.clone()).await?;
            // Fetch the listing too: the spool must keep everything that the executor has not read
            // yet.
            seen.listing(&channel.name).await?;
            Ok((seen.index(image).await?, seen.data_path(image)?))
        };
        match read.await {
            Ok(read) => {
                spool.add().map_err(|error| DownloadError::Spool(folder.to_owned(), error))?;
                return Ok(read);
            }
            Err(error) => first = Some(next(first, error)?),
        }
    }
    Err(first.map_or(DownloadError::NoMirror, DownloadError::Channel))
}

/// Returns each rotation of the mirror list, so that every mirror comes first once.
fn orders(urls: &[Url]) -> impl Iterator<Item = Vec<Url>> {
    (0..urls.len()).map(|first| {
        let mut urls = urls.to_vec();
        urls.rotate_left(first);
        urls
    })
}

/// Decides whether to try the next mirror after `error`: `Ok` to continue, `Err` to stop. Both
/// carry the first error that occurred.
fn next(first: Option<ChannelError>, error: ChannelError) -> Result<ChannelError, DownloadError> {
    let go_on = may_be_the_mirrors(error.reason);
    debug!("trying the next mirror first, if there is one: {error}");
    let first = first.unwrap_or(error);
    if go_on { Ok(first) } else { Err(first.into()) }
}

/// Returns whether a stale, corrupt or malicious mirror could have caused the error. An invalid but
/// correctly signed document is the channel's fault, and must not be bypassed with another mirror's
/// older listing.
const fn may_be_the_mirrors(reason: Reason) -> bool {
    matches!(
        reason,
        Reason::Rollback
            | Reason::Equivocation
            | Reason::Expired
            | Reason::Mixed
            | Reason::Digest
            | Reason::Shape
            | Reason::TooShort
            | Reason::TooLarge
            | Reason::Signature
    )
}

/// Returns whether a corrupt file in the local spool could have caused the error.
const fn may_be_ours(reason: Reason) -> bool {
    matches!(
        reason,
        Reason::Digest | Reason::Shape | Reason::TooShort | Reason::TooLarge | Reason::Signature
    )
}
