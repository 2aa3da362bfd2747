//! The TUF client. It verifies a channel's root, timestamp, snapshot and targets metadata, and then
//! reads only files that the metadata lists.

use std::{
    fmt::Display,
    fs, io,
    path::{Path, PathBuf},
    pin::Pin,
    sync::{Arc, Mutex, PoisonError},
};

use futures_util::{Stream, StreamExt};
use lockkeeper_core::{digest::encode_hex, packages::plan::SystemImage};
use lockkeeper_host::state_file;
use lockkeeper_releases::{
    document::is_path_and_url_safe_name,
    index::ChunkIndex,
    listing::ChannelListing,
    release::{Release, ReleaseSystemSet},
    signatures::ChannelSignature,
    signed_index::{CarriedIndexes, SignedIndex},
};
use semver::Version;
use serde_json::Value;
use tokio::io::AsyncWriteExt;
use tough::{
    Bytes, ExpirationEnforcement, Limits, Repository, RepositoryLoader, TargetName, Transport,
    TransportError, TransportStream, async_trait,
    schema::{Root, Signed},
};
use url::Url;

use super::{
    error::{ChannelError, ChannelErrorKind},
    metadata,
    names::{
        PLACEHOLDER_BASE_URL, channel_listing_file_name, channel_of_listing_file,
        chunk_data_file_name, chunk_index_file_name, package_index_file_name, release_file_name,
        signed_index_file_name, target_path,
    },
    store::TufMetadataStore,
};

/// The maximum size of a channel document, even if a larger one is signed. A release with all of
/// Debian takes 15 MB.
const MAX_DOCUMENT_SIZE: u64 = 64 * 1024 * 1024;
/// The most that the signed indexes of one set may have. Debian's `main` has 9 MB, and Ubuntu's `universe` 15.
const MAX_SIGNED_INDEX_BYTES: usize = 192 * 1024 * 1024;
/// Size limits for TUF metadata. A targets file with ten thousand entries takes 3 MB.
const TUF_METADATA_SIZE_LIMITS: Limits = Limits {
    max_root_size: 512 * 1024,
    max_targets_size: 16 * 1024 * 1024,
    max_timestamp_size: 64 * 1024,
    max_snapshot_size: 512 * 1024,
    max_root_updates: 1024,
};

/// Returns the path of `url` below [`PLACEHOLDER_BASE_URL`]. Rejects special characters, which a
/// server could interpret differently.
pub fn channel_path_from_url(url: &Url) -> io::Result<String> {
    let path = url.as_str().strip_prefix(PLACEHOLDER_BASE_URL).unwrap_or_default();
    if path.split('/').all(is_path_and_url_safe_name) {
        Ok(path.to_owned())
    } else {
        Err(io::Error::other(format!("{path:?} is not a safe file name")))
    }
}

/// Verifies one channel against a trusted root and the metadata that was verified last.
#[derive(Debug)]
pub struct ChannelClient {
    trusted_root: PathBuf,
    store: TufMetadataStore,
    expiry: ExpirationEnforcement,
}

/// Notes the paths that `tough` requests, because its errors do not say which file was wrong.
#[derive(Clone, Debug)]
struct RequestLog {
    inner: Box<dyn Transport + Send + Sync>,
    paths: Arc<Mutex<Vec<String>>>,
}

#[async_trait]
impl Transport for RequestLog {
    async fn fetch(&self, url: Url) -> Result<TransportStream, TransportError> {
        self.paths
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .extend(channel_path_from_url(&url));
        self.inner.fetch(url).await
    }
}

/// A channel whose TUF metadata is verified. Its target files are verified when they are read.
#[derive(Debug)]
pub struct VerifiedChannel {
    repository: Repository,
    is_release_key_online: bool,
}

impl ChannelClient {
    /// Creates a channel client. `trusted_root` is the initial root metadata that the administrator
    /// installed. `store` is the directory for the last verified metadata; it must be persistent
    /// and used by this client only.
    #[must_use]
    pub fn new(trusted_root: &Path, store: &Path) -> Self {
        let (trusted_root, store) = (trusted_root.to_owned(), TufMetadataStore::new(store));
        Self { trusted_root, store, expiry: ExpirationEnforcement::Safe }
    }

