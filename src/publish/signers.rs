//! Manages the key files in a channel directory, and builds the initial TUF root metadata that
//! lists them.

use std::{
    fs,
    path::{Path, PathBuf},
};

use jiff::Timestamp;
use lockkeeper_core::{digest::hex, error::chain};
use serde_json::{Map, Value, json};
use tough::schema::{RoleType, Root};

use super::{
    error::{PublishError, PublishResult},
    signing::{TUF_SPEC_VERSION, format_tuf_time, role_from_json},
};
use crate::keys::KeyFile;

/// The purpose of a channel's signing key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyRole {
    /// The keys that sign the root metadata.
    Root,
    /// The key that signs releases and listings.
    Release,
    /// The key that signs the snapshot and timestamp metadata, which prove that the channel is
    /// current.
    Online,
}

impl KeyRole {
    /// Returns the TUF roles that this kind of key signs for.
    fn tuf_roles(self) -> &'static [RoleType] {
        match self {
            Self::Root => &[RoleType::Root],
            Self::Release => &[RoleType::Targets],
            Self::Online => &[RoleType::Snapshot, RoleType::Timestamp],
        }
    }
}

/// The `keys` subdirectory of a channel directory.
pub(super) struct KeyDirectory(PathBuf);

/// The file extension of a new key until the root metadata that lists it is written.
const PENDING_KEY_EXTENSION: &str = "new";

impl KeyDirectory {
    pub fn new(channel_dir: &Path) -> Self {
        Self(channel_dir.join("keys"))
    }

    pub fn root_key_path(&self, number: usize) -> PathBuf {
        self.0.join(format!("root-{number}.pem"))
    }

    pub fn release_key_path(&self) -> PathBuf {
        self.0.join("release.pem")
    }

    pub fn online_key_path(&self) -> PathBuf {
        self.0.join("online.pem")
    }

    /// Returns the paths of a role's key files. `roots` is the number of root keys, whose files may
    /// be kept elsewhere.
    pub(super) fn key_paths(&self, key_role: KeyRole, roots: usize) -> Vec<PathBuf> {
        match key_role {
            KeyRole::Root => (1..=roots).map(|number| self.root_key_path(number)).collect(),
            KeyRole::Release => vec![self.release_key_path()],
            KeyRole::Online => vec![self.online_key_path()],
        }
    }

    /// Generates pending keys for a role, next to the keys that are currently in use.
    pub(super) fn generate_pending_keys(
        &self,
        key_role: KeyRole,
        roots: usize,
    ) -> PublishResult<Vec<KeyFile>> {
        let generate = |path: PathBuf| {
            let path = path.with_extension(PENDING_KEY_EXTENSION);
            // A pending key left by an interrupted run is in no root metadata yet, so it can be
            // replaced.
            if path.exists() {
                fs::remove_file(&path)
                    .map_err(|source| PublishError::File { path: path.clone(), source })?;
            }
            Ok(KeyFile::create(&path)?)
        };
        self.key_paths(key_role, roots).into_iter().map(generate).collect()
    }

    /// Replaces the old key files with the pending keys that `root` lists.
    pub fn activate_pending_keys(&self, root: &Root) -> PublishResult<()> {
        for key_role in [KeyRole::Root, KeyRole::Release, KeyRole::Online] {
            for path in self.key_paths(key_role, count_role_keys(root, RoleType::Root)) {
                let new = path.with_extension(PENDING_KEY_EXTENSION);
                if new.exists() && is_listed_in_root(root, key_role, &KeyFile::new(&new))? {
                    fs::rename(&new, &path)
                        .map_err(|source| PublishError::File { path: new, source })?;
                }
            }
        }
        Ok(())
    }
}

/// Returns the number of keys that the root metadata assigns to a role.
pub(super) fn count_role_keys(root: &Root, role: RoleType) -> usize {
    root.roles.get(&role).map_or(0, |keys| keys.keyids.len())
}

fn is_listed_in_root(root: &Root, key_role: KeyRole, file: &KeyFile) -> PublishResult<bool> {
    let (id, _) = public_key_entry(file)?;
    let names = |role: &RoleType| {
        root.roles.get(role).is_some_and(|keys| keys.keyids.iter().any(|known| hex(known) == id))
    };
    Ok(key_role.tuf_roles().iter().all(names))
}

/// Returns a key's TUF key id, and its public key as JSON for the root metadata.
fn public_key_entry(file: &KeyFile) -> PublishResult<(String, Value)> {
    let sign_error = |detail: String| PublishError::Sign { subject: "root", detail };
    let public = file.public_key()?;
    let id = public.key_id().map_err(|error| sign_error(chain(&error)))?;
    let value = serde_json::to_value(public).map_err(|error| sign_error(chain(&error)))?;
    Ok((hex(&id), value))
}

/// Builds version 1 of the root metadata from a channel's newly generated keys.
pub(super) fn build_initial_root(
    roots: &[KeyFile],
    threshold: u64,
    keys: &KeyDirectory,
    expires: Timestamp,
) -> PublishResult<Root> {
    let mut root = json!({
        "_type": "root", "spec_version": TUF_SPEC_VERSION, "version": 1, "expires": format_tuf_time(expires),
        "consistent_snapshot": true, "keys": Map::new(), "roles": Map::new(),
    });
    assign_role_keys(&mut root, KeyRole::Root, roots, threshold)?;
    assign_role_keys(&mut root, KeyRole::Release, &[KeyFile::new(&keys.release_key_path())], 1)?;
    assign_role_keys(&mut root, KeyRole::Online, &[KeyFile::new(&keys.online_key_path())], 1)?;
    role_from_json(root)
}

/// Makes `files` the only keys for the TUF roles of `key_role` in the root metadata.
pub(super) fn assign_role_keys(
    root: &mut Value,
    key_role: KeyRole,
    files: &[KeyFile],
    threshold: u64,
) -> PublishResult<()> {
    let mut ids = Vec::new();
    for file in files {
        let (id, key) = public_key_entry(file)?;
        root["keys"][&id] = key;
        ids.push(id);
    }
    for role in key_role.tuf_roles() {
        root["roles"][role.to_string()] = json!({ "keyids": ids, "threshold": threshold });
    }
    Ok(())
}
