//! A channel check: verifies the channel that a node follows and chooses the node's release. The
//! agent and the executor each run it.

use jiff::Timestamp;
use lockkeeper_core::channel::{
    choose::{ChannelNodeFacts, choose_release},
    listing::{ChannelListing, ReleaseOffer},
    release::Release,
    release_state::ChannelCheckReport,
};
use tough::Transport;

use super::{
    ChannelError,
    client::{ChannelClient, VerifiedChannel},
};

/// The result of checking a channel for one node.
#[derive(Debug)]
pub struct ChannelCheckResult {
    /// The release whose packages the node may install: the update target, or else the running
    /// release. `None` if nothing may be installed.
    pub release: Option<Release>,
    /// Whether the release is older than the installed one, which was recalled.
    pub is_rollback: bool,
    /// When the channel's signatures expire, and this result with them.
    pub valid_until: Timestamp,
    /// The summary of the check that is shown to administrators.
    pub report: ChannelCheckReport,
    /// The verified channel, for reading further files.
    pub channel: VerifiedChannel,
}

/// Fetches and verifies the channel `name`, and chooses the release for `node`.
pub async fn fetch_channel_and_choose_release<T>(
    client: &ChannelClient,
    transport: T,
    name: &str,
    node: &ChannelNodeFacts,
    now: Timestamp,
) -> Result<ChannelCheckResult, ChannelError>
where
    T: Transport + Send + Sync + 'static,
{
    let channel = client.fetch_and_verify_metadata(transport).await?;
    let listing = channel.fetch_listing(name).await?;
    let choice = choose_release(&listing, node, now);
    let release = match choice.allowed_release(&listing, node) {
        Some(ReleaseOffer { version, .. }) => Some(channel.fetch_release(version).await?),
        None => None,
    };
    let target = choice.target.map(|offer| offer.version.clone());
    let target_release = release.as_ref().filter(|_| target.is_some());
    let report = ChannelCheckReport {
        channel: name.to_owned(),
        current: node.current.clone(),
        partial: node.partial.clone(),
        notes: target_release.map(|release| release.notes.clone()).unwrap_or_default(),
        urgency: target_release.map(|release| release.urgency).unwrap_or_default(),
        held: choice.held.iter().map(ToString::to_string).collect(),
        next_change: choice.next_rollout_arrival(now),
        target,
        wait: channel_poll_interval_secs(&listing, node),
        ..ChannelCheckReport::default()
    };
    Ok(ChannelCheckResult {
        release,
        is_rollback: choice.is_rollback,
        valid_until: channel.earliest_metadata_expiry(),
        report,
        channel,
    })
}

/// Returns the seconds until the next channel check, clamped to between ten seconds and one day.
/// The pacing server's interval takes precedence over the listing's.
fn channel_poll_interval_secs(listing: &ChannelListing, node: &ChannelNodeFacts) -> Option<u64> {
    let paced = node.pacing.as_ref().and_then(|paced| paced.wait);
    paced.or(listing.poll_seconds).map(|seconds| seconds.clamp(10, 24 * 3600))
}
