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
    error::{PublishError, Result},
    signing::{SPEC, role, stamp},
};
use crate::keys::KeyFile;

/// The purpose of a channel's signing key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Whose {
    /// The keys that sign the root metadata.
    Root,
    /// The key that signs releases and listings.
    Release,
    /// The key that signs the snapshot and timestamp metadata, which prove that the channel is
    /// current.
    Online,
}

impl Whose {
    /// Returns the TUF roles that this kind of key signs for.
    fn roles(self) -> &'static [RoleType] {
        match self {
            Self::Root => &[RoleType::Root],
            Self::Release => &[RoleType::Targets],
            Self::Online => &[RoleType::Snapshot, RoleType::Timestamp],
        }
    }
}

/// The `keys` subdirectory of a channel directory.
pub(super) struct Keys(PathBuf);

/// The file extension of a new key until the root metadata that lists it is written.
const NEW: &str = "new";

impl Keys {
    pub fn of(folder: &Path) -> Self {
        Self(folder.join("keys"))
    }

    pub fn root(&self, number: usize) -> PathBuf {
        self.0.join(format!("root-{number}.pem"))
    }

    pub fn release(&self) -> PathBuf {
        self.0.join("release.pem")
    }

    pub fn online(&self) -> PathBuf {
        self.0.join("online.pem")
    }

    /// Returns the paths of a role's key files. `roots` is the number of root keys, whose files may
    /// be kept elsewhere.
    pub(super) fn files(&self, whose: Whose, roots: usize) -> Vec<PathBuf> {
        match whose {
            Whose::Root => (1..=roots).map(|number| self.root(number)).collect(),
            Whose::Release => vec![self.release()],
            Whose::Online => vec![self.online()],
        }
    }

    /// Generates pending keys for a role, next to the keys that are currently in use.
    pub(super) fn renew(&self, whose: Whose, roots: usize) -> Result<Vec<KeyFile>> {
        let made = |path: PathBuf| {
            let path = path.with_extension(NEW);
            // A pending key left by an interrupted run is in no root metadata yet, so it can be
            // replaced.
            if path.exists() {
                fs::remove_file(&path)
                    .map_err(|source| PublishError::File { path: path.clone(), source })?;
            }
            Ok(KeyFile::create(&path)?)
        };
        self.files(whose, roots).into_iter().map(made).collect()
    }

    /// Replaces the old key files with the pending keys that `root` lists.
    pub fn adopt(&self, root: &Root) -> Result<()> {
        for whose in [Whose::Root, Whose::Release, Whose::Online] {
            for path in self.files(whose, count(root, RoleType::Root)) {
                let new = path.with_extension(NEW);
                if new.exists() && is_named(root, whose, &KeyFile::at(&new))? {
                    fs::rename(&new, &path)
                        .map_err(|source| PublishError::File { path: new, source })?;
                }
            }
        }
        Ok(())
    }
}

/// Returns the number of keys that the root metadata assigns to a role.
pub(super) fn count(root: &Root, role: RoleType) -> usize {
    root.roles.get(&role).map_or(0, |keys| keys.keyids.len())
}

fn is_named(root: &Root, whose: Whose, file: &KeyFile) -> Result<bool> {
    let (id, _) = public(file)?;
    let names = |role: &RoleType| {
        root.roles.get(role).is_some_and(|keys| keys.keyids.iter().any(|known| hex(known) == id))
    };
    Ok(whose.roles().iter().all(names))
}

/// Returns a key's TUF key id, and its public key as JSON for the root metadata.
fn public(file: &KeyFile) -> Result<(String, Value)> {
    let wrong = |said: String| PublishError::Sign { what: "root", said };
    let public = file.public()?;
    let id = public.key_id().map_err(|error| wrong(chain(&error)))?;
    let value = serde_json::to_value(public).map_err(|error| wrong(chain(&error)))?;
    Ok((hex(&id), value))
}

/// Builds version 1 of the root metadata from a channel's newly generated keys.
pub(super) fn first(
    roots: &[KeyFile],
    threshold: u64,
    keys: &Keys,
    expires: Timestamp,
) -> Result<Root> {
    let mut root = json!({
        "_type": "root", "spec_version": SPEC, "version": 1, "expires": stamp(expires),
        "consistent_snapshot": true, "keys": Map::new(), "roles": Map::new(),
    });
    name(&mut root, Whose::Root, roots, threshold)?;
    name(&mut root, Whose::Release, &[KeyFile::at(&keys.release())], 1)?;
    name(&mut root, Whose::Online, &[KeyFile::at(&keys.online())], 1)?;
    role(root)
}

/// Makes `files` the only keys for the TUF roles of `key_role` in the root metadata.
pub(super) fn name(
    root: &mut Value,
    whose: Whose,
    files: &[KeyFile],
    threshold: u64,
) -> Result<()> {
    let mut ids = Vec::new();
    for file in files {
        let (id, key) = public(file)?;
        root["keys"][&id] = key;
        ids.push(id);
    }
    for role in whose.roles() {
        root["roles"][role.to_string()] = json!({ "keyids": ids, "threshold": threshold });
    }
    Ok(())
}
