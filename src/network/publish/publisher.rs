//! Opens a channel directory, and signs the changes to it.

use std::{
    collections::BTreeMap,
    fs,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

use jiff::Timestamp;
use lockkeeper_channel::{
    metadata::{
        CurrentMetadata, LIFETIME_FIELD, MetadataReadError, has_online_release_key,
        list_channel_files,
    },
    names::{metadata_number, target_path},
};
use lockkeeper_core::digest::encode_hex;
use lockkeeper_host::state_file;
use lockkeeper_releases::{
    document::is_path_and_url_safe_name,
    signatures::{ChannelSignature, SignatureLifetimes, SigningKeyRole},
};
use serde_json::{Map, Value, json};
use sha2::{Digest, Sha256};
use tough::schema::{KeyHolder, RoleType, Root, Signed, Snapshot, Targets, Timestamp as Freshness};

use crate::{
    error::{PublishError, PublishResult},
    keys::SigningKeyFile,
    signers::{self, SigningKeyDirectory},
    signing::{
        TUF_SPEC_VERSION, format_tuf_time, sign_metadata, tuf_metadata_path, tuf_role_from_json,
        write_published_file,
    },
};

/// The field of a snapshot with the number of the one from which it was made.
pub(crate) const PREVIOUS_FIELD: &str = "x-previous";

/// Edits and signs the channels in one directory. Changes are pending until they are committed.
#[derive(Debug)]
pub struct ChannelPublisher {
    pub(crate) dir: PathBuf,
    pub(crate) lifetimes: SignatureLifetimes,
    pub(crate) root: Signed<Root>,
    /// The current metadata version of each TUF role. The next write increments it.
    versions: BTreeMap<&'static str, u64>,
    /// The number of the snapshot from which the next one is made.
    current_snapshot: u64,
    /// The length and digest of each target file, by name.
    pub(crate) targets: Map<String, Value>,
    /// The contents of target files that are not committed yet, by name.
    pending_files: BTreeMap<String, Vec<u8>>,
}

impl ChannelPublisher {
    /// Initializes a directory with new keys, and without channels. `roots` is the number of root keys, and
    /// `threshold` is how many of them must sign a new root. Fails if the directory has keys or channels.
    pub(crate) async fn create_keys(
        dir: &Path,
        (roots, threshold): (usize, u64),
        lifetimes: SignatureLifetimes,
        now: Timestamp,
    ) -> PublishResult<Self> {
        if dir.join("public").exists() {
            return Err(PublishError::AlreadyInitialized(dir.to_owned()));
        }
        let keys = SigningKeyDirectory::new(dir);
        if keys.online_key_path().exists() || keys.release_key_path().exists() {
            return Err(PublishError::OnlyKeys(dir.to_owned()));
        }
        if threshold == 0 || threshold > roots as u64 {
            return Err(PublishError::InvalidThreshold { threshold, roots });
        }
        for subdir in ["keys", "public/metadata", "public/targets"] {
            let path = dir.join(subdir);
            fs::create_dir_all(&path).map_err(|source| PublishError::File { path, source })?;
        }
        let root_keys = (1..=roots)
            .map(|number| SigningKeyFile::generate(&keys.root_key_path(number)))
            .collect::<std::result::Result<Vec<_>, _>>()?;
        SigningKeyFile::generate(&keys.release_key_path())?;
        SigningKeyFile::generate(&keys.online_key_path())?;
        let root = signers::build_initial_root_metadata(
            &root_keys,
            threshold,
            &keys,
            now,
            lifetimes.root,
        )?;
        let holder = KeyHolder::Root(root.clone());
        let signed = sign_metadata("root", root, &holder, &root_keys).await?;
        write_published_file(&tuf_metadata_path(dir, "1.root.json"), signed.buffer())?;
        write_published_file(&keys.trusted_root_path(), signed.buffer())?;
        Ok(Self {
            dir: dir.to_owned(),
            lifetimes,
            root: signed.signed().clone(),
            versions: BTreeMap::new(),
            current_snapshot: 0,
            targets: Map::new(),
            pending_files: BTreeMap::new(),
        })
    }

    /// Opens an existing channel directory in its last committed state. Its signatures keep their lifetimes.
    pub fn open(dir: &Path) -> PublishResult<Self> {
        let current = read_current_metadata(dir)?;
        SigningKeyDirectory::new(dir).activate_pending_keys(&current.root.signed)?;
        let mut lifetimes = SignatureLifetimes::default();
        for signature in current.signatures() {
            *lifetimes.of_role(signature.role) = signature.lifetime;
        }
        // `pull` can leave files with higher numbers, which a machine or a cache may have seen.
        let files = list_channel_files(&dir.join("public")).map_err(PublishError::file(dir))?;
        let highest = |role| files.iter().filter_map(|file| metadata_number(file, role)).max();
        let snapshot = highest("snapshot").unwrap_or_default();
        let versions = BTreeMap::from([
            ("timestamp", current.timestamp.signed.version.get().max(snapshot)),
            ("snapshot", snapshot),
            ("targets", highest("targets").unwrap_or_default()),
        ]);
        let targets = current.targets.signed.targets.iter();
        let targets =
            targets.map(|(name, target)| (name.raw().to_owned(), json!(target))).collect();
        let (dir, root, current_snapshot) =
            (dir.to_owned(), current.root, current.snapshot.signed.version.get());
        Ok(Self {
            dir,
            lifetimes,
            root,
            versions,
            current_snapshot,
            targets,
            pending_files: BTreeMap::new(),
        })
    }

    /// Changes how long the next signatures of a key are valid.
    pub const fn set_lifetime(&mut self, role: SigningKeyRole, lifetime: std::time::Duration) {
        *self.lifetimes.of_role(role) = lifetime;
    }

    /// Returns whether the root tells nodes that the release key is online.
    #[must_use]
    pub fn is_release_key_online(&self) -> bool {
        has_online_release_key(&self.root.signed)
    }

    /// Returns whether a root key is in the directory.
    #[must_use]
    pub fn has_root_key(&self) -> bool {
        let roots = signers::count_role_keys(&self.root.signed, RoleType::Root);
        let paths = SigningKeyDirectory::new(&self.dir).key_paths(SigningKeyRole::Root, roots);
        paths.iter().any(|path| path.exists())
    }

    /// Returns the committed signatures.
    pub fn signatures(&self) -> PublishResult<[ChannelSignature; 3]> {
        Ok(read_current_metadata(&self.dir)?.signatures())
    }

    /// Returns the path of a committed or placed target file, or `None` if there is no such target.
    pub(crate) fn target_file(&self, name: &str) -> Option<PathBuf> {
        let digest = self.targets.get(name)?["hashes"]["sha256"].as_str()?;
        Some(self.dir.join("public").join(target_path(digest, name)))
    }

    pub(crate) fn read_tuf_target(&self, name: &str) -> PublishResult<Option<Vec<u8>>> {
        if let Some(text) = self.pending_files.get(name) {
            return Ok(Some(text.clone()));
        }
        self.target_file(name)
            .map(|path| fs::read(&path).map_err(PublishError::file(&path)))
            .transpose()
    }

    /// Moves a large file into the published directory. Clients cannot see it before [`Self::commit`].
    pub(crate) fn place_tuf_target(
        &mut self,
        name: String,
        file: &Path,
        sha256: &str,
    ) -> PublishResult<()> {
        let path = self.dir.join("public").join(target_path(sha256, &name));
        let place = || {
            let opened = fs::File::open(file)?;
            opened.set_permissions(fs::Permissions::from_mode(0o644))?;
            opened.sync_all()?;
            fs::rename(file, &path)?;
            state_file::fsync_parent_dir(&path)?;
            opened.metadata()
        };
        let length = place().map_err(PublishError::file(&path))?.len();
        self.targets.insert(name, json!({ "length": length, "hashes": { "sha256": sha256 } }));
        Ok(())
    }

    /// Adds a pending target file. Rejects a name with special characters.
    pub(crate) fn put_tuf_target(&mut self, name: String, text: Vec<u8>) -> PublishResult<()> {
        if !is_path_and_url_safe_name(&name) {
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
            self.target_file(&name).map_or(Ok(()), |path| write_published_file(&path, &text))?;
        }
        let version = self.bump_metadata_version("targets");
        let targets: Targets = tuf_role_from_json(json!({
            "_type": "targets", "spec_version": TUF_SPEC_VERSION, "version": version,
            "expires": format_tuf_time(now + self.lifetimes.release), "targets": self.targets,
            LIFETIME_FIELD: self.lifetimes.release.as_secs(),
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

    /// Renews the online signature. Also renews the release signature if it is due and its key is available.
    ///
    /// # Errors
    /// Fails if nodes would still refuse the channel, because another signature has expired.
    pub async fn refresh_signatures(&mut self, now: Timestamp) -> PublishResult<()> {
        let current = read_current_metadata(&self.dir)?;
        let [root, release, _] = current.signatures();
        if root.expires <= now {
            return Err(PublishError::RootExpired(root.expires));
        }
        let key = SigningKeyDirectory::new(&self.dir).release_key_path();
        let must_sign = release.lifetime != self.lifetimes.release
            || self.root.signed.verify_role(&current.targets).is_err();
        let is_due = release.expires < now + release.lifetime / 2;
        if must_sign || (is_due && fs::File::open(&key).is_ok()) {
            return self.commit(now).await;
        }
        if release.expires <= now {
            return Err(PublishError::Expired { until: release.expires, key });
        }
        self.write_snapshot_and_timestamp(
            json!(current.snapshot.signed.meta.get("targets.json")),
            now,
        )
        .await
    }

    /// Signs everything again, with numbers above any that a lost copy of this directory can have used: they
    /// continue from the current time in seconds.
    pub async fn renumber(&mut self, now: Timestamp) -> PublishResult<()> {
        for version in self.versions.values_mut() {
            *version = now.as_second().unsigned_abs().max(*version);
        }
        self.commit(now).await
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
            "meta": { "targets.json": targets }, PREVIOUS_FIELD: std::mem::replace(&mut self.current_snapshot, version),
        }))?;
        let signed = sign_metadata("snapshot", snapshot, &holder, &online).await?;
        write_published_file(
            &tuf_metadata_path(&self.dir, &format!("{version}.snapshot.json")),
            signed.buffer(),
        )?;
        let freshness: Freshness = tuf_role_from_json(json!({
            "_type": "timestamp", "spec_version": TUF_SPEC_VERSION, "version": self.bump_metadata_version("timestamp"),
            "expires": expires, LIFETIME_FIELD: self.lifetimes.online.as_secs(),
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

fn read_current_metadata(dir: &Path) -> PublishResult<CurrentMetadata> {
    CurrentMetadata::read(&dir.join("public")).map_err(|error| match error {
        MetadataReadError::NoRoot if SigningKeyDirectory::new(dir).online_key_path().exists() => {
            PublishError::OnlyKeys(dir.to_owned())
        }
        MetadataReadError::NoRoot => PublishError::NotInitialized(dir.to_owned()),
        error => error.into(),
    })
}
