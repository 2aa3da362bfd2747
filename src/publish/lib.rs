//! Creates, signs and publishes release channels for `rebootctl channel`. A channel directory has
//! this layout:
//!
//! ```text
//! DIR/keys/root-1.pem …    the root keys; best kept offline
//! DIR/keys/release.pem     signs releases and listings
//! DIR/keys/online.pem      signs that the published files are current; may be kept on a server
//! DIR/public/metadata      the published TUF metadata
//! DIR/public/targets       the published listings, releases and images
//! ```
//!
//! New files are added first and the timestamp is replaced last, so a concurrent reader sees either
//! the old channel or the new one.

pub mod bucket;
mod dir_lock;
mod error;
mod keys;
pub mod mirror;
mod root;
mod signers;
mod signing;

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use jiff::Timestamp;
use semver::Version;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Map, Value, json};
use sha2::{Digest, Sha256};
use tough::schema::{KeyHolder, Root, Signed, Snapshot, Targets, Timestamp as Freshness};

pub use self::{dir_lock::ChannelDirLock, error::PublishError, signers::SigningKeyRole};
use lockkeeper_channel::client::{
    channel_listing_file_name, channel_of_listing_file, chunk_data_file_name,
    chunk_index_file_name, release_file_name,
};
use lockkeeper_chunks as pieces;
use lockkeeper_core::{
    channel::{
        ChannelDocumentError,
        listing::ChannelListing,
        release::{Release, validate_image_version_and_size},
    },
    digest::encode_hex,
    packages::plan::SystemImage,
};
use lockkeeper_host::{digest, state_file};

use self::{
    error::PublishResult,
    signers::SigningKeyDirectory,
    signing::{
        TUF_SPEC_VERSION, format_tuf_time, sign_metadata, tuf_metadata_path, tuf_role_from_json,
        write_published_file,
    },
};
use crate::keys::SigningKeyFile;

/// How long the signatures of each kind of key stay valid.
#[derive(Clone, Copy, Debug)]
pub struct SignatureLifetimes {
    /// The lifetime of the root metadata. It is long, because the root keys are kept offline.
    pub root: Duration,
    /// The lifetime of the signature on releases and listings.
    pub release: Duration,
    /// The lifetime of the timestamp and snapshot metadata. Nodes stop trusting a channel that is
    /// not refreshed within this time.
    pub online: Duration,
}

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

impl Default for SignatureLifetimes {
    fn default() -> Self {
        Self { root: DAY * 730, release: DAY * 180, online: DAY * 14 }
    }
}

/// Edits and signs the channels in one directory. Changes are pending until they are committed.
#[derive(Debug)]
pub struct ChannelPublisher {
    dir: PathBuf,
    lifetimes: SignatureLifetimes,
    root: Signed<Root>,
    /// The current metadata version of each TUF role. The next write increments it.
    versions: BTreeMap<&'static str, u64>,
    /// The length and digest of each target file, by name.
    targets: Map<String, Value>,
    /// The contents of target files that are not committed yet, by name.
    pending_files: BTreeMap<String, Vec<u8>>,
}

impl ChannelPublisher {
    /// Initializes a channel directory with new keys and the empty channels `names`. `roots` is the
    /// number of root keys, and `threshold` is how many of them must sign a new root. Fails if the
    /// directory already has a channel.
    pub async fn create(
        dir: &Path,
        names: &[String],
        (roots, threshold): (usize, u64),
        lifetimes: SignatureLifetimes,
        now: Timestamp,
    ) -> PublishResult<Self> {
        if dir.join("public").exists() {
            return Err(PublishError::AlreadyInitialized(dir.to_owned()));
        }
        if threshold == 0 || threshold > roots as u64 {
            return Err(PublishError::InvalidThreshold { threshold, roots });
        }
        for subdir in ["keys", "public/metadata", "public/targets"] {
            let path = dir.join(subdir);
            fs::create_dir_all(&path).map_err(|source| PublishError::File { path, source })?;
        }
        let keys = SigningKeyDirectory::new(dir);
        let root_keys = (1..=roots)
            .map(|number| SigningKeyFile::generate(&keys.root_key_path(number)))
            .collect::<std::result::Result<Vec<_>, _>>()?;
        SigningKeyFile::generate(&keys.release_key_path())?;
        SigningKeyFile::generate(&keys.online_key_path())?;
        let root = signers::build_initial_root_metadata(
            &root_keys,
            threshold,
            &keys,
            now + lifetimes.root,
        )?;
        let holder = KeyHolder::Root(root.clone());
        let signed = sign_metadata("root", root, &holder, &root_keys).await?;
        write_published_file(&tuf_metadata_path(dir, "1.root.json"), signed.buffer())?;
        let mut publisher = Self {
            dir: dir.to_owned(),
            lifetimes,
            root: signed.signed().clone(),
            versions: BTreeMap::new(),
            targets: Map::new(),
            pending_files: BTreeMap::new(),
        };
        for name in names {
            publisher.put_listing(&ChannelListing::new(name))?;
        }
        publisher.commit(now).await?;
        Ok(publisher)
    }

