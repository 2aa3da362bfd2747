//! Renews a channel's TUF root metadata, which assigns keys to roles, and rotates keys.

use std::path::PathBuf;

use jiff::Timestamp;
use lockkeeper_channel::metadata::LIFETIME_FIELD;
use lockkeeper_core::error::format_error_chain;
use lockkeeper_releases::signatures::SigningKeyRole;
use serde_json::{Value, json};
use tough::schema::{KeyHolder, RoleType, Root, Signed};

use super::{
    error::{PublishError, PublishResult},
    publisher::ChannelPublisher,
    signers::{SigningKeyDirectory, assign_role_keys, count_role_keys},
    signing::{
        format_tuf_time, sign_metadata, tuf_metadata_path, tuf_role_from_json, write_published_file,
    },
};
use crate::keys::SigningKeyFile;

impl ChannelPublisher {
    /// Signs new root metadata with a full lifetime, and returns its version. Generates new keys
    /// for the roles in `replace`, and re-signs the metadata that their old keys signed.
    /// `extra_root_keys` lists root key files outside the channel directory.
    ///
    /// # Errors
    /// Fails if fewer root keys are available than the threshold requires, or if a file cannot be
    /// written.
    pub async fn renew_root_metadata(
        &mut self,
        replace: &[SigningKeyRole],
        extra_root_keys: &[PathBuf],
        now: Timestamp,
    ) -> PublishResult<u64> {
        let keys = SigningKeyDirectory::new(&self.dir);
        let old = self.root.signed.clone();
        let roots = count_role_keys(&old, RoleType::Root);
        let local_keys =
            keys.key_paths(SigningKeyRole::Root, roots).into_iter().filter(|path| path.exists());
        let signers: Vec<SigningKeyFile> = local_keys
            .map(|path| SigningKeyFile::new(&path))
            .chain(extra_root_keys.iter().map(|path| SigningKeyFile::on_removable_media(path)))
            .collect();
        let version = old.version.get() + 1;
        let mut next = serde_json::to_value(&old).unwrap_or_default();
        next["_type"] = json!("root");
        next["version"] = json!(version);
        next["expires"] = json!(format_tuf_time(now + self.lifetimes.root));
        next[LIFETIME_FIELD] = json!(self.lifetimes.root.as_secs());
        let before = next.clone();
        keys.declare_online_release_key(&mut next);
        // Earlier roots let their release key vouch for packages, and machines that join later start from those.
        let is_retired = next != before && !replace.contains(&SigningKeyRole::Release);
        let mut new_signers = signers.clone();
        for key_role in replace.iter().chain(is_retired.then_some(&SigningKeyRole::Release)) {
            let new_keys = keys.generate_pending_keys(*key_role, roots)?;
            let threshold = match key_role {
                SigningKeyRole::Root => root_signature_threshold(&old),
                SigningKeyRole::Release | SigningKeyRole::Online => 1,
            };
            assign_role_keys(&mut next, *key_role, &new_keys, threshold)?;
            if *key_role == SigningKeyRole::Root {
                new_signers = new_keys;
            }
        }
        remove_unused_tuf_keys(&mut next);
        let next: Root = tuf_role_from_json(next)?;
        let by_old =
            sign_metadata("root", next.clone(), &KeyHolder::Root(old.clone()), &signers).await?;
        let by_new =
            sign_metadata("root", next.clone(), &KeyHolder::Root(next.clone()), &new_signers)
                .await?;
        check_signature_threshold(&old, by_old.signed())?;
        check_signature_threshold(&next, by_new.signed())?;
        let old_signatures = by_old.signed().signatures.clone();
        let both = by_new.add_old_signatures(old_signatures).map_err(|error| {
            PublishError::Sign { subject: "root", detail: format_error_chain(&error) }
        })?;
        write_published_file(
            &tuf_metadata_path(&self.dir, &format!("{version}.root.json")),
            both.buffer(),
        )?;
        self.root = both.signed().clone();
        keys.activate_pending_keys(&self.root.signed)?;
        self.refresh_signatures(now).await?;
        Ok(version)
    }
}

fn root_signature_threshold(root: &Root) -> u64 {
    root.roles.get(&RoleType::Root).map_or(1, |keys| keys.threshold.get())
}

/// Checks that `signed` has as many signatures as the threshold of `root` requires.
fn check_signature_threshold(root: &Root, signed: &Signed<Root>) -> PublishResult<()> {
    let (have, need) = (signed.signatures.len(), root_signature_threshold(root));
    if have as u64 >= need {
        return Ok(());
    }
    Err(PublishError::TooFewRootKeys { have, need })
}

/// Removes the keys that no role uses from root metadata.
fn remove_unused_tuf_keys(root: &mut Value) {
    let mut used = Vec::new();
    for role in root["roles"].as_object().into_iter().flatten() {
        used.extend(role.1["keyids"].as_array().into_iter().flatten().cloned());
    }
    if let Some(keys) = root["keys"].as_object_mut() {
        keys.retain(|id, _| used.iter().any(|used| used == id));
    }
}
