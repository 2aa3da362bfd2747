//! A channel check: verifies the channel that a node follows and chooses the node's release. The
//! agent and the executor each run it.

use jiff::Timestamp;
use lockkeeper_core::channel::{
    choose::{Node, choose},
    followed::Report,
    listing::{Listing, Offer},
    release::Release,
};
use tough::Transport;

use super::{
    ChannelError,
    client::{Channel, Client},
};

/// The result of checking a channel for one node.
#[derive(Debug)]
pub struct Look {
    /// The release whose packages the node may install: the update target, or else the running
    /// release. `None` if nothing may be installed.
    pub release: Option<Release>,
    /// Whether the release is older than the installed one, which was recalled.
    pub back: bool,
    /// When the channel's signatures expire, and this result with them.
    pub until: Timestamp,
    /// The summary of the check that is shown to administrators.
    pub report: Report,
    /// The verified channel, for reading further files.
    pub channel: Channel,
}

/// Fetches and verifies the channel `name`, and chooses the release for `node`.
pub async fn look<T>(
    client: &Client,
    transport: T,
    name: &str,
    node: &Node,
    now: Timestamp,
) -> Result<Look, ChannelError>
where
    T: Transport + Send + Sync + 'static,
{
    let channel = client.open(transport).await?;
    let listing = channel.listing(name).await?;
    let choice = choose(&listing, node, now);
    let release = match choice.wanted(&listing, node) {
        Some(Offer { version, .. }) => Some(channel.release(version).await?),
        None => None,
    };
    let target = choice.target.map(|offer| offer.version.clone());
    let is_new = release.as_ref().filter(|_| target.is_some());
    let report = Report {
        channel: name.to_owned(),
        current: node.current.clone(),
        partial: node.partial.clone(),
        notes: is_new.map(|release| release.notes.clone()).unwrap_or_default(),
        urgency: is_new.map(|release| release.urgency).unwrap_or_default(),
        held: choice.held.iter().map(ToString::to_string).collect(),
        again: choice.next_change(now),
        target,
        wait: wait(&listing, node),
        ..Report::default()
    };
    Ok(Look { release, back: choice.back, until: channel.expires(), report, channel })
}

/// Returns the seconds until the next channel check, clamped to between ten seconds and one day.
/// The pacing server's interval takes precedence over the listing's.
fn wait(listing: &Listing, node: &Node) -> Option<u64> {
    let paced = node.paced.as_ref().and_then(|paced| paced.wait);
    paced.or(listing.poll_seconds).map(|seconds| seconds.clamp(10, 24 * 3600))
}