    /// Opens an existing channel directory in its last committed state.
    pub fn open(dir: &Path, lifetimes: SignatureLifetimes) -> PublishResult<Self> {
        let number = newest_tuf_root_version(dir)?;
        let root: Signed<Root> =
            read_json_file(&tuf_metadata_path(dir, &format!("{number}.root.json")))?;
        SigningKeyDirectory::new(dir).activate_pending_keys(&root.signed)?;
        let freshness: Signed<Freshness> =
            read_json_file(&tuf_metadata_path(dir, "timestamp.json"))?;
        let snapshot = referenced_metadata_version(&freshness, "snapshot.json")?;
        let snapshots: Signed<Snapshot> =
            read_json_file(&tuf_metadata_path(dir, &format!("{snapshot}.snapshot.json")))?;
        let release = referenced_metadata_version(&snapshots, "targets.json")?;
        let path = tuf_metadata_path(dir, &format!("{release}.targets.json"));
        let targets: Value = read_json_file(&path)?;
        let targets = targets["signed"]["targets"].as_object().cloned();
        let damaged =
            || PublishError::Damaged { path, detail: "the metadata has no targets".to_owned() };
        let versions = BTreeMap::from([
            ("timestamp", freshness.signed.version.get()),
            ("snapshot", snapshot),
            ("targets", release),
        ]);
        Ok(Self {
            dir: dir.to_owned(),
            lifetimes,
            root,
            versions,
            targets: targets.ok_or_else(damaged)?,
            pending_files: BTreeMap::new(),
        })
    }

    /// Returns the listing of the channel `name`, including uncommitted changes.
    pub fn channel_listing(&self, name: &str) -> PublishResult<ChannelListing> {
        let Some(text) = self.read_tuf_target(&channel_listing_file_name(name))? else {
            return Err(PublishError::UnknownChannel {
                name: name.to_owned(),
                known: self.channel_names(),
            });
        };
        ChannelListing::parse(&text, name)
            .map_err(|source| invalid_document_error(format!("channel {name}"), source))
    }

    /// Returns the release with the given version, committed or not, or `None` if there is none.
    pub fn find_release(&self, version: &Version) -> PublishResult<Option<Release>> {
        let Some(text) = self.read_tuf_target(&release_file_name(version))? else {
            return Ok(None);
        };
        let release = Release::parse(&text, version);
        release
            .map(Some)
            .map_err(|source| invalid_document_error(format!("release {version}"), source))
    }

    /// Returns the sorted names of all channels in the directory.
    #[must_use]
    pub fn channel_names(&self) -> Vec<String> {
        let mut names: Vec<String> = self
            .targets
            .keys()
            .filter_map(|file| Some(channel_of_listing_file(file)?.to_owned()))
            .collect();
        names.sort();
        names
    }

    fn read_tuf_target(&self, name: &str) -> PublishResult<Option<Vec<u8>>> {
        if let Some(text) = self.pending_files.get(name) {
            return Ok(Some(text.clone()));
        }
        let Some(target) = self.targets.get(name) else { return Ok(None) };
        let digest = target["hashes"]["sha256"].as_str().unwrap_or_default();
        let path = self.dir.join("public/targets").join(format!("{digest}.{name}"));
        let text = fs::read(&path);
        text.map(Some).map_err(|source| PublishError::File { path, source })
    }

    /// Validates a listing and adds or replaces it. [`Self::commit`] publishes it.
    pub fn put_listing(&mut self, listing: &ChannelListing) -> PublishResult<()> {
        let name = &listing.channel;
        let text = encode_json(listing);
        ChannelListing::parse(&text, name)
            .map_err(|source| invalid_document_error(format!("channel {name}"), source))?;
        self.put_tuf_target(channel_listing_file_name(name), text)
    }

    /// Validates and adds a release. [`Self::commit`] publishes it.
    ///
    /// # Errors
    /// Fails if the release is invalid, or if its version exists with different contents: releases
    /// are immutable.
    pub fn put_release(&mut self, release: &Release) -> PublishResult<()> {
        let version = &release.version;
        if self.find_release(version)?.is_some_and(|known| known != *release) {
            return Err(PublishError::ReleaseExists(version.clone()));
        }
        let text = encode_json(release);
        Release::parse(&text, version)
            .map_err(|source| invalid_document_error(format!("release {version}"), source))?;
        self.put_tuf_target(release_file_name(version), text)
    }

