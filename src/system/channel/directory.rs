//! A TUF transport that reads a channel from a local directory, such as removable media or the
//! agent's download spool.

use std::{
    io,
    path::{Component, Path, PathBuf},
};

use futures_util::{TryStreamExt, stream};
use rustix::fs::{FileType, Mode, OFlags};
use tokio::io::AsyncReadExt;
use tough::{Transport, TransportError, TransportErrorKind, TransportStream, async_trait};
use url::Url;

use super::error::{ChannelErrorKind, TransportFetchError};

const READ_BUFFER_SIZE: usize = 64 * 1024;

/// Reads channel files from a directory. Opens only regular files, and never a path outside the
/// directory.
#[derive(Clone, Debug)]
pub struct DirectoryTransport(PathBuf);

impl DirectoryTransport {
    /// Creates a transport for `path`, the directory that contains `metadata` and `targets`.
    #[must_use]
    pub fn new(path: &Path) -> Self {
        Self(path.to_owned())
    }

    /// Opens a regular file below the directory, without following links.
    pub fn open_file(&self, relative: &str) -> io::Result<std::fs::File> {
        let path = Path::new(relative);
        if path.components().any(|part| !matches!(part, Component::Normal(_))) {
            return Err(io::Error::other("the path leads outside the channel directory"));
        }
        // Open one component at a time, because the directory's writer may have put a symlink
        // anywhere in the path.
        let dir_flags = OFlags::DIRECTORY | OFlags::RDONLY | OFlags::CLOEXEC;
        let mut dir = rustix::fs::open(&self.0, dir_flags, Mode::empty())?;
        let parts: Vec<_> = path.components().map(Component::as_os_str).collect();
        let Some((name, dir_names)) = parts.split_last() else {
            return Err(io::Error::from(io::ErrorKind::NotFound));
        };
        for part in dir_names {
            dir = rustix::fs::openat(&dir, *part, dir_flags | OFlags::NOFOLLOW, Mode::empty())?;
        }
        // `O_NONBLOCK` keeps the open from blocking on a FIFO.
        let file_flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NOFOLLOW | OFlags::NONBLOCK;
        let file = rustix::fs::openat(&dir, *name, file_flags, Mode::empty())?;
        if FileType::from_raw_mode(rustix::fs::fstat(&file)?.st_mode) != FileType::RegularFile {
            return Err(io::Error::other("not a regular file"));
        }
        Ok(file.into())
    }
}

#[async_trait]
impl Transport for DirectoryTransport {
    async fn fetch(&self, url: Url) -> Result<TransportStream, TransportError> {
        let failed = |url: &Url, error: io::Error| {
            let kind = match error.kind() {
                io::ErrorKind::NotFound => TransportErrorKind::FileNotFound,
                _ => TransportErrorKind::Other,
            };
            let mut cause =
                TransportFetchError::new(ChannelErrorKind::Unreachable, error.to_string());
            cause.is_not_found = kind == TransportErrorKind::FileNotFound;
            TransportError::new_with_cause(kind, url, cause)
        };
        let path = super::client::channel_path_from_url(&url);
        let file =
            path.and_then(|path| self.open_file(&path)).map_err(|error| failed(&url, error))?;
        let blocks = stream::try_unfold(tokio::fs::File::from_std(file), |mut file| async {
            let mut buffer = vec![0; READ_BUFFER_SIZE];
            let count = file.read(&mut buffer).await?;
            buffer.truncate(count);
            Ok((count > 0).then(|| (buffer.into(), file)))
        });
        Ok(Box::pin(blocks.map_err(move |error| failed(&url, error))))
    }
}
