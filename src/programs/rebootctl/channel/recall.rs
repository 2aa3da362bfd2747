//! `rebootctl channel recall`: withdraws a release, and says what that does to which machines.

use std::{collections::BTreeSet, fmt::Write as _, path::Path};

use jiff::Timestamp;
use lockkeeper_core::text::{abbreviated_list, counted, counted_with_verb};
use lockkeeper_publish::ChannelPublisher;
use lockkeeper_releases::{
    listing::{ChannelListing, ReleaseOffer},
    rollout::Rollout,
};
use semver::Version;

use super::{
    args::RecallArgs,
    edit::{channel_names, listings_with_release},
    followers::Followers,
    recall_warnings::{self, package_files},
    routine_state,
    warnings::warn,
};
use crate::{error::CliError, output::print_text};

pub(super) async fn recall_release(
    dir: &Path,
    args: &RecallArgs,
    now: Timestamp,
) -> Result<u8, CliError> {
    let back_to = args.back_to.as_ref();
    let mut publisher = ChannelPublisher::open(dir)?;
    // One channel without the older release must not keep the recall from the others.
    let usable_in = |listing: &ChannelListing| {
        back_to
            .filter(|older| listing.find_offer(older).is_some_and(|offer| offer.recalled.is_none()))
    };
    let listings = listings_with_release(&publisher, &args.release, args.channel.as_deref())?;
    if let Some(older) =
        back_to.filter(|_| listings.iter().all(|listing| usable_in(listing).is_none()))
    {
        return Err(CliError::Failed(format!(
            "nothing was recalled: {older} is missing or recalled in {}",
            channel_names(&listings)
        )));
    }
    let mut versions = vec![args.release.clone()];
    versions.extend(find_heirs(dir, &publisher, args)?);
    let (mut text, verb) = (String::new(), if args.dry_run { "would be" } else { "is" });
    let followers = Followers::read(&args.fleet, &publisher.listings_and_copies()?).await;
    for version in &versions {
        let mut listings = listings_with_release(&publisher, version, args.channel.as_deref())?;
        if let Some(followers) = followers.as_ref().filter(|_| args.channel.is_none()) {
            listings.extend(list_for_moved_machines(&publisher, followers, version)?);
        }
        for listing in &mut listings {
            listing.recall_release(version, &args.reason, usable_in(listing), now)?;
            publisher.put_listing(listing)?;
        }
        let end = match &args.release {
            first if first != version => format!(" too, because it has versions of {first}"),
            _ if args.dry_run => String::new(),
            _ => "; publish the channel".to_owned(),
        };
        let _ = writeln!(text, "{version} {verb} recalled from {}{end}", channel_names(&listings));
    }
    if !args.dry_run {
        publisher.commit(now).await?;
    }
    print_text(&std::mem::take(&mut text))?;
    let mut warnings = BTreeSet::new();
    for version in &versions {
        for listing in &listings_with_release(&publisher, version, args.channel.as_deref())? {
            warnings.extend(recall_warnings::find(&publisher, listing, version, now));
            let name = &listing.channel;
            let who = followers.as_ref().map(|followers| {
                let found = followers
                    .by_release(name)
                    .find(|(release, _)| **release == version.to_string());
                let names =
                    found.map(|(_, names)| abbreviated_list(names.iter().map(String::as_str), 20));
                format!(" ({})", names.as_deref().unwrap_or("none so far"))
            });
            let (who, effect) =
                (who.unwrap_or_default(), describe_effect(&publisher, listing, version, now));
            let _ = write!(text, "{name}: machines that run {version}{who} {effect}");
            if let Some(older) = back_to.filter(|_| usable_in(listing).is_none()) {
                let _ = writeln!(text, "  {older} is missing or recalled in {name}");
            }
        }
    }
    let printed = print_text(&format!(
        "{text}other machines discard it if it is staged, and install nothing of it\n"
    ));
    for warning in &warnings {
        warn(warning);
    }
    printed
}

/// A machine that has changed its channel keeps its release, and reads only the new channel. Returns the listings of
/// such channels with `version` added, so that it can be recalled there.
fn list_for_moved_machines(
    publisher: &ChannelPublisher,
    followers: &Followers,
    version: &Version,
) -> Result<Vec<ChannelListing>, CliError> {
    let mut listings = publisher.listings()?;
    listings.retain_mut(|listing| {
        followers.by_release(&listing.channel).any(|(release, _)| *release == version.to_string())
            && listing.add_release(ReleaseOffer::new(version.clone(), Rollout::Share(0.0))).is_ok()
    });
    Ok(listings)
}

