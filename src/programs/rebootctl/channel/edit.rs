//! The `channel` subcommands that edit listings. Each reads a listing, changes it, signs it, and reminds the
//! administrator to publish it.

use std::{path::Path, time::Duration};

use jiff::Timestamp;
use lockkeeper_core::text::format_utc;
use lockkeeper_publish::{ChannelPublisher, PublishError};
use lockkeeper_releases::{
    edit::{ListingEditError, RolloutSchedule},
    listing::ChannelListing,
    release::ReleaseSystemSet,
    retention::SystemsByRelease,
    rollout::Rollout,
};
use semver::Version;

use super::{
    args::{ReleaseSelectorArgs, RolloutChange, RolloutScheduleArgs},
    followers::{find_failure, read_fleet},
    routine_state,
    warnings::{warn, warn_about_new_release},
};
use crate::{commands::connection::LockConnection, error::CliError, output::print_text};

impl RolloutScheduleArgs {
    pub(super) fn to_rollout(self, now: Timestamp) -> Rollout {
        if self.over.is_zero() && self.start.is_none() {
            Rollout::ALL_NODES
        } else {
            RolloutSchedule { start: self.start.unwrap_or(now), duration: self.over }
                .rollout_from_share(0.0)
        }
    }
}

pub(super) async fn promote_release(
    dir: &Path,
    version: &Version,
    (from, to): (&str, &str),
    pace: RolloutScheduleArgs,
    now: Timestamp,
) -> Result<u8, CliError> {
    let mut publisher = ChannelPublisher::open(dir)?;
    let source = publisher.channel_listing(from)?;
    let mut listing = publisher.channel_listing(to)?;
    listing.promote_release(&source, version, pace.to_rollout(now))?;
    publisher.put_listing(&listing)?;
    publisher.commit(now).await?;
    warn_about_new_release(&publisher, &listing, version);
    let (state, fleet) = (
        routine_state::read_state(dir).ok().flatten(),
        read_fleet(&LockConnection::Agent).await.ok(),
    );
    let quarantine = fleet.as_ref().map(|fleet| &fleet.quarantine);
    if let Some(why) = publisher
        .find_release(version)?
        .and_then(|release| find_failure(&release, state.as_ref(), quarantine))
    {
        warn(&format!("{version} has failed in this fleet: {why}"));
    }
    print_text(&format!("release {version} is in {to}; publish the channel\n"))
}

pub(super) async fn change_rollout(
    dir: &Path,
    change: RolloutChange,
    now: Timestamp,
) -> Result<u8, CliError> {
    let (RolloutChange::Pause(which)
    | RolloutChange::Resume { which, .. }
    | RolloutChange::Set { which, .. }) = &change;
    let ReleaseSelectorArgs { channel, release: version } = which;
    let mut publisher = ChannelPublisher::open(dir)?;
    let mut listing = publisher.channel_listing(channel)?;
    let message = match &change {
        RolloutChange::Pause(_) => {
            let before = listing.find_offer(version).map(|offer| offer.rollout.node_share_at(now));
            let share = listing.pause_rollout(version, now)?;
            let state = if before > Some(share) { "goes back to" } else { "stays at" };
            format!(
                "{version} {state} {:.1} % of {channel}, and machines that run it keep it",
                share * 100.0
            )
        }
        RolloutChange::Resume { start, over, .. } => {
            let (share, RolloutSchedule { start, duration }) =
                listing.resume_rollout(version, (*start, *over), now)?;
            let begin =
                if start > now { format!(" at {}", format_utc(start)) } else { String::new() };
            let end = match start.checked_add(duration).unwrap_or(Timestamp::MAX) {
                end if end > now.max(start) => format!("at {}", format_utc(end)),
                _ => "at once".to_owned(),
            };
            format!(
                "{version} continues from {:.1} % of {channel}{begin}, and reaches all machines {end}",
                share * 100.0
            )
        }
        RolloutChange::Set { percent, .. } => {
            listing.set_rollout_share(version, percent / 100.0)?;
            format!("{version} is offered to {percent} % of {channel}")
        }
    };
    publisher.put_listing(&listing)?;
    publisher.commit(now).await?;
    print_text(&format!("{message}; publish the channel\n"))
}

pub(super) async fn lift_release_barrier(
    dir: &Path,
    version: &Version,
    only: Option<&str>,
    now: Timestamp,
) -> Result<u8, CliError> {
    let mut publisher = ChannelPublisher::open(dir)?;
    let mut listings = listings_with_release(&publisher, version, only)?;
    for listing in &mut listings {
        listing.lift_barrier(version)?;
        publisher.put_listing(listing)?;
    }
    publisher.commit(now).await?;
    print_text(&format!(
        "{version} is no longer a barrier in {}; publish the channel\n",
        channel_names(&listings)
    ))
}

/// Returns the listings of all channels that have the release, or that of the channel `only`.
pub(super) fn listings_with_release(
    publisher: &ChannelPublisher,
    version: &Version,
    only: Option<&str>,
) -> Result<Vec<ChannelListing>, CliError> {
    let mut listings = match only {
        Some(name) => vec![publisher.channel_listing(name)?],
        None => publisher.listings()?,
    };
    listings.retain(|listing| listing.find_offer(version).is_some());
    match only {
        _ if !listings.is_empty() => Ok(listings),
        Some(name) => Err(CliError::Failed(format!("{name} has no release {version}"))),
        None => Err(CliError::Failed(format!("no channel has release {version}"))),
    }
}

