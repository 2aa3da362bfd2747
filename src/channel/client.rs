//! The TUF client. It verifies a channel's root, timestamp, snapshot and targets metadata, and then
//! reads only files that the metadata lists.

use std::{
    fs, io,
    path::{Path, PathBuf},
    pin::Pin,
};

use futures_util::{Stream, StreamExt};
use lockkeeper_core::{
    channel::{
        index::Index,
        listing::Listing,
        release::{Release, plain},
    },
    digest::hex,
    packages::plan::SystemImage,
};
use lockkeeper_host::state_file;
use semver::Version;
use serde_json::Value;
use tokio::io::AsyncWriteExt;
use tough::{Bytes, Limits, Repository, RepositoryLoader, TargetName, Transport};
use url::Url;

use super::{
    error::{ChannelError, Reason},
    store::Store,
};

/// The maximum size of a channel document, even if a larger one is signed. A release with all of
/// Debian takes 15 MB.
const LARGEST_DOCUMENT: u64 = 64 * 1024 * 1024;
/// Size limits for TUF metadata. A targets file with ten thousand entries takes 3 MB.
const LIMITS: Limits = Limits {
    max_root_size: 512 * 1024,
    max_targets_size: 16 * 1024 * 1024,
    max_timestamp_size: 64 * 1024,
    max_snapshot_size: 512 * 1024,
    max_root_updates: 1024,
};
/// The placeholder base URL that `tough` sees. The transport maps it to the channel's real
/// location.
const BASE: &str = "https://channel.invalid/";

/// Returns the file name of a channel's listing.
#[must_use]
pub fn listing_name(channel: &str) -> String {
    format!("channel-{channel}.json")
}

/// Returns the channel's name if `file` is the file name of a listing.
#[must_use]
pub fn channel_of(file: &str) -> Option<&str> {
    file.strip_prefix("channel-")?.strip_suffix(".json")
}

/// Returns the file name of a release. Target files have no subdirectories, because TUF clients
/// disagree on where the digest prefix goes in a path with directories.
#[must_use]
pub fn release_name(version: &Version) -> String {
    format!("release-{version}.json")
}

/// Returns the file name of a system image's chunk index.
#[must_use]
pub fn index_name(image: &SystemImage) -> String {
    format!("image-{}.index", image.sha256)
}

/// Returns the name of the data file that holds a system image's chunks.
#[must_use]
pub fn data_name(image: &SystemImage) -> String {
    format!("image-{}.data", image.sha256)
}

/// Returns the path of `url` below [`PLACEHOLDER_BASE_URL`]. Rejects special characters, which a
/// server could interpret differently.
pub fn relative(url: &Url) -> io::Result<String> {
    let path = url.as_str().strip_prefix(BASE).unwrap_or_default();
    if path.split('/').all(plain) {
        Ok(path.to_owned())
    } else {
        Err(io::Error::other(format!("{path:?} is not a safe file name")))
    }
}

/// Verifies one channel against a trusted root and the metadata that was verified last.
#[derive(Debug)]
pub struct Client {
    trust: PathBuf,
    store: Store,
}

/// A channel whose TUF metadata is verified. Its target files are verified when they are read.
#[derive(Debug)]
pub struct Channel {
    repository: Repository,
}

impl Client {
    /// Creates a channel client. `trusted_root` is the initial root metadata that the administrator
    /// installed. `store` is the directory for the last verified metadata; it must be persistent
    /// and used by this client only.
    #[must_use]
    pub fn new(trust: &Path, store: &Path) -> Self {
        Self { trust: trust.to_owned(), store: Store::at(store) }
    }

    /// Fetches and verifies the channel's TUF metadata, and stores it durably before returning. On
    /// an error, the stored metadata is unchanged.
    pub async fn open<T>(&self, transport: T) -> Result<Channel, ChannelError>
    where
        T: Transport + Send + Sync + 'static,
    {
        let root = self.root()?;
        let work = self.store.begin()?;
        let base = |folder: &str| Url::parse(&format!("{BASE}{folder}/"));
        let (Ok(metadata), Ok(targets)) = (base("metadata"), base("targets")) else {
            return Err(ChannelError::new("the channel", Reason::Name, BASE));
        };
        let loader = RepositoryLoader::new(&root, metadata, targets)
            .transport(transport)
            .limits(LIMITS)
            .datastore(work);
        let read = loader.load().await;
        let repository = read.map_err(|error| ChannelError::of("metadata", &error))?;
        self.store.same_number_same_document()?;
        self.store.commit()?;
        Ok(Channel { repository })
    }