    /// Adds a system image and returns its digest and size. The data file is written to the
    /// published directory at once, but clients cannot see it before [`Self::commit`]. An image
    /// that the channel already has is not packed again.
    pub fn put_system_image(&mut self, image: &Path, version: &str) -> PublishResult<SystemImage> {
        let failed = |path: &Path| {
            let path = path.to_owned();
            move |source| PublishError::File { path, source }
        };
        let open = || File::open(image).map_err(failed(image));
        let size = open()?.metadata().map_err(failed(image))?.len();
        validate_image_version_and_size(version, size)
            .map_err(|error| PublishError::Image(image.to_owned(), error))?;
        let sha256 =
            digest::sha256_hex_of_reader(&mut open()?, |_| Ok(())).map_err(failed(image))?;
        let system_image = SystemImage { version: version.to_owned(), sha256, size };
        let (index, data) =
            (chunk_index_file_name(&system_image), chunk_data_file_name(&system_image));
        if self.targets.contains_key(&index) && self.targets.contains_key(&data) {
            return Ok(system_image);
        }
        // Keep the temporary file outside `public`, or rsync would upload it.
        let part = self.dir.join("image.part");
        let mut file = File::create(&part).map_err(failed(&part))?;
        let packed =
            pieces::pack_image_into_chunks(&mut open()?, &mut file).map_err(failed(image))?;
        if packed.sha256 != system_image.sha256 {
            return Err(PublishError::ImageChanged(image.to_owned()));
        }
        file.sync_all().map_err(failed(&part))?;
        let digest = packed.data_sha256;
        let path = self.dir.join("public/targets").join(format!("{digest}.{data}"));
        let placed = fs::rename(&part, &path).and_then(|()| state_file::fsync_parent_dir(&path));
        placed.map_err(failed(&path))?;
        let target =
            json!({ "length": packed.index.data_file_size(), "hashes": { "sha256": digest } });
        self.targets.insert(data, target);
        self.put_tuf_target(index, packed.index.to_bytes())?;
        Ok(system_image)
    }

    /// Adds a pending target file. Rejects a name with special characters.
    fn put_tuf_target(&mut self, name: String, text: Vec<u8>) -> PublishResult<()> {
        if !lockkeeper_core::channel::release::is_path_and_url_safe_name(&name) {
            return Err(PublishError::InvalidFileName(name));
        }
        let digest = encode_hex(&Sha256::digest(&text));
        let target = json!({ "length": text.len(), "hashes": { "sha256": digest } });
        self.targets.insert(name.clone(), target);
        self.pending_files.insert(name, text);
        Ok(())
    }

    /// Writes the pending files and signs new targets, snapshot and timestamp metadata. Needs the
    /// release key and the online key.
    pub async fn commit(&mut self, now: Timestamp) -> PublishResult<()> {
        let keys = SigningKeyDirectory::new(&self.dir);
        for (name, text) in std::mem::take(&mut self.pending_files) {
            let digest = encode_hex(&Sha256::digest(&text));
            write_published_file(
                &self.dir.join("public/targets").join(format!("{digest}.{name}")),
                &text,
            )?;
        }
        let version = self.bump_metadata_version("targets");
        let targets: Targets = tuf_role_from_json(json!({
            "_type": "targets", "spec_version": TUF_SPEC_VERSION, "version": version,
            "expires": format_tuf_time(now + self.lifetimes.release), "targets": self.targets,
        }))?;
        let holder = KeyHolder::Root(self.root.signed.clone());
        let release = [SigningKeyFile::new(&keys.release_key_path())];
        let signed = sign_metadata("targets", targets, &holder, &release).await?;
        write_published_file(
            &tuf_metadata_path(&self.dir, &format!("{version}.targets.json")),
            signed.buffer(),
        )?;
        let targets_meta = json!({
            "version": version, "length": signed.length(),
            "hashes": { "sha256": encode_hex(signed.sha256()) },
        });
        self.write_snapshot_and_timestamp(targets_meta, now).await
    }

