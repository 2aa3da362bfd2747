//! Makes a complete, verified copy of a channel that nodes can use as a mirror.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use lockkeeper_channel::{
    ChannelError, ChannelErrorKind,
    client::{ChannelClient, VerifiedChannel},
    recorder::RecordingTransport,
};
use lockkeeper_host::state_file;
use tough::Transport;

/// How many target files a mirror run downloaded, and how many it already had.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MirrorStats {
    pub downloaded: usize,
    pub already_present: usize,
}

/// Copies and verifies a channel into `metadata` and `targets` below `dir`. Files that the channel
/// no longer lists are kept. The timestamp is replaced last, so readers see either the old channel
/// or the new one.
///
/// # Errors
/// If verification fails, the copy is unchanged, apart from new files that its metadata does not
/// list.
pub async fn mirror_channel<T>(
    transport: T,
    trusted_root: &Path,
    dir: &Path,
) -> Result<(VerifiedChannel, MirrorStats), ChannelError>
where
    T: Transport + Clone + 'static,
{
    let recorder = RecordingTransport::new(transport);
    let client = ChannelClient::new(trusted_root, &dir.join(".seen"));
    let channel = client.fetch_and_verify_metadata(recorder.clone()).await?;
    let storage_error = |path: &Path, error: io::Error| {
        ChannelError::new(
            "the mirror directory",
            ChannelErrorKind::LocalStorage,
            format!("{}: {error}", path.display()),
        )
    };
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
            channel.save_target_file(&name, &path).await?;
            stats.downloaded += 1;
        }
    }
    let (last, first): (Vec<_>, Vec<_>) = recorder
        .recorded_files()
        .into_iter()
        .partition(|(path, _)| path.ends_with("/timestamp.json"));
    for (path, text) in first.into_iter().chain(last) {
        let path: PathBuf = dir.join(path);
        state_file::replace_file_atomically(&path, &text, 0o644)
            .map_err(|error| storage_error(&path, error))?;
    }
    Ok((channel, stats))
}

/// Returns whether a target file is already mirrored. Comparing the size is enough, because the
/// name contains the digest and only complete files are renamed into place.
fn is_already_mirrored(path: &Path, size: Option<u64>) -> bool {
    fs::metadata(path).is_ok_and(|metadata| metadata.is_file() && Some(metadata.len()) == size)
}
