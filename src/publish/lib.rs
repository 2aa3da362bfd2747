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
mod error;
mod keys;
pub mod mirror;
mod root;
mod signers;
mod signing;
mod turn;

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

pub use self::{error::PublishError, signers::Whose, turn::Turn};
use lockkeeper_channel::client::{channel_of, data_name, index_name, listing_name, release_name};
use lockkeeper_core::{
    channel::{
        DocumentError,
        listing::Listing,
        release::{Release, may_be_image},
    },
    digest::hex,
    packages::plan::SystemImage,
};
use lockkeeper_host::{digest, state_file};
use lockkeeper_pieces as pieces;

use self::{
    error::Result,
    signers::Keys,
    signing::{SPEC, metadata, role, sign, stamp, write},
};
use crate::keys::KeyFile;

/// How long the signatures of each kind of key stay valid.
#[derive(Clone, Copy, Debug)]
pub struct Lifetimes {
    /// The lifetime of the root metadata. It is long, because the root keys are kept offline.
    pub root: Duration,
    /// The lifetime of the signature on releases and listings.
    pub release: Duration,
    /// The lifetime of the timestamp and snapshot metadata. Nodes stop trusting a channel that is
    /// not refreshed within this time.
    pub online: Duration,
}

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

impl Default for Lifetimes {
    fn default() -> Self {
        Self { root: DAY * 730, release: DAY * 180, online: DAY * 14 }
    }
}

/// Edits and signs the channels in one directory. Changes are pending until they are committed.
#[derive(Debug)]
pub struct Publisher {
    folder: PathBuf,
    lifetimes: Lifetimes,
    root: Signed<Root>,
    /// The current metadata version of each TUF role. The next write increments it.
    versions: BTreeMap<&'static str, u64>,
    /// The length and digest of each target file, by name.
    targets: Map<String, Value>,
    /// The contents of target files that are not committed yet, by name.
    new: BTreeMap<String, Vec<u8>>,
}

impl Publisher {
    /// Initializes a channel directory with new keys and the empty channels `names`. `roots` is the
    /// number of root keys, and `threshold` is how many of them must sign a new root. Fails if the
    /// directory already has a channel.
    pub async fn create(
        folder: &Path,
        names: &[String],
        (roots, threshold): (usize, u64),
        lifetimes: Lifetimes,
        now: Timestamp,
    ) -> Result<Self> {
        if folder.join("public").exists() {
            return Err(PublishError::Exists(folder.to_owned()));
        }
        if threshold == 0 || threshold > roots as u64 {
            return Err(PublishError::Threshold { threshold, roots });
        }
        for made in ["keys", "public/metadata", "public/targets"] {
            let path = folder.join(made);
            fs::create_dir_all(&path).map_err(|source| PublishError::File { path, source })?;
        }
        let keys = Keys::of(folder);
        let root_keys = (1..=roots)
            .map(|number| KeyFile::create(&keys.root(number)))
            .collect::<std::result::Result<Vec<_>, _>>()?;
        KeyFile::create(&keys.release())?;
        KeyFile::create(&keys.online())?;
        let root = signers::first(&root_keys, threshold, &keys, now + lifetimes.root)?;
        let holder = KeyHolder::Root(root.clone());
        let signed = sign("root", root, &holder, &root_keys).await?;
        write(&metadata(folder, "1.root.json"), signed.buffer())?;
        let mut publisher = Self {
            folder: folder.to_owned(),
            lifetimes,
            root: signed.signed().clone(),
            versions: BTreeMap::new(),
            targets: Map::new(),
            new: BTreeMap::new(),
        };
        for name in names {
            publisher.put_listing(&Listing::new(name))?;
        }
        publisher.commit(now).await?;
        Ok(publisher)
    }

    /// Opens an existing channel directory in its last committed state.
    pub fn open(folder: &Path, lifetimes: Lifetimes) -> Result<Self> {
        let number = newest_root(folder)?;
        let root: Signed<Root> = read(&metadata(folder, &format!("{number}.root.json")))?;
        Keys::of(folder).adopt(&root.signed)?;
        let freshness: Signed<Freshness> = read(&metadata(folder, "timestamp.json"))?;
        let snapshot = version_in(&freshness, "snapshot.json")?;
        let snapshots: Signed<Snapshot> =
            read(&metadata(folder, &format!("{snapshot}.snapshot.json")))?;
        let release = version_in(&snapshots, "targets.json")?;
        let path = metadata(folder, &format!("{release}.targets.json"));
        let targets: Value = read(&path)?;
        let targets = targets["signed"]["targets"].as_object().cloned();
        let damaged = || PublishError::Damaged { path, said: "the metadata has no targets".to_owned() };
        let versions = BTreeMap::from([
            ("timestamp", freshness.signed.version.get()),
            ("snapshot", snapshot),
            ("targets", release),
        ]);
        Ok(Self {
            folder: folder.to_owned(),
            lifetimes,
            root,
            versions,
            targets: targets.ok_or_else(damaged)?,
            new: BTreeMap::new(),
        })
    }

