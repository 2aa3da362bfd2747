//! The `channel` subcommands that edit or show a channel's list of releases. Each edit reads the
//! listing, changes it, signs it, and reminds the administrator to publish it.

use std::{fs, path::Path};

use jiff::Timestamp;
use lockkeeper_core::channel::{
    archive::AptArchive,
    edit::{ListingEditError, RolloutSchedule},
    listing::{ChannelListing, ReleaseOffer},
    release::{Release, ReleaseSystemSet},
    rollout::Rollout,
};
use lockkeeper_packages::distribution_and_arch;
use lockkeeper_publish::ChannelPublisher;
use semver::Version;
use serde_json::json;

use super::{
    args::{
        AddReleaseArgs, ReleaseContentArgs, ReleaseSelectorArgs, RolloutChange, RolloutScheduleArgs,
    },
    common::{installed_packages_as_release_set, open_channel_publisher},
};
use crate::{
    error::CliError,
    output::{OutputFormat, print_json, print_text},
};

impl RolloutScheduleArgs {
    fn to_schedule(self, now: Timestamp) -> RolloutSchedule {
        RolloutSchedule { start: self.start.unwrap_or(now), duration: self.over }
    }

    fn to_rollout(self, now: Timestamp) -> Rollout {
        if self.over.is_zero() && self.start.is_none() {
            Rollout::ALL_NODES
        } else {
            self.to_schedule(now).rollout_from_share(0.0)
        }
    }
}

pub(super) async fn add_release_to_channel(
    dir: &Path,
    args: AddReleaseArgs,
    now: Timestamp,
) -> Result<u8, CliError> {
    let mut publisher = open_channel_publisher(dir)?;
    let mut listing = publisher.channel_listing(&args.channel)?;
    let version = args.release;
    let mut sets = load_release_sets(&args.source, &args.archives).await?;
    let mut offer = ReleaseOffer::new(version.clone(), args.pace.to_rollout(now));
    offer.barrier = args.barrier;
    offer.dead_end = args.dead_end;
    offer.from = args.from;
    offer.min_agent = args.min_agent;
    offer.expires = args.expires;
    listing.add_release(offer)?;
    if let Some(file) = &args.source.image {
        // Importing an image is slow, so check for a version conflict first.
        if publisher.find_release(&version)?.is_some() {
            let message =
                format!("release {version} already exists, and releases cannot be changed");
            return Err(CliError::Failed(message));
        }
        let image_version = args.image_version.unwrap_or_else(|| version.to_string());
        let set = find_or_add_release_set_for_image(&mut sets, args.image_for.as_deref()).await?;
        set.image = Some(publisher.put_system_image(file, &image_version)?);
    }
    let mut release = Release::new(version.clone(), now, sets);
    release.notes = args.notes;
    release.urgency = args.urgency.into();
    release.images = Some(args.images).filter(|images| !images.is_empty());
    let count: usize = release.sets.iter().map(|set| set.packages.len()).sum();
    let image = if args.source.image.is_some() { " and an image" } else { "" };
    let systems: Vec<String> = release.sets.iter().map(ReleaseSystemSet::system_name).collect();
    publisher.put_release(&release)?;
    publisher.put_listing(&listing)?;
    publisher.commit(now).await?;
    print_text(&format!(
        "release {version} is in {}: {count} packages{image} for {}; publish the channel\n",
        args.channel,
        systems.join(", ")
    ))
}

