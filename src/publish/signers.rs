//! The keys that sign a channel, and the first root that names them.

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

/// Whose keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Whose {
    /// The root's own.
    Root,
    /// The one that signs releases and listings.
    Release,
    /// The one that signs what is the newest.
    Online,
}

impl Whose {
    /// The roles that these keys sign for.
    fn roles(self) -> &'static [RoleType] {
        match self {
            Self::Root => &[RoleType::Root],
            Self::Release => &[RoleType::Targets],
            Self::Online => &[RoleType::Snapshot, RoleType::Timestamp],
        }
    }
}

/// Where the keys of a folder are.
pub(super) struct Keys(PathBuf);

/// What a key's file is called before the root that names it is written.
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

    /// The files of some keys; of the root's, those that are here.
    pub(super) fn files(&self, whose: Whose, roots: usize) -> Vec<PathBuf> {
        match whose {
            Whose::Root => (1..=roots).map(|number| self.root(number)).collect(),
            Whose::Release => vec![self.release()],
            Whose::Online => vec![self.online()],
        }
    }

    /// Makes new keys, beside those that sign by now.
    pub(super) fn renew(&self, whose: Whose, roots: usize) -> Result<Vec<KeyFile>> {
        let made = |path: PathBuf| {
            let path = path.with_extension(NEW);
            // Left by somebody who was interrupted: nobody knows it yet.
            if path.exists() {
                fs::remove_file(&path)
                    .map_err(|source| PublishError::File { path: path.clone(), source })?;
            }
            Ok(KeyFile::create(&path)?)
        };
        self.files(whose, roots).into_iter().map(made).collect()
    }

    /// Puts new keys into the place of the old ones, once a root names them.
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

/// How many keys a role has.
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

/// A key's id and what stands in a root.
fn public(file: &KeyFile) -> Result<(String, Value)> {
    let wrong = |said: String| PublishError::Sign { what: "root", said };
    let public = file.public()?;
    let id = public.key_id().map_err(|error| wrong(chain(&error)))?;
    let value = serde_json::to_value(public).map_err(|error| wrong(chain(&error)))?;
    Ok((hex(&id), value))
}

/// The first root of a folder whose keys are made.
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

/// Has these keys sign for those roles, and no others.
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
