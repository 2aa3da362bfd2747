//! Warnings about a release that is valid, but may not do what its publisher expects.

use std::io::{self, Write as _};

use lockkeeper_core::text::{abbreviated_list, counted, counted_with_verb};
use lockkeeper_publish::ChannelPublisher;
use lockkeeper_releases::listing::ChannelListing;
use semver::Version;

use crate::output::format_for_terminal;

/// Prints a warning on standard error, because standard output has the result.
pub(super) fn warn(text: &str) {
    let _ = writeln!(io::stderr(), "warning: {}", format_for_terminal(text));
}

/// Compares a release that was just added to `listing` with those beside it.
pub(super) fn warn_about_new_release(
    publisher: &ChannelPublisher,
    listing: &ChannelListing,
    version: &Version,
) {
    let good = || {
        listing.releases.iter().filter(|offer| offer.recalled.is_none()).map(|offer| &offer.version)
    };
    if let Some(higher) = good().filter(|other| *other > version).max() {
        warn(&format!(
            "machines take {higher} instead, which is higher; if that is a mistake, recall it"
        ));
    }
    let find = |version| publisher.find_release(version).ok().flatten();
    let (Some(release), Some(previous)) =
        (find(version), good().filter(|other| *other < version).max().and_then(find))
    else {
        return;
    };
    for old in &previous.sets {
        let (system, previous) = (old.system_name(), &previous.version);
        let Some(new) = release.set_for_same_system(old) else {
            warn(&format!("{version} has nothing for {system}, whose machines stay on {previous}"));
            continue;
        };
        let missing = old.packages_missing_from(new);
        if !missing.is_empty() {
            warn(&format!(
                "for {system}, {version} lacks {} of {previous} ({}); machines get no updates for a \
                 package that is in no set",
                counted(missing.len(), "package"),
                abbreviated_list(missing, 5)
            ));
        }
        let older = new.packages_older_than_in(old);
        if !older.is_empty() {
            warn(&format!(
                "for {system}, {} older than in {previous} ({}); machines go back only for \
                 `recall {previous} --back-to VERSION`",
                counted_with_verb(older.len(), "package", ("is", "are")),
                abbreviated_list(older, 5)
            ));
        }
    }
}
