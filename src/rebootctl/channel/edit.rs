//! The `channel` subcommands that edit or show a channel's list of releases. Each edit reads the
//! listing, changes it, signs it, and reminds the administrator to publish it.

use std::{fs, path::Path};

use jiff::Timestamp;
use lockkeeper_core::channel::{
    archive::Archive,
    edit::{EditError, Pace},
    listing::{Listing, Offer},
    release::{Release, Set},
    rollout::Rollout,
};
use lockkeeper_packages::this_system;
use lockkeeper_publish::Publisher;
use semver::Version;
use serde_json::json;

use super::{
    args::{AddArgs, PaceArgs, RolloutChange, SetSource, Which},
    common::{open, say, this_machine},
};
use crate::{error::CliError, output::Output};

impl PaceArgs {
    fn pace(self, now: Timestamp) -> Pace {
        Pace { start: self.start.unwrap_or(now), over: self.over }
    }

    fn rollout(self, now: Timestamp) -> Rollout {
        if self.over.is_zero() && self.start.is_none() {
            Rollout::EVERYBODY
        } else {
            self.pace(now).rollout(0.0)
        }
    }
}

pub(super) async fn add(folder: &Path, args: AddArgs, now: Timestamp) -> Result<u8, CliError> {
    let mut publisher = open(folder)?;
    let mut listing = publisher.listing(&args.channel)?;
    let version = args.release;
    let mut sets = sets(&args.source, &args.archives).await?;
    let mut offer = Offer::new(version.clone(), args.pace.rollout(now));
    offer.barrier = args.barrier;
    offer.dead_end = args.dead_end;
    offer.from = args.from;
    offer.min_agent = args.min_agent;
    offer.expires = args.expires;
    listing.add(offer)?;
    if let Some(file) = &args.source.image {
        // Importing an image is slow, so check for a version conflict first.
        if publisher.release(&version)?.is_some() {
            let said = format!("release {version} already exists, and releases cannot be changed");
            return Err(CliError::Failed(said));
        }
        let called = args.image_version.unwrap_or_else(|| version.to_string());
        let set = set_for(&mut sets, args.image_for.as_deref()).await?;
        set.image = Some(publisher.put_image(file, &called)?);
    }
    let mut release = Release::new(version.clone(), now, sets);
    release.notes = args.notes;
    release.urgency = args.urgency.into();
    release.images = Some(args.images).filter(|images| !images.is_empty());
    let count: usize = release.sets.iter().map(|set| set.packages.len()).sum();
    let image = if args.source.image.is_some() { " and an image" } else { "" };
    let systems: Vec<String> = release.sets.iter().map(Set::system).collect();
    publisher.put_release(&release)?;
    publisher.put_listing(&listing)?;
    publisher.commit(now).await?;
    say(&format!(
        "release {version} is in {}: {count} packages{image} for {}; publish the channel\n",
        args.channel,
        systems.join(", ")
    ))
}

/// Returns the release set of the system that an image is built for, and adds an empty set if there
/// is none yet.
async fn set_for<'a>(
    sets: &'a mut Vec<Set>,
    system: Option<&str>,
) -> Result<&'a mut Set, CliError> {
    let (id, codename, arch) = match (system, sets.as_slice()) {
        (Some(system), _) => {
            let words: Vec<&str> = system.split_whitespace().collect();
            let [id, codename, arch] = words[..] else {
                let said = format!("{system:?} is not a valid system: use the form \"debian bookworm amd64\"");
                return Err(CliError::Failed(said));
            };
            (id.to_owned(), codename.to_owned(), arch.to_owned())
        }
        (None, [set]) => (set.distribution.clone(), set.codename.clone(), set.arch.clone()),
        (None, []) => {
            let found = this_system().await.map_err(|error| CliError::failed(&error))?;
            (found.0.id, found.0.codename, found.1)
        }
        (None, _) => {
            let said = "the release has several systems: select the image's system with --image-for";
            return Err(CliError::Failed(said.to_owned()));
        }
    };
    let is_it = |set: &Set| set.distribution == id && set.codename == codename && set.arch == arch;
    let at = sets.iter().position(is_it).unwrap_or_else(|| {
        let (distribution, archives, packages) = (id.clone(), Vec::new(), Vec::new());
        let (codename, arch) = (codename.clone(), arch.clone());
        sets.push(Set { distribution, codename, arch, archives, packages, image: None });
        sets.len() - 1
    });
    Ok(&mut sets[at])
}

async fn sets(source: &SetSource, archives: &[Archive]) -> Result<Vec<Set>, CliError> {
    let mut sets: Vec<Set> = Vec::new();
    for file in &source.files {
        let failed = |said: String| CliError::Failed(format!("{}: {said}", file.display()));
        let text = fs::read(file).map_err(|error| failed(error.to_string()))?;
        sets.push(serde_json::from_slice(&text).map_err(|error| failed(error.to_string()))?);
    }
    if source.from_node {
        sets.push(this_machine().await?);
    }
    for set in &mut sets {
        set.archives.extend(archives.iter().cloned());
    }
    Ok(sets)
}

pub(super) async fn promote(
    folder: &Path,
    version: &Version,
    (from, to): (&str, &str),
    pace: PaceArgs,
    now: Timestamp,
) -> Result<u8, CliError> {
    let mut publisher = open(folder)?;
    let source = publisher.listing(from)?;
    let mut listing = publisher.listing(to)?;
    listing.promote(&source, version, pace.rollout(now))?;
    publisher.put_listing(&listing)?;
    publisher.commit(now).await?;
    say(&format!("release {version} is in {to}; publish the channel\n"))
}