    /// Accepts expired signatures. Only for a publisher, who is about to renew them.
    #[must_use]
    pub fn accepting_expired(self) -> Self {
        Self { expiry: ExpirationEnforcement::Unsafe, ..self }
    }

    #[must_use]
    pub fn trusted_root(&self) -> &Path {
        &self.trusted_root
    }

    /// Fetches and verifies the channel's TUF metadata, and stores it durably before returning. On
    /// an error, the stored metadata is unchanged.
    pub async fn fetch_and_verify_metadata<T>(
        &self,
        transport: T,
    ) -> Result<VerifiedChannel, ChannelError>
    where
        T: Transport + Send + Sync + 'static,
    {
        let root = self.newer_of_configured_and_stored_root()?;
        let work = self.store.create_working_copy()?;
        let base = |dir: &str| Url::parse(&format!("{PLACEHOLDER_BASE_URL}{dir}/"));
        let (Ok(metadata), Ok(targets)) = (base("metadata"), base("targets")) else {
            return Err(ChannelError::new(
                "the channel",
                ChannelErrorKind::UnsafeName,
                PLACEHOLDER_BASE_URL,
            ));
        };
        let paths = Arc::default();
        let loader = RepositoryLoader::new(&root, metadata, targets)
            .transport(RequestLog { inner: Box::new(transport), paths: Arc::clone(&paths) })
            .expiration_enforcement(self.expiry)
            .limits(TUF_METADATA_SIZE_LIMITS)
            .datastore(work);
        let result = loader.load().await;
        let repository = result.map_err(|error| {
            let paths = paths.lock().unwrap_or_else(PoisonError::into_inner);
            ChannelError::from_tuf_metadata(&paths, &error)
        })?;
        self.store.reject_conflicting_timestamp()?;
        self.store.commit_working_copy()?;
        // The installed root counts too, so that not even a stolen root key takes this back.
        let installed = fs::read(&self.trusted_root).unwrap_or_default();
        let installed = serde_json::from_slice::<Signed<Root>>(&installed);
        let is_online = |root: &Signed<Root>| metadata::has_online_release_key(&root.signed);
        let is_release_key_online =
            is_online(repository.root()) || installed.as_ref().is_ok_and(is_online);
        Ok(VerifiedChannel { repository, is_release_key_online })
    }

    /// Returns the newer of the configured TUF root and the stored one.
    fn newer_of_configured_and_stored_root(&self) -> Result<Vec<u8>, ChannelError> {
        let trusted = fs::read(&self.trusted_root).map_err(|error| {
            let detail = format!(
                "{}: {error}; copy the channel's metadata/1.root.json there",
                self.trusted_root.display()
            );
            ChannelError::new("the trusted root", ChannelErrorKind::LocalStorage, detail)
        })?;
        let stored = self.store.stored_tuf_root()?;
        Ok(match stored {
            Some(stored) if tuf_root_version(&stored) >= tuf_root_version(&trusted) => stored,
            _ => trusted,
        })
    }
}

/// Returns the version number in TUF root metadata, without verifying it.
fn tuf_root_version(root: &[u8]) -> Option<u64> {
    serde_json::from_slice::<Value>(root).ok()?.get("signed")?.get("version")?.as_u64()
}

fn invalid_document_error(subject: &str, detail: impl Display) -> ChannelError {
    ChannelError::new(subject, ChannelErrorKind::InvalidDocument, detail.to_string())
}

impl VerifiedChannel {
    /// Fetches, verifies and parses the listing of the channel `name`.
    pub async fn fetch_listing(&self, name: &str) -> Result<ChannelListing, ChannelError> {
        let subject = format!("channel {name}");
        if self.target_file_size(&channel_listing_file_name(name)).is_none() {
            let detail = format!("available channels: {}", self.channel_names().join(", "));
            return Err(ChannelError::new(&subject, ChannelErrorKind::Missing, detail));
        }
        let text = self.read_document(&subject, &channel_listing_file_name(name)).await?;
        ChannelListing::parse(&text, name).map_err(|error| invalid_document_error(&subject, error))
    }

    /// Fetches, verifies and parses the release with the given version.
    pub async fn fetch_release(&self, version: &Version) -> Result<Release, ChannelError> {
        let subject = format!("release {version}");
        let text = self.read_document(&subject, &release_file_name(version)).await?;
        Release::parse(&text, version).map_err(|error| invalid_document_error(&subject, error))
    }