/// Returns the later releases into which a timer has copied versions of the recalled one. If the timer had found
/// the fault already, those that it has made without the faulty version stay.
fn find_heirs(
    dir: &Path,
    publisher: &ChannelPublisher,
    args: &RecallArgs,
) -> Result<Vec<Version>, CliError> {
    let Some(state) = routine_state::read_state(dir)? else { return Ok(Vec::new()) };
    let mut listings = publisher.listings()?;
    listings.retain(|listing| args.channel.as_ref().is_none_or(|only| *only == listing.channel));
    let offers = || listings.iter().flat_map(|listing| &listing.releases);
    let good = offers().filter(|offer| offer.recalled.is_none()).map(|offer| &offer.version);
    let earlier = args.back_to.as_ref().or_else(|| good.filter(|one| **one < args.release).max());

    let files = |version| {
        Ok::<_, CliError>(
            publisher.find_release(version)?.map_or_default(|one| package_files(&one)),
        )
    };
    let brought = &files(&args.release)? - &earlier.map(files).transpose()?.unwrap_or_default();
    let is_judged = state.failed.contains_key(&args.release);
    let mut heirs = Vec::new();
    // A recall can be repeated, to add `--back-to`.
    let open = offers().filter(|offer| offer.recalled.is_none() || args.back_to.is_some());
    let later: BTreeSet<&Version> =
        open.map(|offer| &offer.version).filter(|one| **one > args.release).collect();
    for later in later {
        if (!is_judged || state.failed.contains_key(later)) && !files(later)?.is_disjoint(&brought)
        {
            heirs.push(later.clone());
        }
    }
    Ok(heirs)
}

/// Says what the machines that run the recalled release `version` do next.
fn describe_effect(
    publisher: &ChannelPublisher,
    listing: &ChannelListing,
    version: &Version,
    now: Timestamp,
) -> String {
    let Some(recalled) = listing.find_offer(version) else { return String::new() };
    let later = listing
        .releases
        .iter()
        .filter(|offer| offer.recalled.is_none() && offer.supersedes(recalled));
    let (for_all, for_some): (Vec<_>, Vec<_>) =
        later.partition(|offer| offer.is_for_all_nodes(now));
    let rollback = listing.rollback_target(recalled);
    // Nodes take the highest release that they may.
    let next = for_all.into_iter().chain(rollback).max_by_key(|offer| &offer.version);
    let mut text = match next {
        None => "keep it, and report a problem until a later release reaches them\n".to_owned(),
        Some(next) if Some(next) == rollback => format!("go back to {}\n", next.version),
        Some(next) => format!("go on to {}\n", next.version),
    };
    for offer in
        for_some.iter().filter(|offer| next.is_none_or(|next| offer.version > next.version))
    {
        let _ = writeln!(text, "  those to which {} is offered take that instead", offer.version);
    }
    let find = |version| publisher.find_release(version).ok().flatten();
    let (Some(bad), Some(good)) = (find(version), next.and_then(|next| find(&next.version))) else {
        return text;
    };
    for from in &bad.sets {
        let to = &good.version;
        let effect = match good.set_for_same_system(from) {
            None => {
                format!("{to} has nothing for these machines, so they stay and report a problem")
            }
            Some(set) => {
                let count = set.packages_older_than_in(from).len();
                let packages_are = counted_with_verb(count, "package", ("is", "are"));
                if count == 0 {
                    continue;
                } else if rollback.is_none() && to < version {
                    format!(
                        "{packages_are} older in {to}, so these machines stay and report a problem"
                    )
                } else if rollback.is_none() {
                    format!("{packages_are} older in {to}, and nothing is downgraded")
                } else if publisher.keeps_packages_of(to, set) {
                    format!("{packages_are} downgraded, from the channel")
                } else if !set.archives.is_empty() {
                    format!("{packages_are} downgraded, from the archive of {to}")
                } else {
                    format!(
                        "{} must be downgraded, and the channel keeps no packages: a machine whose archives \
                         lack one stays, and reports a problem",
                        counted(count, "package")
                    )
                }
            }
        };
        let _ = writeln!(text, "  {}: {effect}", from.system_name());
    }
    text
}
