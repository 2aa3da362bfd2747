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
use lockkeeper_channel::{client, folder::Folder, recorder::collect};
use lockkeeper_host::state_file;
use tough::{Transport, TransportError, TransportStream, async_trait};
use url::Url;

/// The maximum size of a spooled file. The channel client rejects larger documents anyway.
const MOST: usize = 65 * 1024 * 1024;
/// The only channel file whose contents change under the same name.
const TIMESTAMP: &str = "metadata/timestamp.json";

/// A caching transport that fetches from `inner` only the files missing from the spool directory.
/// Files with a version number or digest in their name never change. Clones share the record of
/// fetched files.
#[derive(Clone, Debug)]
pub struct Spool<T> {
    path: PathBuf,
    folder: Folder,
    inner: T,
    /// Whether to ignore the spool directory and fetch every file again.
    anew: bool,
    /// The requested files by path, with their contents if downloaded, or `None` if read from the
    /// spool.
    seen: Arc<Mutex<BTreeMap<String, Option<Vec<u8>>>>>,
}

impl<T> Spool<T> {
    /// Creates a spool in the directory `path`, which is created on the first save.
    #[must_use]
    pub fn new(path: &Path, inner: T) -> Self {
        Self {
            path: path.to_owned(),
            folder: Folder::new(path),
            inner,
            anew: false,
            seen: Arc::default(),
        }
    }

    /// Writes the downloaded files to the spool directory and keeps the existing ones. The
    /// timestamp is replaced last, so a reader sees either the old channel or the complete new one.
    pub fn add(&self) -> io::Result<()> {
        let seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        for part in ["metadata", "targets"] {
            fs::create_dir_all(self.path.join(part))?;
        }
        let (last, first): (Vec<_>, Vec<_>) = seen.iter().partition(|(path, _)| *path == TIMESTAMP);
        for (path, text) in first.into_iter().chain(last) {
            if let Some(text) = text {
                state_file::replace(&self.path.join(path), text, 0o644)?;
            }
        }
        Ok(())
    }

    /// Saves the downloaded files like [`Self::save`], then deletes all files that were not
    /// requested, except root metadata.
    pub fn keep(&self) -> io::Result<()> {
        self.add()?;
        let seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        for part in ["metadata", "targets"] {
            for entry in fs::read_dir(self.path.join(part))? {
                let entry = entry?;
                let name = entry.file_name();
                let is_kept = |name: &str| {
                    // Keep all TUF roots, because a client may need to follow the chain from an old
                    // root.
                    name.ends_with(".root.json") || seen.contains_key(&format!("{part}/{name}"))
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
    pub(crate) fn has_served(&self) -> bool {
        let seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        seen.values().any(Option::is_none)
    }

    /// Returns a spool that downloads every file again, for use when a cached file may be corrupt.
    #[must_use]
    pub(crate) fn anew(self) -> Self {
        Self { anew: true, seen: Arc::default(), ..self }
    }

    fn note(&self, path: String, text: Option<Vec<u8>>) {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner).insert(path, text);
    }
}

#[async_trait]
impl<T: Transport + Clone + 'static> Transport for Spool<T> {
    async fn fetch(&self, url: Url) -> Result<TransportStream, TransportError> {
        let path = client::relative(&url).unwrap_or_default();
        if path != TIMESTAMP
            && !self.anew
            && let Ok(stream) = self.folder.fetch(url.clone()).await
        {
            self.note(path, None);
            return Ok(stream);
        }
        let text = collect(self.inner.fetch(url).await?, MOST).await?;
        self.note(path, Some(text.clone()));
        Ok(Box::pin(stream::iter([Ok(text.into())])))
    }
}
