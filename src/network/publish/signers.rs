//! Manages the key files in a channel directory, and builds the initial TUF root metadata that
//! lists them.

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use jiff::Timestamp;
use lockkeeper_channel::metadata::{LIFETIME_FIELD, ONLINE_RELEASE_KEY_FIELD};
use lockkeeper_core::{digest::encode_hex, error::format_error_chain};
use lockkeeper_releases::{routine_report::ROUTINE_SETTINGS_FILE, signatures::SigningKeyRole};
use serde_json::{Map, Value, json};
use tough::schema::{RoleType, Root};

use super::{
    error::{PublishError, PublishResult},
    signing::{TUF_SPEC_VERSION, format_tuf_time, tuf_role_from_json},
};
use crate::keys::SigningKeyFile;

/// Returns the TUF roles that a kind of key signs for.
const fn tuf_roles(role: SigningKeyRole) -> &'static [RoleType] {
    match role {
        SigningKeyRole::Root => &[RoleType::Root],
        SigningKeyRole::Release => &[RoleType::Targets],
        SigningKeyRole::Online => &[RoleType::Snapshot, RoleType::Timestamp],
    }
}

/// The `keys` subdirectory of a channel directory.
pub(super) struct SigningKeyDirectory(PathBuf);

/// The file extension of a new key until the root metadata that lists it is written.
const PENDING_KEY_EXTENSION: &str = "new";

impl SigningKeyDirectory {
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

    pub fn trusted_root_path(&self) -> PathBuf {
        self.0.join("1.root.json")
    }

    /// Has `root` say that the release key is online, if the directory is set up for the timer.
    pub(super) fn declare_online_release_key(&self, root: &mut Value) {
        if self.0.with_file_name(ROUTINE_SETTINGS_FILE).exists() {
            root[ONLINE_RELEASE_KEY_FIELD] = json!(true);
        }
    }

    /// Returns the paths of a role's key files. `roots` is the number of root keys, whose files may
    /// be kept elsewhere.
    pub(super) fn key_paths(&self, key_role: SigningKeyRole, roots: usize) -> Vec<PathBuf> {
        match key_role {
            SigningKeyRole::Root => (1..=roots).map(|number| self.root_key_path(number)).collect(),
            SigningKeyRole::Release => vec![self.release_key_path()],
            SigningKeyRole::Online => vec![self.online_key_path()],
        }
    }

    /// Generates pending keys for a role, next to the keys that are currently in use.
    pub(super) fn generate_pending_keys(
        &self,
        key_role: SigningKeyRole,
        roots: usize,
    ) -> PublishResult<Vec<SigningKeyFile>> {
        let generate = |path: PathBuf| {
            let path = path.with_extension(PENDING_KEY_EXTENSION);
            // A pending key left by an interrupted run is in no root metadata yet, so it can be
            // replaced.
            if path.exists() {
                fs::remove_file(&path).map_err(PublishError::file(&path))?;
            }
            Ok(SigningKeyFile::generate(&path)?)
        };
        self.key_paths(key_role, roots).into_iter().map(generate).collect()
    }

    /// Replaces the old key files with the pending keys that `root` lists.
    pub fn activate_pending_keys(&self, root: &Root) -> PublishResult<()> {
        for key_role in SigningKeyRole::ALL {
            for path in self.key_paths(key_role, count_role_keys(root, RoleType::Root)) {
                let new = path.with_extension(PENDING_KEY_EXTENSION);
                if new.exists()
                    && is_key_in_root_metadata(root, key_role, &SigningKeyFile::new(&new))?
                {
                    fs::rename(&new, &path).map_err(PublishError::file(&new))?;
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

fn is_key_in_root_metadata(
    root: &Root,
    key_role: SigningKeyRole,
    file: &SigningKeyFile,
) -> PublishResult<bool> {
    let (id, _) = tuf_key_id_and_json(file)?;
    let names = |role: &RoleType| {
        root.roles
            .get(role)
            .is_some_and(|keys| keys.keyids.iter().any(|known| encode_hex(known) == id))
    };
    Ok(tuf_roles(key_role).iter().all(names))
}

/// Returns a key's TUF key id, and its public key as JSON for the root metadata.
fn tuf_key_id_and_json(file: &SigningKeyFile) -> PublishResult<(String, Value)> {
    let sign_error = |detail: String| PublishError::Sign { subject: "root", detail };
    let public = file.public_key()?;
    let id = public.key_id().map_err(|error| sign_error(format_error_chain(&error)))?;
    let value =
        serde_json::to_value(public).map_err(|error| sign_error(format_error_chain(&error)))?;
    Ok((encode_hex(&id), value))
}

/// Builds version 1 of the root metadata from a channel's newly generated keys.
pub(super) fn build_initial_root_metadata(
    roots: &[SigningKeyFile],
    threshold: u64,
    keys: &SigningKeyDirectory,
    now: Timestamp,
    lifetime: Duration,
) -> PublishResult<Root> {
    let mut root = json!({
        "_type": "root", "spec_version": TUF_SPEC_VERSION, "version": 1, "expires": format_tuf_time(now + lifetime),
        LIFETIME_FIELD: lifetime.as_secs(),        "consistent_snapshot": true, "keys": Map::new(), "roles": Map::new(),
    });
    keys.declare_online_release_key(&mut root);
    assign_role_keys(&mut root, SigningKeyRole::Root, roots, threshold)?;
    for (key_role, path) in [
        (SigningKeyRole::Release, keys.release_key_path()),
        (SigningKeyRole::Online, keys.online_key_path()),
    ] {
        assign_role_keys(&mut root, key_role, &[SigningKeyFile::new(&path)], 1)?;
    }
    tuf_role_from_json(root)
}

/// Makes `files` the only keys for the TUF roles of `key_role` in the root metadata.
pub(super) fn assign_role_keys(
    root: &mut Value,
    key_role: SigningKeyRole,
    files: &[SigningKeyFile],
    threshold: u64,
) -> PublishResult<()> {
    let mut ids = Vec::new();
    for file in files {
        let (id, key) = tuf_key_id_and_json(file)?;
        root["keys"][&id] = key;
        ids.push(id);
    }
    for role in tuf_roles(key_role) {
        root["roles"][role.to_string()] = json!({ "keyids": ids, "threshold": threshold });
    }
    Ok(())
}