pub(super) fn channel_names(listings: &[ChannelListing]) -> String {
    listings.iter().map(|listing| listing.channel.as_str()).collect::<Vec<_>>().join(", ")
}

pub(super) async fn create_channel(
    dir: &Path,
    name: &str,
    poll: Option<Duration>,
    now: Timestamp,
) -> Result<u8, CliError> {
    let mut publisher = ChannelPublisher::open(dir)?;
    let (mut listing, was_open) = match publisher.channel_listing(name) {
        Err(PublishError::UnknownChannel { .. }) => (ChannelListing::new(name), false),
        known => known.map(|listing| (listing.clone(), listing.end_reason().is_none()))?,
    };
    if was_open && poll.is_none() {
        return Err(PublishError::ChannelExists(name.to_owned()).into());
    }
    let mut done = Vec::from_iter((!was_open).then(|| format!("{name} is open for releases")));
    listing.set_end_reason(None);
    if let Some(poll) = poll {
        listing.poll_seconds = Some(poll.as_secs()).filter(|seconds| *seconds > 0);
        done.push(match listing.poll_seconds {
            Some(seconds) => format!("the machines of {name} check every {seconds} s"),
            None => format!("the machines of {name} use their own check.interval"),
        });
    }
    publisher.put_listing(&listing)?;
    publisher.commit(now).await?;
    print_text(&format!("{}; publish the channel\n", done.join("; ")))
}

pub(super) async fn rename_channel(
    dir: &Path,
    old: &str,
    new: &str,
    now: Timestamp,
) -> Result<u8, CliError> {
    let mut publisher = ChannelPublisher::open(dir)?;
    publisher.rename_channel(old, new)?;
    publisher.commit(now).await?;
    print_text(&format!(
        "{old} is now called {new}, and its followers get the same releases; publish the channel\n"
    ))
}

pub(super) async fn end_channel(
    dir: &Path,
    name: &str,
    reason: &str,
    now: Timestamp,
) -> Result<u8, CliError> {
    let mut publisher = ChannelPublisher::open(dir)?;
    let mut listing = publisher.channel_listing(name)?;
    listing.set_end_reason(Some(reason));
    publisher.put_listing(&listing)?;
    publisher.commit(now).await?;
    print_text(&format!(
        "{name} has ended, which its followers will report as a problem; publish the channel\n"
    ))
}

pub(super) async fn remove_release(
    dir: &Path,
    version: &Version,
    only: Option<&str>,
    now: Timestamp,
) -> Result<u8, CliError> {
    let publisher = ChannelPublisher::open(dir)?;
    let mut listings = listings_with_release(&publisher, version, only)?;
    for listing in &mut listings {
        let systems = systems_by_release(&publisher, listing);
        if let Some(why) = listing
            .find_offer(version)
            .and_then(|offer| listing.reason_to_keep(offer, &systems, now))
        {
            return Err(CliError::Failed(format!(
                "{version} must stay in {}: {why}",
                listing.channel
            )));
        }
        listing.releases.retain(|offer| offer.version != *version);
    }
    let done = format!("{version} is removed from {}\n", channel_names(&listings));
    commit_removals(publisher, &listings, &done, now).await
}

pub(super) async fn prune_releases(
    dir: &Path,
    keep: usize,
    now: Timestamp,
) -> Result<u8, CliError> {
    let publisher = ChannelPublisher::open(dir)?;
    let (mut changed, mut lines) = (Vec::new(), Vec::new());
    for mut listing in publisher.listings()? {
        let systems = systems_by_release(&publisher, &listing);
        let mut offers: Vec<_> = listing.releases.iter().collect();
        offers.sort_by_key(|offer| &offer.version);
        offers.truncate(offers.len().saturating_sub(keep));
        let mut removed = Vec::new();
        for offer in offers {
            let (name, version) = (&listing.channel, &offer.version);
            if let Some(why) = listing.reason_to_keep(offer, &systems, now) {
                lines.push(format!("{version} stays in {name}: {why}\n"));
            } else {
                lines.push(format!("{version} is removed from {name}\n"));
                removed.push(version.clone());
            }
        }
        if !removed.is_empty() {
            listing.releases.retain(|offer| !removed.contains(&offer.version));
            changed.push(listing);
        }
    }
    if changed.is_empty() {
        return print_text(&format!("{}nothing is removed\n", lines.concat()));
    }
    commit_removals(publisher, &changed, &lines.concat(), now).await
}

/// A release that cannot be read has no systems, so it counts for nothing and can be removed.
fn systems_by_release(publisher: &ChannelPublisher, listing: &ChannelListing) -> SystemsByRelease {
    let releases =
        listing.releases.iter().filter_map(|offer| publisher.find_release(&offer.version).ok()?);
    releases
        .map(|release| {
            (release.version, release.sets.iter().map(ReleaseSystemSet::system_name).collect())
        })
        .collect()
}

async fn commit_removals(
    mut publisher: ChannelPublisher,
    listings: &[ChannelListing],
    done: &str,
    now: Timestamp,
) -> Result<u8, CliError> {
    let [.., online] = publisher.signatures()?;
    listings.iter().try_for_each(|listing| publisher.put_listing(listing))?;
    let megabytes = publisher.drop_unlisted_content()?.div_ceil(1_000_000);
    publisher.commit(now).await?;
    print_text(&format!(
        "{done}publish the channel; `publish` frees {megabytes} MB after {}, when no machine can still be downloading them\n",
        online.expires
    ))
}

impl From<ListingEditError> for CliError {
    fn from(error: ListingEditError) -> Self {
        Self::Failed(error.to_string())
    }
}