    /// Fetches and verifies the apt index of a set, or returns `None` if the channel does not keep the
    /// set's packages.
    pub async fn fetch_package_index(
        &self,
        version: &Version,
        set: &ReleaseSystemSet,
    ) -> Result<Option<String>, ChannelError> {
        let name = package_index_file_name(version, set);
        if self.target_file_size(&name).is_none() {
            return Ok(None);
        }
        let text = self.read_document(&name, &name).await?;
        Ok(Some(String::from_utf8_lossy(&text).into_owned()))
    }

    /// Fetches the files of the archives' signed indexes. Their own signatures are left to apt.
    pub async fn fetch_signed_indexes(
        &self,
        indexes: &[SignedIndex],
    ) -> Result<CarriedIndexes, ChannelError> {
        let mut carried = CarriedIndexes { indexes: indexes.to_vec(), ..CarriedIndexes::default() };
        let mut bytes = 0;
        for (path, sha256) in indexes.iter().flat_map(SignedIndex::files) {
            if carried.files.contains_key(sha256) {
                continue;
            }
            let subject = format!("an archive's {path}");
            let file = self.read_document(&subject, &signed_index_file_name(sha256)).await?;
            bytes += file.len();
            if bytes > MAX_SIGNED_INDEX_BYTES {
                let detail = format!("the indexes have {bytes} bytes together");
                return Err(ChannelError::new(&subject, ChannelErrorKind::TooLarge, detail));
            }
            carried.files.insert(sha256.clone(), file);
        }
        Ok(carried)
    }

    /// Returns whether the root says that the release key is online, and so must not vouch for code.
    #[must_use]
    pub const fn is_release_key_online(&self) -> bool {
        self.is_release_key_online
    }

    /// Fetches and verifies the chunk index of a system image, and checks it against the sizes of
    /// the image and its data file.
    pub async fn fetch_chunk_index(&self, image: &SystemImage) -> Result<ChunkIndex, ChannelError> {
        let subject = format!("image {}", image.version);
        let invalid = |detail: String| invalid_document_error(&subject, detail);
        let text = self.read_document(&subject, &chunk_index_file_name(image)).await?;
        let index = ChunkIndex::parse(&text).map_err(|error| invalid(error.to_string()))?;
        if index.image_size() != image.size {
            return Err(invalid(format!(
                "the index describes an image of {} bytes",
                index.image_size()
            )));
        }
        match self.target_file_size(&chunk_data_file_name(image)) {
            Some(size) if size == index.data_file_size() => Ok(index),
            Some(size) => Err(invalid(format!(
                "the data file has {size} bytes, which does not match the index"
            ))),
            None => Err(ChannelError::new(
                &subject,
                ChannelErrorKind::Missing,
                chunk_data_file_name(image),
            )),
        }
    }

    /// Fetches and verifies a system image's chunk index, and saves it durably to `path`.
    pub async fn save_chunk_index(
        &self,
        image: &SystemImage,
        path: &Path,
    ) -> Result<(), ChannelError> {
        self.save_target_file(&chunk_index_file_name(image), path).await
    }

    /// Returns the path of a system image's data file, relative to the channel's base directory.
    pub fn chunk_data_path(&self, image: &SystemImage) -> Result<String, ChannelError> {
        let wanted = chunk_data_file_name(image);
        let found = self.target_files().into_iter().find(|(name, _)| *name == wanted);
        let found = found.map(|(_, file)| format!("targets/{file}"));
        found.ok_or_else(|| ChannelError::new(&wanted, ChannelErrorKind::Missing, &*wanted))
    }