pub(super) async fn rollout(
    folder: &Path,
    change: RolloutChange,
    now: Timestamp,
) -> Result<u8, CliError> {
    let (RolloutChange::Pause(which)
    | RolloutChange::Resume { which, .. }
    | RolloutChange::Set { which, .. }) = &change;
    let Which { channel, release: version } = which;
    let mut publisher = open(folder)?;
    let mut listing = publisher.listing(channel)?;
    let said = match &change {
        RolloutChange::Pause(_) => {
            let share = listing.pause(version, now)?;
            format!("{version} stays at {:.1} % of {channel}", share * 100.0)
        }
        RolloutChange::Resume { pace, .. } => {
            let share = listing.resume(version, pace.pace(now))?;
            format!("{version} continues from {:.1} % of {channel}", share * 100.0)
        }
        RolloutChange::Set { percent, .. } => {
            listing.set_share(version, percent / 100.0)?;
            format!("{version} is offered to {percent} % of {channel}")
        }
    };
    publisher.put_listing(&listing)?;
    publisher.commit(now).await?;
    say(&format!("{said}; publish the channel\n"))
}

pub(super) async fn recall(
    folder: &Path,
    version: &Version,
    why: &str,
    back_to: Option<&Version>,
    only: Option<&str>,
    now: Timestamp,
) -> Result<u8, CliError> {
    let mut staying = Vec::new();
    let change = |listing: &mut Listing| {
        let there = back_to.filter(|older| only.is_some() || listing.offer(older).is_some());
        if there.is_none() {
            staying.push(listing.channel.clone());
        }
        listing.recall(version, why, there, now)
    };
    let (mut publisher, changed) = change_in(folder, version, only, change)?;
    let names = changed.join(", ");
    let missing = match back_to.filter(|_| !staying.is_empty()) {
        Some(older) if staying == changed => {
            return Err(CliError::Failed(format!("there is no release {older} in {names}")));
        }
        Some(older) => format!(
            "there is no release {older} in {}: nodes there that run {version} are not rolled back\n",
            staying.join(", ")
        ),
        None => String::new(),
    };
    publisher.commit(now).await?;
    say(&format!("{version} is recalled from {names}; publish the channel\n{missing}"))
}

pub(super) async fn lift_barrier(
    folder: &Path,
    version: &Version,
    only: Option<&str>,
    now: Timestamp,
) -> Result<u8, CliError> {
    let change = |listing: &mut Listing| listing.lift_barrier(version);
    let (mut publisher, changed) = change_in(folder, version, only, change)?;
    publisher.commit(now).await?;
    say(&format!("{version} is no longer a barrier in {}; publish the channel\n", changed.join(", ")))
}

/// Applies `change` to each channel that has the release, or to the channel `only`. Returns the
/// names of the changed channels; nothing is signed yet.
fn change_in(
    folder: &Path,
    version: &Version,
    only: Option<&str>,
    mut change: impl FnMut(&mut Listing) -> Result<(), EditError>,
) -> Result<(Publisher, Vec<String>), CliError> {
    let mut publisher = open(folder)?;
    let mut changed = Vec::new();
    for name in publisher.names() {
        let mut listing = publisher.listing(&name)?;
        let asked = only.is_none_or(|only| only == name);
        if !asked || (only.is_none() && listing.offer(version).is_none()) {
            continue;
        }
        change(&mut listing)?;
        publisher.put_listing(&listing)?;
        changed.push(name);
    }
    if changed.is_empty() {
        let said = match only {
            Some(only) => format!("there is no channel {only:?}"),
            None => format!("no channel has release {version}"),
        };
        return Err(CliError::Failed(said));
    }
    Ok((publisher, changed))
}

pub(super) fn show(folder: &Path, output: Output, now: Timestamp) -> Result<u8, CliError> {
    let publisher = open(folder)?;
    let names = publisher.names();
    let listings =
        names.iter().map(|name| publisher.listing(name)).collect::<Result<Vec<_>, _>>()?;
    if output == Output::Json {
        let text = serde_json::to_string_pretty(&json!({ "channels": listings }));
        return say(&(text.map_err(std::io::Error::from)? + "\n"));
    }
    let texts: Vec<String> = listings.iter().map(|listing| shown(listing, now)).collect();
    say(&texts.join("\n"))
}

/// Formats a channel's releases as text, newest first.
pub(super) fn shown(listing: &Listing, now: Timestamp) -> String {
    if listing.releases.is_empty() {
        return format!("{}\n  (no releases)\n", listing.channel);
    }
    let line = |offer: &Offer| {
        let version = offer.version.to_string();
        format!("  {version:<20} {}\n", marks(listing, offer, now).join(", "))
    };
    let lines: String = listing.releases.iter().rev().map(line).collect();
    format!("{}\n{lines}", listing.channel)
}

/// Returns the labels shown next to a release: its rollout share or recall, barrier, dead end and
/// rollback target.
fn marks(listing: &Listing, offer: &Offer, now: Timestamp) -> Vec<String> {
    let share = offer.rollout.share(now);
    let mut marks = vec![match &offer.recalled {
        Some(why) => format!("recalled: {why}"),
        None if share < 1.0 && matches!(offer.rollout, Rollout::Ramp { .. }) => {
            format!("{:.1} %, rolling out", share * 100.0)
        }
        None => format!("{:.1} %", share * 100.0),
    }];
    let named = [("barrier", offer.holds()), ("dead end", offer.dead_end.as_deref())];
    let named = named.into_iter().filter_map(|(name, why)| Some((name, why?)));
    marks.extend(named.map(|(name, why)| format!("{name}: {why}")));
    if let Some(to) = listing.way_back(offer) {
        marks.push(format!("nodes that run it roll back to {}", to.version));
    }
    marks
}

impl From<EditError> for CliError {
    fn from(error: EditError) -> Self {
        Self::Failed(error.to_string())
    }
}
