//! `rebootctl channel recall`: withdraws a release, and says what that does to which machines.

use std::{collections::BTreeSet, fmt::Write as _, path::Path};

use jiff::Timestamp;
use lockkeeper_core::text::{abbreviated_list, counted, counted_with_verb};
use lockkeeper_publish::ChannelPublisher;
use lockkeeper_releases::listing::ChannelListing;
use semver::Version;

use super::{
    args::RecallArgs,
    edit::{channel_names, listings_with_release},
    followers::Followers,
    recall_warnings,
    warnings::warn,
};
use crate::{error::CliError, output::print_text};

pub(super) async fn recall_release(
    dir: &Path,
    args: &RecallArgs,
    now: Timestamp,
) -> Result<u8, CliError> {
    let (version, back_to) = (&args.release, args.back_to.as_ref());
    let mut publisher = ChannelPublisher::open(dir)?;
    let mut listings = listings_with_release(&publisher, version, args.channel.as_deref())?;
    let names = channel_names(&listings);
    // One channel without the older release must not keep the recall from the others.
    let usable_in = |listing: &ChannelListing| {
        back_to
            .filter(|older| listing.find_offer(older).is_some_and(|offer| offer.recalled.is_none()))
    };
    if let Some(older) =
        back_to.filter(|_| listings.iter().all(|listing| usable_in(listing).is_none()))
    {
        return Err(CliError::Failed(format!(
            "nothing was recalled: {older} is missing or recalled in {names}"
        )));
    }
    for listing in &mut listings {
        listing.recall_release(version, &args.reason, usable_in(listing), now)?;
        publisher.put_listing(listing)?;
    }
    if args.dry_run {
        print_text(&format!("{version} would be recalled from {names}\n"))?;
    } else {
        publisher.commit(now).await?;
        print_text(&format!("{version} is recalled from {names}; publish the channel\n"))?;
    }
    let followers = Followers::read(&args.fleet, &publisher.listings_and_copies()?).await;
    let (mut text, mut warnings) = (String::new(), BTreeSet::new());
    for listing in &listings {
        warnings.extend(recall_warnings::find(&publisher, listing, version, now));
        let name = &listing.channel;
        let who = followers.as_ref().map(|followers| {
            let found =
                followers.by_release(name).find(|(release, _)| **release == version.to_string());
            let names =
                found.map(|(_, names)| abbreviated_list(names.iter().map(String::as_str), 20));
            format!(" ({})", names.as_deref().unwrap_or("none so far"))
        });
        let effect = describe_effect(&publisher, listing, version, now);
        let _ =
            write!(text, "{name}: machines that run {version}{} {effect}", who.unwrap_or_default());
        if let Some(older) = back_to.filter(|_| usable_in(listing).is_none()) {
            let _ = writeln!(text, "  {older} is missing or recalled in {name}");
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
