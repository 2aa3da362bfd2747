//! A channel check: verifies the channel that a node follows and chooses the node's release. The
//! agent and the executor each run it.

use jiff::Timestamp;
use lockkeeper_core::cycle::verdict::{Verdict, VerdictCode};
use lockkeeper_releases::{
    choose::{ChannelNodeFacts, ReleaseChoice, ReleaseDirection, choose_release},
    listing::{ChannelListing, POLL_SECONDS},
    release::{Release, ReleaseSystemSet},
    report::ChannelCheckReport,
    signatures::expiry_warning,
    signed_index::KeptPackages,
    undo::UndoneReleases,
};
use semver::Version;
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
    pub direction: ReleaseDirection,
    /// The releases whose changes the node has to undo.
    pub undone: Option<UndoneReleases>,
    /// The signer that vouches for the release's packages for this node, if the channel keeps them.
    pub kept: KeptPackages,
    /// The installed release and the reason, if it was recalled.
    pub recalled: Option<(Version, String)>,
    /// Why the node gets no newer release until somebody acts, if that is so.
    pub lasting_hold: Option<String>,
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
    // Only a release itself says for which systems it has sets, so choose again until one fits.
    let mut node = node.clone();
    let (choice, release) = loop {
        let choice = choose_release(&listing, &node, now);
        let Some(offer) = choice.allowed_release(&listing, &node) else { break (choice, None) };
        let release = channel.fetch_release(&offer.version).await?;
        let has_set = |system| release.sets_usable_on_system(system).next().is_some();
        if choice.target.is_none() || node.system.as_ref().is_none_or(has_set) {
            break (choice, Some(release));
        }
        node.without_set.insert(release.version);
    };
    let mut kept = KeptPackages::None;
    if let (Some(release), Some(system)) = (&release, &node.system)
        && let Some(set) = release.sets_usable_on_system(system).next()
    {
        kept = fetch_kept_index(&channel, release, set).await?;
    }
    let undone = fetch_undone_releases(&channel, &listing, &choice).await?;
    let target = choice.target.map(|offer| offer.version.clone());
    let target_release = release.as_ref().filter(|_| target.is_some());
    let report = ChannelCheckReport {
        channel: name.to_owned(),
        current: node.current.clone(),
        partial: node.partial.clone(),
        notes: target_release.map_or_default(|release| release.notes.clone()),
        urgency: target_release.map_or_default(|release| release.urgency),
        held: choice.held.iter().map(ToString::to_string).collect(),
        next_change: choice.next_rollout_arrival(now),
        target,
        wait: channel_poll_interval_secs(&listing, &node),
        concerns: channel_concerns(&channel, &listing, now),
        ..ChannelCheckReport::default()
    };
    Ok(ChannelCheckResult {
        release,
        direction: choice.direction,
        undone,
        kept,
        recalled: choice
            .recalled
            .and_then(|bad| Some((bad.version.clone(), bad.recalled.clone()?))),
        lasting_hold: choice.lasting_hold().map(ToString::to_string),
        valid_until: channel.earliest_metadata_expiry(),
        report,
        channel,
    })
}

async fn fetch_kept_index(
    channel: &VerifiedChannel,
    release: &Release,
    set: &ReleaseSystemSet,
) -> Result<KeptPackages, ChannelError> {
    if let Some(indexes) = release.signed_indexes.get(&set.system_name()) {
        return Ok(KeptPackages::ByArchives(channel.fetch_signed_indexes(indexes).await?.into()));
    }
    Ok(match channel.fetch_package_index(&release.version, set).await? {
        None => KeptPackages::None,
        Some(_) if channel.is_release_key_online() => KeptPackages::Untrusted,
        Some(index) => KeptPackages::ByReleaseKey(index.into()),
    })
}

async fn fetch_undone_releases(
    channel: &VerifiedChannel,
    listing: &ChannelListing,
    choice: &ReleaseChoice<'_>,
) -> Result<Option<UndoneReleases>, ChannelError> {
    let (Some(_), Some(recalled), Some(back_to)) =
        (choice.target, choice.recalled, choice.rollback_target)
    else {
        return Ok(None);
    };
    let (recalled, back_to) = (recalled.version.clone(), back_to.version.clone());
    let mut documents = Vec::new();
    let versions = listing.releases.iter().map(|offer| &offer.version);
    for version in versions.filter(|version| **version > back_to && **version <= recalled) {
        match channel.fetch_release(version).await {
            Ok(release) => documents.push(release),
            // One lost file must not keep back a recall.
            Err(error) if error.is_not_found => {}
            Err(error) => return Err(error),
        }
    }
    Ok(Some(UndoneReleases { back_to, recalled, documents }))
}

/// Returns the verdicts about the channel itself, which are the same on all its nodes.
fn channel_concerns(
    channel: &VerifiedChannel,
    listing: &ChannelListing,
    now: Timestamp,
) -> Vec<Verdict> {
    let name = &listing.channel;
    let ended = listing.end_reason().map(|why| {
        let text =
            format!("{name} has ended, and gets no more releases: {why}; change channel.name");
        Verdict::new(VerdictCode::ChannelEnded, text)
    });
    let renamed = listing.renamed_to().map(|new| {
        let text = format!("{name} is now called {new}; both names work, but change channel.name");
        Verdict::new(VerdictCode::ChannelRenamed, text)
    });
    let expires = expiry_warning(&channel.signatures(), now)
        .map(|text| Verdict::new(VerdictCode::ChannelExpires, text));
    [ended, renamed, expires].into_iter().flatten().collect()
}

/// Returns the seconds until the next channel check, clamped to between ten seconds and one day.
/// The pacing server's interval takes precedence over the listing's.
fn channel_poll_interval_secs(listing: &ChannelListing, node: &ChannelNodeFacts) -> Option<u64> {
    let paced = node.pacing.as_ref().and_then(|paced| paced.wait);
    paced
        .or(listing.poll_seconds)
        .map(|seconds| seconds.clamp(*POLL_SECONDS.start(), *POLL_SECONDS.end()))
}
