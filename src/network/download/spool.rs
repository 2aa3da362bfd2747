//! The spool: a directory with the most recently fetched channel files. It avoids repeated
//! downloads, and the executor reads and verifies the channel from it through
//! [`DirectoryTransport`].

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
};

use futures_util::stream;
use lockkeeper_channel::{
    client, directory::DirectoryTransport, names::TIMESTAMP_PATH, recorder::read_stream_up_to_limit,
};
use lockkeeper_host::state_file;
use tough::{Transport, TransportError, TransportStream, async_trait};
use url::Url;

/// The maximum size of a spooled file. The channel client rejects larger documents anyway.
const MAX_SPOOLED_FILE_BYTES: usize = 65 * 1024 * 1024;

/// A caching transport that fetches from `inner` only the files missing from the spool directory.
/// Files with a version number or digest in their name never change. Clones share the record of
/// fetched files.
#[derive(Clone, Debug)]
pub struct SpoolingTransport<T> {
    path: PathBuf,
    cache: DirectoryTransport,
    inner: T,
    /// Whether to ignore the spool directory and fetch every file again.
    bypass_cache: bool,
    /// The requested files by path, with their contents if downloaded, or `None` if read from the
    /// spool.
    requested: Arc<Mutex<BTreeMap<String, Option<Vec<u8>>>>>,
}

impl<T> SpoolingTransport<T> {
    /// Creates a spool in the directory `path`, which is created on the first save.
    #[must_use]
    pub fn new(path: &Path, inner: T) -> Self {
        Self {
            path: path.to_owned(),
            cache: DirectoryTransport::new(path),
            inner,
            bypass_cache: false,
            requested: Arc::default(),
        }
    }

    /// Writes the downloaded files to the spool directory and keeps the existing ones. The
    /// timestamp is replaced last, so a reader sees either the old channel or the complete new one.
    pub fn save_downloaded_files(&self) -> io::Result<()> {
        let requested = self.requested.lock().unwrap_or_else(PoisonError::into_inner);
        for part in ["metadata", "targets"] {
            fs::create_dir_all(self.path.join(part))?;
        }
        let (last, first): (Vec<_>, Vec<_>) =
            requested.iter().partition(|(path, _)| *path == TIMESTAMP_PATH);
        for (path, text) in first.into_iter().chain(last) {
            if let Some(text) = text {
                state_file::replace_file_atomically(&self.path.join(path), text, 0o644)?;
            }
        }
        Ok(())
    }

    /// Saves the downloaded files like [`Self::save_downloaded_files`], then deletes all files that were not
    /// requested, except root metadata.
    pub fn save_and_prune(&self) -> io::Result<()> {
        self.save_downloaded_files()?;
        let requested = self.requested.lock().unwrap_or_else(PoisonError::into_inner);
        for part in ["metadata", "targets"] {
            for entry in fs::read_dir(self.path.join(part))? {
                let entry = entry?;
                let name = entry.file_name();
                let is_kept = |name: &str| {
                    // Keep all TUF roots, because a client may need to follow the chain from an old
                    // root.
                    name.ends_with(".root.json")
                        || requested.contains_key(&format!("{part}/{name}"))
                };
                if !name.to_str().is_some_and(is_kept) {
                    fs::remove_file(entry.path())?;
                }
            }
        }
        Ok(())
    }

    /// Returns whether any file was read from the spool directory instead of being downloaded.
    #[must_use]
    pub(crate) fn has_cache_hits(&self) -> bool {
        let requested = self.requested.lock().unwrap_or_else(PoisonError::into_inner);
        requested.values().any(Option::is_none)
    }

    /// Returns a spool that downloads every file again, for use when a cached file may be corrupt.
    #[must_use]
    pub(crate) fn without_cache(self) -> Self {
        Self { bypass_cache: true, requested: Arc::default(), ..self }
    }

    fn record_request(&self, path: String, text: Option<Vec<u8>>) {
        self.requested.lock().unwrap_or_else(PoisonError::into_inner).insert(path, text);
    }
}

#[async_trait]
impl<T: Transport + Clone + 'static> Transport for SpoolingTransport<T> {
    async fn fetch(&self, url: Url) -> Result<TransportStream, TransportError> {
        let path = client::channel_path_from_url(&url).unwrap_or_default();
        if path != TIMESTAMP_PATH
            && !self.bypass_cache
            && let Ok(stream) = self.cache.fetch(url.clone()).await
        {
            self.record_request(path, None);
            return Ok(stream);
        }
        let text =
            read_stream_up_to_limit(self.inner.fetch(url).await?, MAX_SPOOLED_FILE_BYTES).await?;
        self.record_request(path, Some(text.clone()));
        Ok(Box::pin(stream::iter([Ok(text.into())])))
    }
}
