//! Renews a channel's TUF root metadata, which assigns keys to roles, and rotates keys.

use std::path::PathBuf;

use jiff::Timestamp;
use lockkeeper_core::error::chain;
use serde_json::{Value, json};
use tough::schema::{KeyHolder, RoleType, Root, Signed};

use super::{
    Publisher,
    error::{PublishError, Result},
    signers::{Keys, Whose, count, name},
    signing::{metadata, role, sign, stamp, write},
};
use crate::keys::KeyFile;

impl Publisher {
    /// Signs new root metadata with a full lifetime, and returns its version. Generates new keys
    /// for the roles in `replace`, and re-signs the metadata that their old keys signed.
    /// `extra_root_keys` lists root key files outside the channel directory.
    ///
    /// # Errors
    /// Fails if fewer root keys are available than the threshold requires, or if a file cannot be
    /// written.
    pub async fn renew_root(
        &mut self,
        replace: &[Whose],
        more: &[PathBuf],
        now: Timestamp,
    ) -> Result<u64> {
        let keys = Keys::of(&self.folder);
        let old = self.root.signed.clone();
        let roots = count(&old, RoleType::Root);
        let here = keys.files(Whose::Root, roots).into_iter().filter(|path| path.exists());
        let signers: Vec<KeyFile> =
            here.chain(more.iter().cloned()).map(|path| KeyFile::at(&path)).collect();
        let version = old.version.get() + 1;
        let mut next = serde_json::to_value(&old).unwrap_or_default();
        next["_type"] = json!("root");
        next["version"] = json!(version);
        next["expires"] = json!(stamp(now + self.lifetimes.root));
        let mut new_signers = signers.clone();
        for whose in replace {
            let made = keys.renew(*whose, roots)?;
            let threshold = match whose {
                Whose::Root => threshold(&old),
                Whose::Release | Whose::Online => 1,
            };
            name(&mut next, *whose, &made, threshold)?;
            if *whose == Whose::Root {
                new_signers = made;
            }
        }
        forget_unused(&mut next);
        let next: Root = role(next)?;
        let by_old = sign("root", next.clone(), &KeyHolder::Root(old.clone()), &signers).await?;
        let by_new =
            sign("root", next.clone(), &KeyHolder::Root(next.clone()), &new_signers).await?;
        enough(&old, by_old.signed())?;
        enough(&next, by_new.signed())?;
        let old_signatures = by_old.signed().signatures.clone();
        let both = by_new
            .add_old_signatures(old_signatures)
            .map_err(|error| PublishError::Sign { what: "root", said: chain(&error) })?;
        write(&metadata(&self.folder, &format!("{version}.root.json")), both.buffer())?;
        self.root = both.signed().clone();
        keys.adopt(&self.root.signed)?;
        if replace.contains(&Whose::Release) {
            self.commit(now).await?;
        } else {
            self.refresh(now).await?;
        }
        Ok(version)
    }
}

fn threshold(root: &Root) -> u64 {
    root.roles.get(&RoleType::Root).map_or(1, |keys| keys.threshold.get())
}

/// Checks that `signed` has as many signatures as the threshold of `root` requires.
fn enough(root: &Root, signed: &Signed<Root>) -> Result<()> {
    let (have, need) = (signed.signatures.len(), threshold(root));
    if have as u64 >= need {
        return Ok(());
    }
    Err(PublishError::TooFewRootKeys { have, need })
}

/// Removes the keys that no role uses from root metadata.
fn forget_unused(root: &mut Value) {
    let mut used = Vec::new();
    for role in root["roles"].as_object().into_iter().flatten() {
        used.extend(role.1["keyids"].as_array().into_iter().flatten().cloned());
    }
    if let Some(keys) = root["keys"].as_object_mut() {
        keys.retain(|id, _| used.iter().any(|used| used == id));
    }
}
