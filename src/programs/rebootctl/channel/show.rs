//! `rebootctl channel show`, and the text form of listings and signatures.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
    path::Path,
};

use jiff::Timestamp;
use lockkeeper_core::text::{
    abbreviated_list, counted_with_verb, format_utc, sanitize_to_one_line,
};
use lockkeeper_packages::durable::file_sha256_and_size;
use lockkeeper_publish::{ChannelPublisher, mirror::has_unpublished_changes};
use lockkeeper_releases::{
    listing::{ChannelListing, ReleaseOffer},
    rollout::Rollout,
    signatures::ChannelSignature,
};
use semver::Version;
use serde_json::json;

use super::{
    followers::{Followers, find_failure},
    routine_state,
};
use crate::{
    error::CliError,
    etcd_args::LockSelectorArgs,
    output::{OutputFormat, print_json, print_text},
};

pub(super) async fn show_channels(
    dir: &Path,
    fleet: &LockSelectorArgs,
    output: OutputFormat,
    now: Timestamp,
) -> Result<u8, CliError> {
    let publisher = ChannelPublisher::open(dir)?;
    let (listings, signatures) = (publisher.listings_and_copies()?, publisher.signatures()?);
    let machines = Followers::read(fleet, &listings).await;
    let state = routine_state::read_state(dir)?;
    let quarantine = machines.as_ref().map(Followers::quarantine);
    let versions =
        listings.iter().flat_map(|listing| &listing.releases).map(|offer| &offer.version);
    let failure = |version: &Version| {
        let release = publisher.find_release(version).ok()??;
        Some((version.clone(), find_failure(&release, state.as_ref(), quarantine)?))
    };
    let failed: BTreeMap<_, _> =
        versions.collect::<BTreeSet<_>>().into_iter().filter_map(failure).collect();
    let report = state.map(|state| state.report);
    let (fingerprint, is_published) = (root_fingerprint(dir)?, !has_unpublished_changes(dir));
    if output.json {
        let warnings: Vec<_> = signatures.iter().filter_map(|one| one.warning(now)).collect();
        return print_json(&json!({
            "channels": listings, "machines": machines, "signatures": signatures, "warnings": warnings,
            "failed": failed, "routine": report, "fingerprint": fingerprint, "published": is_published,
        }));
    }
    let mut text = String::new();
    for listing in &listings {
        text += &format_channel_listing(listing, &failed, now);
        for (release, names) in
            machines.iter().flat_map(|machines| machines.by_release(&listing.channel))
        {
            let (count, names) =
                (names.len(), abbreviated_list(names.iter().map(String::as_str), 8));
            let _ = writeln!(
                text,
                "  {} {}: {names}",
                counted_with_verb(count, "machine", ("runs", "run")),
                sanitize_to_one_line(release)
            );
        }
        text.push('\n');
    }
    if let Some(report) = report {
        let _ = writeln!(
            text,
            "the timer's last run: {}\n{}",
            format_utc(report.ran),
            routine_state::format_report(&report, now)
        );
    }
    if !is_published {
        text += "this directory has changes that `rebootctl channel publish` has not published\n";
    }
    let until = signatures.map(|one| format!("{} until {}", one.role.name(), one.expires));
    print_text(&format!(
        "{text}root: {fingerprint}\nsigned: {}\n{}",
        until.join(", "),
        format_expiry_warnings(&signatures, now)
    ))
}

/// Returns the value for `--channel-root` of `init` and `join`.
pub(super) fn root_fingerprint(dir: &Path) -> Result<String, CliError> {
    let (sha256, _) = file_sha256_and_size(&dir.join("public/metadata/1.root.json"))?;
    Ok(format!("sha256:{sha256}"))
}

/// Returns a line for each signature that is in the last third of its lifetime.
pub(super) fn format_expiry_warnings(signatures: &[ChannelSignature], now: Timestamp) -> String {
    signatures.iter().filter_map(|one| Some(format!("warning: {}\n", one.warning(now)?))).collect()
}

/// Formats a channel's releases as text, newest first. `failed` has why releases have failed.
pub(super) fn format_channel_listing(
    listing: &ChannelListing,
    failed: &BTreeMap<Version, String>,
    now: Timestamp,
) -> String {
    if let Some(new) = listing.renamed_to() {
        return format!("{}\n  (now called {new})\n", listing.channel);
    }
    let ended = listing.end_reason().map_or_default(|why| format!("  (ended: {why})\n"));
    if listing.releases.is_empty() {
        return format!("{}\n{ended}  (no releases)\n", listing.channel);
    }
    let line = |offer: &ReleaseOffer| {
        let version = offer.version.to_string();
        let mut labels = release_status_labels(listing, offer, now);
        let failure = failed.get(&offer.version).filter(|_| offer.recalled.is_none());
        labels.extend(failure.map(|why| format!("failed: {}", sanitize_to_one_line(why))));
        format!("  {version:<20} {}\n", labels.join(", "))
    };
    let lines: String = listing.releases.iter().rev().map(line).collect();
    format!("{}\n{ended}{lines}", listing.channel)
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
        labels.push(format!("machines that run it roll back to {}", to.version));
    }
    labels
}
