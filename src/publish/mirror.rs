//! Makes a complete, verified copy of a channel that nodes can use as a mirror.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use lockkeeper_channel::{
    ChannelError, Reason,
    client::{Channel, Client},
    recorder::Recorder,
};
use lockkeeper_host::state_file;
use tough::Transport;

/// How many target files a mirror run downloaded, and how many it already had.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Copied {
    pub new: usize,
    pub known: usize,
}

/// Copies and verifies a channel into `metadata` and `targets` below `dir`. Files that the channel
/// no longer lists are kept. The timestamp is replaced last, so readers see either the old channel
/// or the new one.
///
/// # Errors
/// If verification fails, the copy is unchanged, apart from new files that its metadata does not
/// list.
pub async fn mirror<T>(
    transport: T,
    trust: &Path,
    folder: &Path,
) -> Result<(Channel, Copied), ChannelError>
where
    T: Transport + Clone + 'static,
{
    let recorder = Recorder::of(transport);
    let client = Client::new(trust, &folder.join(".seen"));
    let channel = client.open(recorder.clone()).await?;
    let stored = |path: &Path, error: io::Error| {
        ChannelError::new("the mirror directory", Reason::Store, format!("{}: {error}", path.display()))
    };
    for part in ["metadata", "targets"] {
        let path = folder.join(part);
        fs::create_dir_all(&path).map_err(|error| stored(&path, error))?;
    }
    let mut copied = Copied::default();
    for (name, file) in channel.files() {
        let path = folder.join("targets").join(file);
        if is_there(&path, channel.size(&name)) {
            copied.known += 1;
        } else {
            channel.save(&name, &path).await?;
            copied.new += 1;
        }
    }
    let (last, first): (Vec<_>, Vec<_>) =
        recorder.seen().into_iter().partition(|(path, _)| path.ends_with("/timestamp.json"));
    for (path, text) in first.into_iter().chain(last) {
        let path: PathBuf = folder.join(path);
        state_file::replace(&path, &text, 0o644).map_err(|error| stored(&path, error))?;
    }
    Ok((channel, copied))
}

/// Returns whether a target file is already mirrored. Comparing the size is enough, because the
/// name contains the digest and only complete files are renamed into place.
fn is_there(path: &Path, size: Option<u64>) -> bool {
    fs::metadata(path).is_ok_and(|about| about.is_file() && Some(about.len()) == size)
}
