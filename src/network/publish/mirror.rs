//! Makes a complete, verified copy of a channel: a mirror for nodes, or a publisher's directory.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use lockkeeper_channel::{
    ChannelError,
    client::{ChannelClient, VerifiedChannel},
    metadata::{PUBLISHED_TIMESTAMP_FILE, list_channel_files},
    names::{TIMESTAMP_PATH, is_release_content, metadata_number, metadata_path},
    recorder::RecordingTransport,
};
use lockkeeper_host::state_file;
use tough::{
    Transport,
    schema::{Root, Signed},
};

use crate::signers::SigningKeyDirectory;

/// How many target files a mirror run downloaded, and how many it already had.
#[derive(Debug, Default)]
pub struct MirrorStats {
    pub downloaded: usize,
    pub already_present: usize,
    /// The files of releases that the source lists, but does not have.
    pub missing: Vec<String>,
}

/// Copies and verifies a channel into `metadata` and `targets` below `dir`. The timestamp
/// is replaced last, so readers see either the old channel
/// or the new one.
///
/// # Errors
/// If verification fails, the copy is unchanged, apart from new files that its metadata does not
/// list.
pub async fn mirror_channel<T>(
    transport: T,
    client: &ChannelClient,
    dir: &Path,
) -> Result<(VerifiedChannel, MirrorStats), ChannelError>
where
    T: Transport + Clone + 'static,
{
    let recorder = RecordingTransport::new(transport);
    let channel = client.fetch_and_verify_metadata(recorder.clone()).await?;
    let storage_error =
        |path: &Path, error| ChannelError::local_storage("the mirror directory", path, &error);
    for part in ["metadata", "targets"] {
        let path = dir.join(part);
        fs::create_dir_all(&path).map_err(|error| storage_error(&path, error))?;
    }
    let mut stats = MirrorStats::default();
    for (name, file) in channel.target_files() {
        let path = dir.join("targets").join(file);
        if is_already_mirrored(&path, channel.target_file_size(&name)) {
            stats.already_present += 1;
        } else {
            match channel.save_target_file(&name, &path).await {
                Ok(()) => stats.downloaded += 1,
                // One lost file must not keep back a recall, or the signatures.
                Err(error) if error.is_not_found && is_release_content(&name) => {
                    stats.missing.push(name);
                }
                Err(error) => return Err(error),
            }
        }
    }
    let mut metadata = recorder.recorded_files();
    // The trusted root is not fetched, but nodes with an older one need it.
    let root = fs::read(client.trusted_root())
        .map_err(|error| storage_error(client.trusted_root(), error))?;
    if let Ok(Signed::<Root> { signed, .. }) = serde_json::from_slice(&root) {
        let path = metadata_path(signed.version.get(), "root");
        if !dir.join(&path).exists() {
            metadata.insert(path, root);
        }
    }
    let (last, first): (Vec<_>, Vec<_>) =
        metadata.into_iter().partition(|(path, _)| path == TIMESTAMP_PATH);
    for (path, text) in first.into_iter().chain(last) {
        let path: PathBuf = dir.join(path);
        state_file::replace_file_atomically(&path, &text, 0o644)
            .map_err(|error| storage_error(&path, error))?;
    }
    Ok((channel, stats))
}

/// Returns the oldest root in a publisher's directory, against which the whole channel can be verified.
#[must_use]
pub fn find_trusted_root(dir: &Path) -> Option<PathBuf> {
    let public = dir.join("public");
    let files = list_channel_files(&public).unwrap_or_default();
    let oldest = files.iter().filter_map(|file| metadata_number(file, "root")).min();
    let beside_keys = SigningKeyDirectory::new(dir).trusted_root_path();
    oldest
        .map(|number| public.join(metadata_path(number, "root")))
        .or(Some(beside_keys).filter(|file| file.exists()))
}

/// Notes that the current state of a publisher's directory is the published one.
pub fn record_as_published(dir: &Path) -> io::Result<()> {
    let timestamp = fs::read(dir.join("public").join(TIMESTAMP_PATH))?;
    state_file::replace_file_atomically(&dir.join(PUBLISHED_TIMESTAMP_FILE), &timestamp, 0o644)
}

/// Returns whether a publisher's directory was signed since it was last published or pulled, or has never
/// been either.
#[must_use]
pub fn has_unpublished_changes(dir: &Path) -> bool {
    let published = fs::read(dir.join(PUBLISHED_TIMESTAMP_FILE)).ok();
    published != fs::read(dir.join("public").join(TIMESTAMP_PATH)).ok()
}

/// Returns whether a target file is already mirrored. Comparing the size is enough, because the
/// name contains the digest and only complete files are renamed into place.
fn is_already_mirrored(path: &Path, size: Option<u64>) -> bool {
    fs::metadata(path).is_ok_and(|metadata| metadata.is_file() && Some(metadata.len()) == size)
}
