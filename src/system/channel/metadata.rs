//! Reads the current metadata of a publisher's directory, without verifying it.

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use lockkeeper_releases::signatures::{ChannelSignature, SignatureLifetimes, SigningKeyRole};
use serde::de::DeserializeOwned;
use tough::schema::{Root, Signed, Snapshot, Targets, Timestamp};

use super::names::{TIMESTAMP_PATH, metadata_number, metadata_path};

/// The field of signed metadata that says for how many seconds it was signed. TUF has only the end.
pub const LIFETIME_FIELD: &str = "x-lifetime";

/// The field of a root which says that the release key is online. Nodes then install only what an archive has
/// signed.
pub const ONLINE_RELEASE_KEY_FIELD: &str = "x-release-key-online";

/// The file in a publisher's directory with a copy of the timestamp that was last published or pulled.
pub const PUBLISHED_TIMESTAMP_FILE: &str = "published-timestamp.json";

/// Why the metadata in a directory cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum MetadataReadError {
    #[error("there is no root metadata")]
    NoRoot,
    #[error("{path}: {source}")]
    File { path: PathBuf, source: io::Error },
    #[error("{path} is damaged: {source}")]
    Damaged { path: PathBuf, source: serde_json::Error },
}

/// The newest root, and the metadata that the timestamp leads to.
#[derive(Debug)]
pub struct CurrentMetadata {
    pub root: Signed<Root>,
    pub timestamp: Signed<Timestamp>,
    pub snapshot: Signed<Snapshot>,
    pub targets: Signed<Targets>,
}

impl CurrentMetadata {
    /// Reads the metadata below `base`, the directory that contains `metadata` and `targets`.
    pub fn read(base: &Path) -> Result<Self, MetadataReadError> {
        let files = list_channel_files(base)
            .map_err(|source| MetadataReadError::File { path: base.into(), source })?;
        let newest = files.iter().filter_map(|file| metadata_number(file, "root")).max();
        let root =
            read_json(base, &metadata_path(newest.ok_or(MetadataReadError::NoRoot)?, "root"))?;
        let timestamp: Signed<Timestamp> = read_json(base, TIMESTAMP_PATH)?;
        let snapshot: Signed<Snapshot> =
            read_json(base, &metadata_path(snapshot_number(&timestamp.signed), "snapshot"))?;
        let targets = read_json(base, &metadata_path(targets_number(&snapshot.signed), "targets"))?;
        Ok(Self { root, timestamp, snapshot, targets })
    }

    #[must_use]
    pub fn signatures(&self) -> [ChannelSignature; 3] {
        signatures(&self.root.signed, &self.targets.signed, &self.timestamp.signed)
    }
}

/// Returns the signatures of a publisher's directory. The online one is the one that nodes have, because
/// renewing it helps only if publishing works too.
pub fn published_signatures(dir: &Path) -> Result<[ChannelSignature; 3], MetadataReadError> {
    let current = CurrentMetadata::read(&dir.join("public"))?;
    let timestamp = read_json(dir, PUBLISHED_TIMESTAMP_FILE).unwrap_or(current.timestamp);
    Ok(signatures(&current.root.signed, &current.targets.signed, &timestamp.signed))
}

/// Returns the number of the snapshot that a timestamp names, or 0 if it names none.
#[must_use]
pub fn snapshot_number(timestamp: &Timestamp) -> u64 {
    timestamp.meta.get("snapshot.json").map_or(0, |meta| meta.version.get())
}

/// Returns the number of the targets metadata that a snapshot names, or 0 if it names none.
#[must_use]
pub fn targets_number(snapshot: &Snapshot) -> u64 {
    snapshot.meta.get("targets.json").map_or(0, |meta| meta.version.get())
}

/// Returns the paths of the files in `metadata` and `targets`, relative to `base`.
pub fn list_channel_files(base: &Path) -> io::Result<Vec<String>> {
    let mut files = Vec::new();
    for part in ["metadata", "targets"] {
        let entries = match fs::read_dir(base.join(part)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            entries => entries?,
        };
        for entry in entries {
            files.push(format!("{part}/{}", entry?.file_name().to_string_lossy()));
        }
    }
    Ok(files)
}

/// Metadata that does not state its lifetime has the default one, which was the only one before.
pub(crate) fn signatures(
    root: &Root,
    targets: &Targets,
    timestamp: &Timestamp,
) -> [ChannelSignature; 3] {
    #[allow(clippy::used_underscore_binding, reason = "the name is tough's")]
    let roles = [
        (SigningKeyRole::Root, root.expires, &root._extra),
        (SigningKeyRole::Release, targets.expires, &targets._extra),
        (SigningKeyRole::Online, timestamp.expires, &timestamp._extra),
    ];
    roles.map(|(role, expires, fields)| {
        let stated = fields.get(LIFETIME_FIELD).and_then(serde_json::Value::as_u64);
        let default = *SignatureLifetimes::default().of_role(role);
        // `tough` has another version of `jiff`.
        let expires = jiff::Timestamp::from_second(expires.as_second()).unwrap_or_default();
        ChannelSignature { role, expires, lifetime: stated.map_or(default, Duration::from_secs) }
    })
}

fn read_json<T: DeserializeOwned>(base: &Path, file: &str) -> Result<T, MetadataReadError> {
    let path = base.join(file);
    match fs::read(&path) {
        Ok(text) => serde_json::from_slice(&text)
            .map_err(|source| MetadataReadError::Damaged { path, source }),
        Err(source) => Err(MetadataReadError::File { path, source }),
    }
}

/// Returns whether a root has [`ONLINE_RELEASE_KEY_FIELD`].
#[must_use]
#[allow(clippy::used_underscore_binding, reason = "the name is tough's")]
pub fn has_online_release_key(root: &Root) -> bool {
    root._extra.contains_key(ONLINE_RELEASE_KEY_FIELD)
}