    /// Returns the earliest expiry time of the channel's four TUF metadata files.
    #[must_use]
    pub fn earliest_metadata_expiry(&self) -> jiff::Timestamp {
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

    #[must_use]
    pub fn signatures(&self) -> [ChannelSignature; 3] {
        let repository = &self.repository;
        let (root, targets) = (&repository.root().signed, &repository.targets().signed);
        metadata::signatures(root, targets, &repository.timestamp().signed)
    }

    /// Returns all target files as pairs of target name and digest-prefixed file name.
    #[must_use]
    pub fn target_files(&self) -> Vec<(String, String)> {
        let targets = &self.repository.targets().signed.targets;
        let files = targets.iter().map(|(name, target)| {
            let digest = encode_hex(&target.hashes.sha256);
            (name.raw().to_owned(), format!("{digest}.{}", name.resolved()))
        });
        files.filter(|(_, file)| is_path_and_url_safe_name(file)).collect()
    }

    /// Returns the size of a target file in bytes, or `None` if the channel does not list it.
    #[must_use]
    pub fn target_file_size(&self, name: &str) -> Option<u64> {
        let name = TargetName::new(name).ok()?;
        self.repository.targets().signed.targets.get(&name).map(|target| target.length)
    }

    /// Returns the sorted names of all channels in the repository.
    #[must_use]
    pub fn channel_names(&self) -> Vec<String> {
        let mut names: Vec<String> = self
            .target_files()
            .iter()
            .filter_map(|(name, _)| Some(channel_of_listing_file(name)?.to_owned()))
            .collect();
        names.sort();
        names
    }

    async fn read_document(&self, subject: &str, name: &str) -> Result<Vec<u8>, ChannelError> {
        let mut target = self.open_target_file(subject, name).await?;
        if target.size > MAX_DOCUMENT_SIZE {
            let detail = format!("{} bytes", target.size);
            return Err(ChannelError::new(subject, ChannelErrorKind::TooLarge, detail));
        }
        let mut text = Vec::new();
        while let Some(bytes) = target.next_bytes().await? {
            text.extend(bytes);
        }
        Ok(text)
    }

    /// Fetches the target file `name` and saves it durably to `path`. The file appears at `path`
    /// only after it is verified.
    pub async fn save_target_file(&self, name: &str, path: &Path) -> Result<(), ChannelError> {
        let part = path.with_extension("part");
        let storage_error = |error| ChannelError::local_storage(name, &part, &error);
        let mut target = self.open_target_file(name, name).await?;
        let mut file = tokio::fs::File::create(&part).await.map_err(storage_error)?;
        while let Some(bytes) = target.next_bytes().await? {
            file.write_all(&bytes).await.map_err(storage_error)?;
        }
        file.sync_all().await.map_err(storage_error)?;
        drop(file);
        fs::rename(&part, path).map_err(storage_error)?;
        state_file::fsync_parent_dir(path).map_err(storage_error)
    }

    async fn open_target_file(
        &self,
        subject: &str,
        name: &str,
    ) -> Result<TufTargetReader<'_>, ChannelError> {
        let missing = || ChannelError::new(subject, ChannelErrorKind::Missing, name);
        let target_name =
            TargetName::new(name).map_err(|error| ChannelError::from_tuf(subject, &error))?;
        let listed =
            self.repository.targets().signed.targets.get(&target_name).ok_or_else(missing)?;
        let subject = target_path(&encode_hex(&listed.hashes.sha256), name);
        let stream = self.repository.read_target(&target_name).await;
        let stream = stream.map_err(|error| ChannelError::from_tuf(&subject, &error))?;
        let stream = Box::pin(stream.ok_or_else(missing)?);
        Ok(TufTargetReader { subject, size: listed.length, bytes_read: 0, stream })
    }
}

/// Streams a target file of the channel. The end of the stream is reported only if the whole file
/// matches the signed metadata.
struct TufTargetReader<'a> {
    subject: String,
    size: u64,
    bytes_read: u64,
    stream: Pin<Box<dyn Stream<Item = tough::error::Result<Bytes>> + Send + 'a>>,
}

impl TufTargetReader<'_> {
    async fn next_bytes(&mut self) -> Result<Option<Bytes>, ChannelError> {
        let bytes = match self.stream.next().await {
            Some(Ok(bytes)) => Some(bytes),
            None if self.bytes_read == self.size => None,
            None => return Err(self.truncated_error()),
            Some(Err(error)) => {
                let error = ChannelError::from_tuf(&self.subject, &error);
                let is_truncated =
                    error.kind == ChannelErrorKind::DigestMismatch && self.bytes_read < self.size;
                return Err(if is_truncated { self.truncated_error() } else { error });
            }
        };
        self.bytes_read += bytes.as_ref().map_or(0, |piece| piece.len() as u64);
        Ok(bytes)
    }

    fn truncated_error(&self) -> ChannelError {
        let detail = format!("{} bytes of {}", self.bytes_read, self.size);
        ChannelError::new(&self.subject, ChannelErrorKind::TooShort, detail)
    }
}