    /// Returns the newer of the configured TUF root and the stored one.
    fn root(&self) -> Result<Vec<u8>, ChannelError> {
        let trusted = fs::read(&self.trust).map_err(|error| {
            let said = format!(
                "{}: {error}; copy the channel's metadata/1.root.json there",
                self.trust.display()
            );
            ChannelError::new("the trusted root", Reason::Store, said)
        })?;
        let seen = self.store.root()?;
        Ok(match seen {
            Some(seen) if version(&seen) >= version(&trusted) => seen,
            _ => trusted,
        })
    }
}

/// Returns the version number in TUF root metadata, without verifying it.
fn version(root: &[u8]) -> Option<u64> {
    serde_json::from_slice::<Value>(root).ok()?.get("signed")?.get("version")?.as_u64()
}

impl Channel {
    /// Fetches, verifies and parses the listing of the channel `name`.
    pub async fn listing(&self, name: &str) -> Result<Listing, ChannelError> {
        let what = format!("channel {name}");
        if self.size(&listing_name(name)).is_none() {
            let said = format!("available channels: {}", self.names().join(", "));
            return Err(ChannelError::new(&what, Reason::Missing, said));
        }
        let text = self.document(&what, &listing_name(name)).await?;
        let obeyed = Listing::parse(&text, name);
        obeyed.map_err(|error| ChannelError::new(&what, Reason::Document, error.to_string()))
    }

    /// Fetches, verifies and parses the release with the given version.
    pub async fn release(&self, version: &Version) -> Result<Release, ChannelError> {
        let what = format!("release {version}");
        let text = self.document(&what, &release_name(version)).await?;
        let obeyed = Release::parse(&text, version);
        obeyed.map_err(|error| ChannelError::new(&what, Reason::Document, error.to_string()))
    }

    /// Fetches and verifies the chunk index of a system image, and checks it against the sizes of
    /// the image and its data file.
    pub async fn index(&self, image: &SystemImage) -> Result<Index, ChannelError> {
        let what = format!("image {}", image.version);
        let wrong = |said: String| ChannelError::new(&what, Reason::Document, said);
        let text = self.document(&what, &index_name(image)).await?;
        let index = Index::parse(&text).map_err(|error| wrong(error.to_string()))?;
        if index.size() != image.size {
            return Err(wrong(format!("the index describes an image of {} bytes", index.size())));
        }
        match self.size(&data_name(image)) {
            Some(size) if size == index.packed_size() => Ok(index),
            Some(size) => Err(wrong(format!("the data file has {size} bytes, which does not match the index"))),
            None => Err(ChannelError::new(&what, Reason::Missing, data_name(image))),
        }
    }

    /// Fetches and verifies a system image's chunk index, and saves it durably to `path`.
    pub async fn save_index(&self, image: &SystemImage, path: &Path) -> Result<(), ChannelError> {
        self.save(&index_name(image), path).await
    }

    /// Returns the path of a system image's data file, relative to the channel's base directory.
    pub fn data_path(&self, image: &SystemImage) -> Result<String, ChannelError> {
        let wanted = data_name(image);
        let found = self.files().into_iter().find(|(name, _)| *name == wanted);
        let found = found.map(|(_, file)| format!("targets/{file}"));
        found.ok_or_else(|| ChannelError::new(&wanted, Reason::Missing, &*wanted))
    }

    /// Returns the earliest expiry time of the channel's four TUF metadata files.
    #[must_use]
    pub fn expires(&self) -> jiff::Timestamp {
        let repository = &self.repository;
        let all = [
            repository.root().signed.expires,
            repository.timestamp().signed.expires,
            repository.snapshot().signed.expires,
            repository.targets().signed.expires,
        ];
        let first = all.iter().map(|at| at.as_second()).min().unwrap_or_default();
        jiff::Timestamp::from_second(first).unwrap_or(jiff::Timestamp::UNIX_EPOCH)
    }

