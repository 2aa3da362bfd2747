//! Bringing what a channel has from its mirrors into the spool, for another program to check for itself.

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

/// Fetches what a node may have, by what it knows, into the spool in `folder`. What cannot be fetched leaves the
/// spool as it was.
///
/// # Errors
/// When no mirror has a channel that can be believed: what the first one that answered lacks.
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
            debug!("once more without what was kept: {error}");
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

/// Fetches the index of an image into the spool, beside what is there. Answers with it, and with where the
/// pieces are.
///
/// # Errors
/// As [`bring`].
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
            // All of it has to stay that the executor has not read yet.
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

/// The mirrors in their order, then with the second one first, and so on.
fn orders(urls: &[Url]) -> impl Iterator<Item = Vec<Url>> {
    (0..urls.len()).map(|first| {
        let mut urls = urls.to_vec();
        urls.rotate_left(first);
        urls
    })
}

/// Goes on to the next mirror, where another one may have what this one lacks. Either way the result is
/// the first error.
fn next(first: Option<ChannelError>, error: ChannelError) -> Result<ChannelError, DownloadError> {
    let go_on = may_be_the_mirrors(error.reason);
    debug!("the next mirror is asked first, if there is one: {error}");
    let first = first.unwrap_or(error);
    if go_on { Ok(first) } else { Err(first.into()) }
}

/// Whether a mirror that is old, damaged or not honest may be behind it. What cannot be obeyed is the channel's own:
/// an older listing is no way around it.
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

/// Whether a damaged file of our own may be behind it.
const fn may_be_ours(reason: Reason) -> bool {
    matches!(
        reason,
        Reason::Digest | Reason::Shape | Reason::TooShort | Reason::TooLarge | Reason::Signature
    )
}