    /// Re-signs the snapshot and timestamp metadata, which needs only the online key. Also renews
    /// the release signature if half of its lifetime has passed and the release key is available.
    /// Returns when the release signature expires.
    pub async fn refresh_signatures(&mut self, now: Timestamp) -> PublishResult<Timestamp> {
        let number = self.versions.get("targets").copied().unwrap_or_default();
        let path = tuf_metadata_path(&self.dir, &format!("{number}.targets.json"));
        let signed: Signed<Targets> = read_json_file(&path)?;
        let until = Timestamp::from_second(signed.signed.expires.as_second()).unwrap_or(now);
        let key = SigningKeyDirectory::new(&self.dir).release_key_path();
        if until < now + self.lifetimes.release / 2 && File::open(&key).is_ok() {
            self.commit(now).await?;
            return Ok(now + self.lifetimes.release);
        }
        if until <= now {
            return Err(PublishError::Expired { until, key });
        }
        self.renew_online_signatures(now).await?;
        Ok(until)
    }

    async fn renew_online_signatures(&mut self, now: Timestamp) -> PublishResult<()> {
        let version = self.versions.get("snapshot").copied().unwrap_or_default();
        let path = tuf_metadata_path(&self.dir, &format!("{version}.snapshot.json"));
        let snapshot: Value = read_json_file(&path)?;
        let targets_meta = snapshot["signed"]["meta"]["targets.json"].clone();
        self.write_snapshot_and_timestamp(targets_meta, now).await
    }

    async fn write_snapshot_and_timestamp(
        &mut self,
        targets: Value,
        now: Timestamp,
    ) -> PublishResult<()> {
        let holder = KeyHolder::Root(self.root.signed.clone());
        let keys = SigningKeyDirectory::new(&self.dir);
        let online = [SigningKeyFile::new(&keys.online_key_path())];
        let expires = format_tuf_time(now + self.lifetimes.online);
        let version = self.bump_metadata_version("snapshot");
        let snapshot: Snapshot = tuf_role_from_json(json!({
            "_type": "snapshot", "spec_version": TUF_SPEC_VERSION, "version": version, "expires": expires,
            "meta": { "targets.json": targets },
        }))?;
        let signed = sign_metadata("snapshot", snapshot, &holder, &online).await?;
        write_published_file(
            &tuf_metadata_path(&self.dir, &format!("{version}.snapshot.json")),
            signed.buffer(),
        )?;
        let freshness: Freshness = tuf_role_from_json(json!({
            "_type": "timestamp", "spec_version": TUF_SPEC_VERSION, "version": self.bump_metadata_version("timestamp"),
            "expires": expires,
            "meta": { "snapshot.json": {
                "version": version, "length": signed.length(),
                "hashes": { "sha256": encode_hex(signed.sha256()) },
            } },
        }))?;
        let signed = sign_metadata("timestamp", freshness, &holder, &online).await?;
        write_published_file(&tuf_metadata_path(&self.dir, "timestamp.json"), signed.buffer())
    }

    fn bump_metadata_version(&mut self, role: &'static str) -> u64 {
        let version = self.versions.entry(role).or_default();
        *version += 1;
        *version
    }
}

fn invalid_document_error(subject: String, source: ChannelDocumentError) -> PublishError {
    PublishError::Document { subject, source }
}

fn encode_json<T: Serialize>(document: &T) -> Vec<u8> {
    // Serialization cannot fail: all map keys are strings, and all numbers were parsed from JSON.
    serde_json::to_vec_pretty(document).unwrap_or_default()
}

fn read_json_file<T: DeserializeOwned>(path: &Path) -> PublishResult<T> {
    let text =
        fs::read(path).map_err(|source| PublishError::File { path: path.to_owned(), source })?;
    serde_json::from_slice(&text)
        .map_err(|error| PublishError::Damaged { path: path.to_owned(), detail: error.to_string() })
}

fn referenced_metadata_version<T: Serialize>(
    document: &Signed<T>,
    name: &str,
) -> PublishResult<u64> {
    let value = serde_json::to_value(document).unwrap_or_default();
    let version = value["signed"]["meta"][name]["version"].as_u64();
    version.ok_or_else(|| PublishError::NotInMetadata(name.to_owned()))
}

/// Returns the highest version of the root metadata in the channel directory.
fn newest_tuf_root_version(dir: &Path) -> PublishResult<u64> {
    let path = dir.join("public/metadata");
    let entries = match fs::read_dir(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        entries => Some(entries.map_err(|source| PublishError::File { path, source })?),
    };
    let number =
        |name: std::ffi::OsString| name.to_str()?.strip_suffix(".root.json")?.parse::<u64>().ok();
    let numbers = entries.into_iter().flatten().filter_map(|entry| number(entry.ok()?.file_name()));
    numbers.max().ok_or_else(|| PublishError::NotInitialized(dir.to_owned()))
}