    /// Returns the listing of the channel `name`, including uncommitted changes.
    pub fn listing(&self, name: &str) -> Result<Listing> {
        let Some(text) = self.text(&listing_name(name))? else {
            return Err(PublishError::UnknownChannel {
                name: name.to_owned(),
                known: self.names(),
            });
        };
        Listing::parse(&text, name).map_err(|source| document(format!("channel {name}"), source))
    }

    /// Returns the release with the given version, committed or not, or `None` if there is none.
    pub fn release(&self, version: &Version) -> Result<Option<Release>> {
        let Some(text) = self.text(&release_name(version))? else { return Ok(None) };
        let release = Release::parse(&text, version);
        release.map(Some).map_err(|source| document(format!("release {version}"), source))
    }

    /// Returns the sorted names of all channels in the directory.
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        let mut names: Vec<String> =
            self.targets.keys().filter_map(|file| Some(channel_of(file)?.to_owned())).collect();
        names.sort();
        names
    }

    fn text(&self, name: &str) -> Result<Option<Vec<u8>>> {
        if let Some(text) = self.new.get(name) {
            return Ok(Some(text.clone()));
        }
        let Some(target) = self.targets.get(name) else { return Ok(None) };
        let digest = target["hashes"]["sha256"].as_str().unwrap_or_default();
        let path = self.folder.join("public/targets").join(format!("{digest}.{name}"));
        let text = fs::read(&path);
        text.map(Some).map_err(|source| PublishError::File { path, source })
    }

    /// Validates a listing and adds or replaces it. [`Self::commit`] publishes it.
    pub fn put_listing(&mut self, listing: &Listing) -> Result<()> {
        let name = &listing.channel;
        let text = encode(listing);
        Listing::parse(&text, name)
            .map_err(|source| document(format!("channel {name}"), source))?;
        self.put(listing_name(name), text)
    }

    /// Validates and adds a release. [`Self::commit`] publishes it.
    ///
    /// # Errors
    /// Fails if the release is invalid, or if its version exists with different contents: releases
    /// are immutable.
    pub fn put_release(&mut self, release: &Release) -> Result<()> {
        let version = &release.version;
        if self.release(version)?.is_some_and(|known| known != *release) {
            return Err(PublishError::ReleaseExists(version.clone()));
        }
        let text = encode(release);
        Release::parse(&text, version)
            .map_err(|source| document(format!("release {version}"), source))?;
        self.put(release_name(version), text)
    }

    /// Adds a system image and returns its digest and size. The data file is written to the
    /// published directory at once, but clients cannot see it before [`Self::commit`]. An image
    /// that the channel already has is not packed again.
    pub fn put_image(&mut self, image: &Path, version: &str) -> Result<SystemImage> {
        let failed = |path: &Path| {
            let path = path.to_owned();
            move |source| PublishError::File { path, source }
        };
        let open = || File::open(image).map_err(failed(image));
        let size = open()?.metadata().map_err(failed(image))?.len();
        may_be_image(version, size)
            .map_err(|error| PublishError::Image(image.to_owned(), error))?;
        let sha256 = digest::sha256(&mut open()?, |_| Ok(())).map_err(failed(image))?;
        let made = SystemImage { version: version.to_owned(), sha256, size };
        let (index, data) = (index_name(&made), data_name(&made));
        if self.targets.contains_key(&index) && self.targets.contains_key(&data) {
            return Ok(made);
        }
        // Keep the temporary file outside `public`, or rsync would upload it.
        let part = self.folder.join("image.part");
        let mut file = File::create(&part).map_err(failed(&part))?;
        let packed = pieces::pack(&mut open()?, &mut file).map_err(failed(image))?;
        if packed.sha256 != made.sha256 {
            return Err(PublishError::ImageChanged(image.to_owned()));
        }
        file.sync_all().map_err(failed(&part))?;
        let digest = packed.data_sha256;
        let path = self.folder.join("public/targets").join(format!("{digest}.{data}"));
        let placed = fs::rename(&part, &path).and_then(|()| state_file::sync_dir(&path));
        placed.map_err(failed(&path))?;
        let target =
            json!({ "length": packed.index.packed_size(), "hashes": { "sha256": digest } });
        self.targets.insert(data, target);
        self.put(index, packed.index.write())?;
        Ok(made)
    }

    /// Adds a pending target file. Rejects a name with special characters.
    fn put(&mut self, name: String, text: Vec<u8>) -> Result<()> {
        if !lockkeeper_core::channel::release::plain(&name) {
            return Err(PublishError::FileName(name));
        }
        let digest = hex(&Sha256::digest(&text));
        let target = json!({ "length": text.len(), "hashes": { "sha256": digest } });
        self.targets.insert(name.clone(), target);
        self.new.insert(name, text);
        Ok(())
    }

    /// Writes the pending files and signs new targets, snapshot and timestamp metadata. Needs the
    /// release key and the online key.
    pub async fn commit(&mut self, now: Timestamp) -> Result<()> {
        let keys = Keys::of(&self.folder);
        for (name, text) in std::mem::take(&mut self.new) {
            let digest = hex(&Sha256::digest(&text));
            write(&self.folder.join("public/targets").join(format!("{digest}.{name}")), &text)?;
        }
        let version = self.next("targets");
        let targets: Targets = role(json!({
            "_type": "targets", "spec_version": SPEC, "version": version,
            "expires": stamp(now + self.lifetimes.release), "targets": self.targets,
        }))?;
        let holder = KeyHolder::Root(self.root.signed.clone());
        let release = [KeyFile::at(&keys.release())];
        let signed = sign("targets", targets, &holder, &release).await?;
        write(&metadata(&self.folder, &format!("{version}.targets.json")), signed.buffer())?;
        let described = json!({
            "version": version, "length": signed.length(),
            "hashes": { "sha256": hex(signed.sha256()) },
        });
        self.refresh_with(described, now).await
    }

    /// Re-signs the snapshot and timestamp metadata, which needs only the online key. Also renews
    /// the release signature if half of its lifetime has passed and the release key is available.
    /// Returns when the release signature expires.
    pub async fn refresh(&mut self, now: Timestamp) -> Result<Timestamp> {
        let number = self.versions.get("targets").copied().unwrap_or_default();
        let path = metadata(&self.folder, &format!("{number}.targets.json"));
        let signed: Signed<Targets> = read(&path)?;
        let until = Timestamp::from_second(signed.signed.expires.as_second()).unwrap_or(now);
        let key = Keys::of(&self.folder).release();
        if until < now + self.lifetimes.release / 2 && File::open(&key).is_ok() {
            self.commit(now).await?;
            return Ok(now + self.lifetimes.release);
        }
        if until <= now {
            return Err(PublishError::Expired { until, key });
        }
        self.renew(now).await?;
        Ok(until)
    }

    async fn renew(&mut self, now: Timestamp) -> Result<()> {
        let version = self.versions.get("snapshot").copied().unwrap_or_default();
        let path = metadata(&self.folder, &format!("{version}.snapshot.json"));
        let snapshot: Value = read(&path)?;
        let described = snapshot["signed"]["meta"]["targets.json"].clone();
        self.refresh_with(described, now).await
    }

    async fn refresh_with(&mut self, targets: Value, now: Timestamp) -> Result<()> {
        let holder = KeyHolder::Root(self.root.signed.clone());
        let keys = Keys::of(&self.folder);
        let online = [KeyFile::at(&keys.online())];
        let expires = stamp(now + self.lifetimes.online);
        let version = self.next("snapshot");
        let snapshot: Snapshot = role(json!({
            "_type": "snapshot", "spec_version": SPEC, "version": version, "expires": expires,
            "meta": { "targets.json": targets },
        }))?;
        let signed = sign("snapshot", snapshot, &holder, &online).await?;
        write(&metadata(&self.folder, &format!("{version}.snapshot.json")), signed.buffer())?;
        let freshness: Freshness = role(json!({
            "_type": "timestamp", "spec_version": SPEC, "version": self.next("timestamp"),
            "expires": expires,
            "meta": { "snapshot.json": {
                "version": version, "length": signed.length(),
                "hashes": { "sha256": hex(signed.sha256()) },
            } },
        }))?;
        let signed = sign("timestamp", freshness, &holder, &online).await?;
        write(&metadata(&self.folder, "timestamp.json"), signed.buffer())
    }

    fn next(&mut self, role: &'static str) -> u64 {
        let version = self.versions.entry(role).or_default();
        *version += 1;
        *version
    }
}

