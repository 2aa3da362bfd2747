//! Publishes a channel directory: verifies it, makes sure that no colleague's change is lost, copies what is new,
//! and deletes what is obsolete.

use std::{fs, io, path::Path};

use jiff::Timestamp;
use lockkeeper_channel::{
    ChannelError,
    client::ChannelClient,
    directory::DirectoryTransport,
    metadata::{
        CurrentMetadata, MetadataReadError, list_channel_files, snapshot_number, targets_number,
    },
    names::{TIMESTAMP_PATH, metadata_number, metadata_path},
};
use lockkeeper_core::text::abbreviated_list;
use sha2::{Digest, Sha256};
use tough::schema::{Signed, Timestamp as Freshness};

use crate::{
    cleanup::{self, CleanupError},
    destination::{Destination, DestinationError},
    dir_lock::ChannelDirLock,
    mirror::{find_trusted_root, record_as_published},
    publisher::PREVIOUS_FIELD,
};

/// Why a channel was not published, or not completely.
#[derive(Debug, thiserror::Error)]
pub enum UploadError {
    #[error(transparent)]
    Metadata(#[from] MetadataReadError),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("nothing was published, because machines would refuse it: {0}")]
    Invalid(ChannelError),
    #[error(transparent)]
    Destination(#[from] DestinationError),
    #[error(
        "it has a channel with other keys, and its machines would refuse this one. Nothing was published. To replace \
         that channel, delete it first"
    )]
    OtherChannel,
    #[error(
        "it has changes that are missing from this directory: a colleague made them, or you did before an older \
         copy of the directory was restored. Nothing was published. Run `rebootctl channel pull URL`, then repeat \
         your own changes"
    )]
    Diverged,
    #[error(
        "the channel is published, but these files are missing here and there: {}; restore them, or remove their \
         release with `rebootctl channel remove`",
        abbreviated_list(.0.iter().map(|file| file.split_once('.').map_or("", |(_, name)| name)), 5)
    )]
    Missing(Vec<String>),
}

/// The numbers of files that publishing has uploaded and deleted.
#[derive(Debug)]
pub struct UploadSummary {
    pub files: usize,
    pub new: usize,
    /// How many obsolete files were deleted at the destination. The channel is published even if that failed.
    pub deleted: Result<usize, CleanupError>,
}

/// Copies the channel in `dir` to `target`. The timestamp goes last, so that concurrent readers see either the old
/// channel or the new one.
pub async fn publish_channel(
    dir: &Path,
    target: &str,
    now: Timestamp,
) -> Result<UploadSummary, UploadError> {
    let public = dir.join("public");
    let current = CurrentMetadata::read(&public)?;
    let (store, root) = (tempfile::tempdir()?, find_trusted_root(dir).unwrap_or_default());
    let client = ChannelClient::new(&root, store.path());
    client
        .fetch_and_verify_metadata(DirectoryTransport::new(&public))
        .await
        .map_err(UploadError::Invalid)?;
    let local = list_channel_files(&public)?;
    let (contents, mut missing): (Vec<_>, Vec<_>) =
        cleanup::listed_files(&current.targets.signed).partition(|file| local.contains(file));
    let others = local.iter().filter(|file| !cleanup::is_managed(file) && *file != TIMESTAMP_PATH);
    let mut metadata: Vec<String> = others.cloned().collect();
    metadata.push(metadata_path(targets_number(&current.snapshot.signed), "targets"));
    let snapshot = snapshot_number(&current.timestamp.signed);
    metadata.push(metadata_path(snapshot, "snapshot"));

    let destination = Destination::parse(target)?;
    // The caller has locked `dir`.
    let is_other_dir = fs::canonicalize(target)
        .is_ok_and(|target| fs::canonicalize(dir).is_ok_and(|dir| dir != target));
    let _lock = is_other_dir.then(|| ChannelDirLock::acquire(Path::new(target), || {}));
    refuse_if_diverged(&public, &local, snapshot, &destination).await?;
    let mut new = destination.upload(&public, &contents).await?;
    // Large files take long, and a colleague may have published meanwhile.
    refuse_if_diverged(&public, &local, snapshot, &destination).await?;
    new += destination.upload(&public, &metadata).await?;
    let new_timestamp = destination.upload(&public, &[TIMESTAMP_PATH.to_owned()]).await?;
    // A directory that this user may only read can still be published.
    let _ = record_as_published(dir);
    // Only a new timestamp stops a colleague whose files are uploaded, but not yet listed.
    let deleted =
        if new_timestamp > 0 { delete_obsolete_files(&destination, now).await } else { Ok(0) };
    let deleted = cleanup::clean_directory(&public, now).await.and(deleted);
    if !missing.is_empty() {
        let published = destination.list().await?;
        missing.retain(|file| !published.contains(file));
    }
    if !missing.is_empty() {
        return Err(UploadError::Missing(missing));
    }
    Ok(UploadSummary {
        files: contents.len() + metadata.len() + 1,
        new: new + new_timestamp,
        deleted,
    })
}

async fn delete_obsolete_files(
    destination: &Destination,
    now: Timestamp,
) -> Result<usize, CleanupError> {
    destination.reload().await?;
    let obsolete =
        cleanup::find_obsolete_files(destination, destination.list().await?, now).await?;
    destination.delete(&obsolete).await?;
    Ok(obsolete.len())
}

/// Fails unless the directory `public`, whose files are `local`, descends from the published state.
async fn refuse_if_diverged(
    public: &Path,
    local: &[String],
    current_snapshot: u64,
    destination: &Destination,
) -> Result<(), UploadError> {
    destination.reload().await?;
    for (number, root) in
        local.iter().filter_map(|file| Some((metadata_number(file, "root")?, file)))
    {
        let own = fs::read(public.join(root))?;
        // A root that was copied from a node may be formatted differently.
        let parse = |text: &[u8]| serde_json::from_slice::<serde_json::Value>(text).ok();
        if destination
            .read(root)
            .await?
            .and_then(|text| parse(&text))
            .is_some_and(|root| Some(root) != parse(&own))
        {
            return Err(if number == 1 {
                UploadError::OtherChannel
            } else {
                UploadError::Diverged
            });
        }
    }
    let published = destination.read(TIMESTAMP_PATH).await?.unwrap_or_default();
    let Ok(Signed::<Freshness> { signed, .. }) = serde_json::from_slice(&published) else {
        return Ok(());
    };
    if descends_from(public, current_snapshot, &signed) {
        Ok(())
    } else {
        Err(UploadError::Diverged)
    }
}

/// Follows the snapshots back from `number` to the one that the `published` timestamp names.
fn descends_from(public: &Path, mut number: u64, published: &Freshness) -> bool {
    let wanted = snapshot_number(published);
    while number >= wanted {
        // `pull` skips the snapshots between two states, and a second destination may have one of them.
        let Ok(text) = fs::read(public.join(metadata_path(number, "snapshot"))) else {
            return true;
        };
        if number == wanted {
            let hashes = published.meta.get("snapshot.json").and_then(|meta| meta.hashes.as_ref());
            return hashes.is_none_or(|hashes| *hashes.sha256 == *Sha256::digest(text));
        }
        let snapshot: serde_json::Value = serde_json::from_slice(&text).unwrap_or_default();
        number = snapshot["signed"][PREVIOUS_FIELD].as_u64().unwrap_or(u64::MAX).min(number - 1);
    }
    false
}