    /// Returns all target files as pairs of target name and digest-prefixed file name.
    #[must_use]
    pub fn files(&self) -> Vec<(String, String)> {
        let targets = &self.repository.targets().signed.targets;
        let called = targets.iter().map(|(name, target)| {
            let digest = hex(&target.hashes.sha256);
            (name.raw().to_owned(), format!("{digest}.{}", name.resolved()))
        });
        called.filter(|(_, file)| plain(file)).collect()
    }

    /// Returns the size of a target file in bytes, or `None` if the channel does not list it.
    #[must_use]
    pub fn size(&self, name: &str) -> Option<u64> {
        let name = TargetName::new(name).ok()?;
        self.repository.targets().signed.targets.get(&name).map(|target| target.length)
    }

    /// Returns the sorted names of all channels in the repository.
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        let mut names: Vec<String> = self
            .files()
            .iter()
            .filter_map(|(name, _)| Some(channel_of(name)?.to_owned()))
            .collect();
        names.sort();
        names
    }

    async fn document(&self, what: &str, name: &str) -> Result<Vec<u8>, ChannelError> {
        let mut target = self.target(what, name).await?;
        if target.size > LARGEST_DOCUMENT {
            let said = format!("{} bytes", target.size);
            return Err(ChannelError::new(what, Reason::TooLarge, said));
        }
        let mut text = Vec::new();
        while let Some(piece) = target.next().await? {
            text.extend(piece);
        }
        Ok(text)
    }

    /// Fetches the target file `name` and saves it durably to `path`. The file appears at `path`
    /// only after it is verified.
    pub async fn save(&self, name: &str, path: &Path) -> Result<(), ChannelError> {
        let part = path.with_extension("part");
        let stored = |error: io::Error| {
            ChannelError::new(name, Reason::Store, format!("{}: {error}", part.display()))
        };
        let mut target = self.target(name, name).await?;
        let mut file = tokio::fs::File::create(&part).await.map_err(stored)?;
        while let Some(piece) = target.next().await? {
            file.write_all(&piece).await.map_err(stored)?;
        }
        file.sync_all().await.map_err(stored)?;
        drop(file);
        fs::rename(&part, path).map_err(stored)?;
        state_file::sync_dir(path).map_err(stored)
    }

    async fn target(&self, what: &str, name: &str) -> Result<Target<'_>, ChannelError> {
        let wrong = |error: tough::error::Error| ChannelError::of(what, &error);
        let missing = || ChannelError::new(what, Reason::Missing, name);
        let known = TargetName::new(name).map_err(wrong)?;
        let listed = self.repository.targets().signed.targets.get(&known).ok_or_else(missing)?;
        let stream = self.repository.read_target(&known).await.map_err(wrong)?;
        let stream = Box::pin(stream.ok_or_else(missing)?);
        Ok(Target { what: what.to_owned(), size: listed.length, had: 0, stream })
    }
}

/// Streams a target file of the channel. The end of the stream is reported only if the whole file
/// matches the signed metadata.
struct Target<'a> {
    what: String,
    size: u64,
    had: u64,
    stream: Pin<Box<dyn Stream<Item = tough::error::Result<Bytes>> + Send + 'a>>,
}

impl Target<'_> {
    async fn next(&mut self) -> Result<Option<Bytes>, ChannelError> {
        let piece = match self.stream.next().await {
            Some(Ok(piece)) => Some(piece),
            None if self.had == self.size => None,
            None => return Err(self.short()),
            Some(Err(error)) => {
                let error = ChannelError::of(&self.what, &error);
                let ended = error.reason == Reason::Digest && self.had < self.size;
                return Err(if ended { self.short() } else { error });
            }
        };
        self.had += piece.as_ref().map_or(0, |piece| piece.len() as u64);
        Ok(piece)
    }

    fn short(&self) -> ChannelError {
        let said = format!("{} bytes of {}", self.had, self.size);
        ChannelError::new(&self.what, Reason::TooShort, said)
    }
}