fn document(what: String, source: DocumentError) -> PublishError {
    PublishError::Document { what, source }
}

fn encode<T: Serialize>(document: &T) -> Vec<u8> {
    // Serialization cannot fail: all map keys are strings, and all numbers were parsed from JSON.
    serde_json::to_vec_pretty(document).unwrap_or_default()
}

fn read<T: DeserializeOwned>(path: &Path) -> Result<T> {
    let text =
        fs::read(path).map_err(|source| PublishError::File { path: path.to_owned(), source })?;
    serde_json::from_slice(&text)
        .map_err(|error| PublishError::Damaged { path: path.to_owned(), said: error.to_string() })
}

fn version_in<T: Serialize>(document: &Signed<T>, name: &str) -> Result<u64> {
    let value = serde_json::to_value(document).unwrap_or_default();
    let version = value["signed"]["meta"][name]["version"].as_u64();
    version.ok_or_else(|| PublishError::NotInMetadata(name.to_owned()))
}

/// Returns the highest version of the root metadata in the channel directory.
fn newest_root(folder: &Path) -> Result<u64> {
    let path = folder.join("public/metadata");
    let entries = match fs::read_dir(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        entries => Some(entries.map_err(|source| PublishError::File { path, source })?),
    };
    let number =
        |name: std::ffi::OsString| name.to_str()?.strip_suffix(".root.json")?.parse::<u64>().ok();
    let numbers = entries.into_iter().flatten().filter_map(|entry| number(entry.ok()?.file_name()));
    numbers.max().ok_or_else(|| PublishError::NotInitialized(folder.to_owned()))
}