/// Returns the release's entry (packages and image) for the distribution, codename and architecture
/// that the image is built for. Adds an empty entry if there is none.
async fn find_or_add_release_set_for_image<'a>(
    sets: &'a mut Vec<ReleaseSystemSet>,
    system: Option<&str>,
) -> Result<&'a mut ReleaseSystemSet, CliError> {
    let (id, codename, arch) = match (system, sets.as_slice()) {
        (Some(system), _) => {
            let words: Vec<&str> = system.split_whitespace().collect();
            let [id, codename, arch] = words[..] else {
                let message = format!(
                    "{system:?} is not a valid system: use the form \"debian bookworm amd64\""
                );
                return Err(CliError::Failed(message));
            };
            (id.to_owned(), codename.to_owned(), arch.to_owned())
        }
        (None, [set]) => (set.distribution.clone(), set.codename.clone(), set.arch.clone()),
        (None, []) => {
            let found =
                distribution_and_arch().await.map_err(|error| CliError::from_error(&error))?;
            (found.0.id, found.0.codename, found.1)
        }
        (None, _) => {
            let message =
                "the release has several systems: select the image's system with --image-for";
            return Err(CliError::Failed(message.to_owned()));
        }
    };
    let is_same_system = |set: &ReleaseSystemSet| {
        set.distribution == id && set.codename == codename && set.arch == arch
    };
    let index = sets.iter().position(is_same_system).unwrap_or_else(|| {
        let (distribution, archives, packages) = (id.clone(), Vec::new(), Vec::new());
        let (codename, arch) = (codename.clone(), arch.clone());
        sets.push(ReleaseSystemSet {
            distribution,
            codename,
            arch,
            archives,
            packages,
            image: None,
        });
        sets.len() - 1
    });
    Ok(&mut sets[index])
}

async fn load_release_sets(
    source: &ReleaseContentArgs,
    archives: &[AptArchive],
) -> Result<Vec<ReleaseSystemSet>, CliError> {
    let mut sets: Vec<ReleaseSystemSet> = Vec::new();
    for file in &source.files {
        let failed = |message: String| CliError::Failed(format!("{}: {message}", file.display()));
        let text = fs::read(file).map_err(|error| failed(error.to_string()))?;
        sets.push(serde_json::from_slice(&text).map_err(|error| failed(error.to_string()))?);
    }
    if source.from_node {
        sets.push(installed_packages_as_release_set().await?);
    }
    for set in &mut sets {
        set.archives.extend(archives.iter().cloned());
    }
    Ok(sets)
}

