//! Deletes the files of a channel that no machine can need: those to which neither the current metadata leads,
//! nor any that is still valid. So a machine can finish a download of which it has learned.

use std::{collections::BTreeSet, path::Path};

use jiff::Timestamp;
use lockkeeper_channel::{
    metadata::{snapshot_number, targets_number},
    names::{TIMESTAMP_PATH, metadata_number, metadata_path, target_path},
};
use lockkeeper_core::digest::encode_hex;
use lockkeeper_releases::document::is_path_and_url_safe_name;
use serde::de::DeserializeOwned;
use tough::schema::{Signed, Snapshot, Targets, Timestamp as Freshness};

use crate::destination::{Destination, DestinationError, digest_in_name};

/// A publisher's directory keeps this many snapshots, of 600 bytes each, even if they have expired. They tell
/// its own history from a colleague's.
const SNAPSHOTS_IN_HISTORY: usize = 1000;

/// Why old files cannot be deleted.
#[derive(Debug, thiserror::Error)]
pub enum CleanupError {
    #[error(transparent)]
    Destination(#[from] DestinationError),
    #[error("{0} is missing or damaged, so it is not known which files are needed")]
    Metadata(String),
}

/// Deletes the obsolete files of a publisher's `public` directory or of a mirror, and returns their number.
pub async fn clean_directory(base: &Path, now: Timestamp) -> Result<usize, CleanupError> {
    let directory = Destination::Directory(base.to_owned());
    let files = directory.list().await?;
    let mut history: Vec<u64> =
        files.iter().filter_map(|file| metadata_number(file, "snapshot")).collect();
    history.sort_unstable();
    let history = &history[history.len().saturating_sub(SNAPSHOTS_IN_HISTORY)..];
    let mut obsolete = find_obsolete_files(&directory, files, now).await?;
    obsolete.retain(|file| {
        metadata_number(file, "snapshot").is_none_or(|number| !history.contains(&number))
    });
    directory.delete(&obsolete).await?;
    Ok(obsolete.len())
}

/// Returns those `files` of a copy that it no longer needs. Roots and files with foreign names always stay.
pub(crate) async fn find_obsolete_files(
    copy: &Destination,
    mut files: Vec<String>,
    now: Timestamp,
) -> Result<Vec<String>, CleanupError> {
    let current = snapshot_number(&read_signed::<Freshness>(copy, TIMESTAMP_PATH).await?);
    let snapshots = files.iter().filter_map(|file| metadata_number(file, "snapshot"));
    let mut needed = BTreeSet::new();
    for number in snapshots.chain([current]).collect::<BTreeSet<u64>>() {
        let path = metadata_path(number, "snapshot");
        let snapshot: Snapshot = read_signed(copy, &path).await?;
        let targets = metadata_path(targets_number(&snapshot), "targets");
        if number != current
            && (snapshot.expires.as_second() < now.as_second() || !files.contains(&targets))
        {
            continue;
        }
        needed.insert(path);
        if needed.insert(targets.clone()) {
            needed.extend(listed_files(&read_signed(copy, &targets).await?));
        }
    }
    files.retain(|file| is_managed(file) && !needed.contains(file));
    Ok(files)
}

/// Returns the paths of the files that `targets` lists.
pub(crate) fn listed_files(targets: &Targets) -> impl Iterator<Item = String> {
    targets
        .targets
        .iter()
        .map(|(name, target)| target_path(&encode_hex(&target.hashes.sha256), name.resolved()))
}

/// Returns whether a file is a snapshot, targets metadata, a target, or left by an interrupted write, by its name.
pub(crate) fn is_managed(file: &str) -> bool {
    let is_target = digest_in_name(file).is_some()
        && file.strip_prefix("targets/").is_some_and(is_path_and_url_safe_name);
    let is_partial = file.contains("/.") && file.strip_suffix(".new").is_some();
    is_target
        || is_partial
        || ["snapshot", "targets"].iter().any(|role| metadata_number(file, role).is_some())
}

async fn read_signed<T: DeserializeOwned>(
    copy: &Destination,
    file: &str,
) -> Result<T, CleanupError> {
    let signed =
        copy.read(file).await?.and_then(|text| serde_json::from_slice::<Signed<T>>(&text).ok());
    signed.map(|signed| signed.signed).ok_or_else(|| CleanupError::Metadata(file.to_owned()))
}