pub(super) async fn promote_release(
    dir: &Path,
    version: &Version,
    (from, to): (&str, &str),
    pace: RolloutScheduleArgs,
    now: Timestamp,
) -> Result<u8, CliError> {
    let mut publisher = open_channel_publisher(dir)?;
    let source = publisher.channel_listing(from)?;
    let mut listing = publisher.channel_listing(to)?;
    listing.promote_release(&source, version, pace.to_rollout(now))?;
    publisher.put_listing(&listing)?;
    publisher.commit(now).await?;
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
    let mut publisher = open_channel_publisher(dir)?;
    let mut listing = publisher.channel_listing(channel)?;
    let message = match &change {
        RolloutChange::Pause(_) => {
            let share = listing.pause_rollout(version, now)?;
            format!("{version} stays at {:.1} % of {channel}", share * 100.0)
        }
        RolloutChange::Resume { pace, .. } => {
            let share = listing.resume_rollout(version, pace.to_schedule(now))?;
            format!("{version} continues from {:.1} % of {channel}", share * 100.0)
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

pub(super) async fn recall_release(
    dir: &Path,
    version: &Version,
    why: &str,
    back_to: Option<&Version>,
    only: Option<&str>,
    now: Timestamp,
) -> Result<u8, CliError> {
    let mut without_rollback = Vec::new();
    let change = |listing: &mut ChannelListing| {
        let rollback_to =
            back_to.filter(|older| only.is_some() || listing.find_offer(older).is_some());
        if rollback_to.is_none() {
            without_rollback.push(listing.channel.clone());
        }
        listing.recall_release(version, why, rollback_to, now)
    };
    let (mut publisher, changed) = edit_listings_with_release(dir, version, only, change)?;
    let names = changed.join(", ");
    let missing = match back_to.filter(|_| !without_rollback.is_empty()) {
        Some(older) if without_rollback == changed => {
            return Err(CliError::Failed(format!("there is no release {older} in {names}")));
        }
        Some(older) => format!(
            "there is no release {older} in {}: nodes there that run {version} are not rolled back\n",
            without_rollback.join(", ")
        ),
        None => String::new(),
    };
    publisher.commit(now).await?;
    print_text(&format!("{version} is recalled from {names}; publish the channel\n{missing}"))
}

pub(super) async fn lift_release_barrier(
    dir: &Path,
    version: &Version,
    only: Option<&str>,
    now: Timestamp,
) -> Result<u8, CliError> {
    let change = |listing: &mut ChannelListing| listing.lift_barrier(version);
    let (mut publisher, changed) = edit_listings_with_release(dir, version, only, change)?;
    publisher.commit(now).await?;
    print_text(&format!(
        "{version} is no longer a barrier in {}; publish the channel\n",
        changed.join(", ")
    ))
}

/// Applies `change` to each channel that has the release, or to the channel `only`. Returns the
/// names of the changed channels; nothing is signed yet.
fn edit_listings_with_release(
    dir: &Path,
    version: &Version,
    only: Option<&str>,
    mut change: impl FnMut(&mut ChannelListing) -> Result<(), ListingEditError>,
) -> Result<(ChannelPublisher, Vec<String>), CliError> {
    let mut publisher = open_channel_publisher(dir)?;
    let mut changed = Vec::new();
    for name in publisher.channel_names() {
        let mut listing = publisher.channel_listing(&name)?;
        let is_selected = only.is_none_or(|only| only == name);
        if !is_selected || (only.is_none() && listing.find_offer(version).is_none()) {
            continue;
        }
        change(&mut listing)?;
        publisher.put_listing(&listing)?;
        changed.push(name);
    }
    if changed.is_empty() {
        let message = match only {
            Some(only) => format!("there is no channel {only:?}"),
            None => format!("no channel has release {version}"),
        };
        return Err(CliError::Failed(message));
    }
    Ok((publisher, changed))
}

pub(super) fn show_channels(
    dir: &Path,
    output: OutputFormat,
    now: Timestamp,
) -> Result<u8, CliError> {
    let publisher = open_channel_publisher(dir)?;
    let names = publisher.channel_names();
    let listings =
        names.iter().map(|name| publisher.channel_listing(name)).collect::<Result<Vec<_>, _>>()?;
    if output == OutputFormat::Json {
        return print_json(&json!({ "channels": listings }));
    }
    let texts: Vec<String> =
        listings.iter().map(|listing| format_channel_listing(listing, now)).collect();
    print_text(&texts.join("\n"))
}

/// Formats a channel's releases as text, newest first.
pub(super) fn format_channel_listing(listing: &ChannelListing, now: Timestamp) -> String {
    if listing.releases.is_empty() {
        return format!("{}\n  (no releases)\n", listing.channel);
    }
    let line = |offer: &ReleaseOffer| {
        let version = offer.version.to_string();
        format!("  {version:<20} {}\n", release_status_labels(listing, offer, now).join(", "))
    };
    let lines: String = listing.releases.iter().rev().map(line).collect();
    format!("{}\n{lines}", listing.channel)
}

/// Returns the labels shown next to a release: its rollout share or recall, barrier, dead end and
/// rollback target.
fn release_status_labels(
    listing: &ChannelListing,
    offer: &ReleaseOffer,
    now: Timestamp,
) -> Vec<String> {
    let share = offer.rollout.node_share_at(now);
    let mut labels = vec![match &offer.recalled {
        Some(why) => format!("recalled: {why}"),
        None if share < 1.0 && matches!(offer.rollout, Rollout::Ramp { .. }) => {
            format!("{:.1} %, rolling out", share * 100.0)
        }
        None => format!("{:.1} %", share * 100.0),
    }];
    let named = [("barrier", offer.active_barrier()), ("dead end", offer.dead_end.as_deref())];
    let named = named.into_iter().filter_map(|(name, why)| Some((name, why?)));
    labels.extend(named.map(|(name, why)| format!("{name}: {why}")));
    if let Some(to) = listing.rollback_target(offer) {
        labels.push(format!("nodes that run it roll back to {}", to.version));
    }
    labels
}

impl From<ListingEditError> for CliError {
    fn from(error: ListingEditError) -> Self {
        Self::Failed(error.to_string())
    }
}
