//! Finds updates that a pin on a package blocks (`apt_preferences(5)`), or may block by now. apt
//! does not list them as kept back, because it does not consider them updates.

use std::{collections::BTreeSet, fs, path::Path};

use lockkeeper_core::{
    digest::encode_hex,
    packages::{
        deb_version,
        kept_back::{KeepBackCode, KeepBackReason, KeptBackPackage},
    },
};
use lockkeeper_host::layout::SystemPathLayout;
use sha2::{Digest, Sha256};

use super::{
    AptError, hidden,
    installed::{self, DpkgPackage},
    releases,
};

/// Returns the updates that apt would install if their package had no pin. Pins on whole
/// repositories still apply: a version that is only in a low-priority repository is not an update.
pub(super) async fn find_pinned_updates(
    layout: &SystemPathLayout,
) -> Result<Vec<KeptBackPackage>, AptError> {
    let (file, dir) = hidden::system_apt_preferences_paths(layout).await?;
    if has_no_apt_preferences(&file, &dir) {
        return Ok(Vec::new());
    }
    let installed = installed::query_dpkg_packages(layout).await?;
    let complete: Vec<&DpkgPackage> =
        installed.iter().filter(|current| current.is_complete()).collect();
    let names: BTreeSet<String> =
        complete.iter().map(|p| format!("{}:{}", p.name, p.arch)).collect();
    let policy = releases::query_apt_policy(layout, names.into_iter()).await?;
    let update = |current: &&DpkgPackage| {
        let newer = |candidate: &&str| {
            deb_version::compare_deb_versions(candidate, &current.version).is_gt()
        };
        let version = policy.unpinned_candidate(&current.name, &current.arch).filter(newer)?;
        if policy.candidate(&current.name, &current.arch).is_some_and(|pinned| newer(&pinned)) {
            return None;
        }
        let text = "a pin in the system's apt preferences blocks it";
        Some(current.kept_back(version, KeepBackReason::new(KeepBackCode::Pinned, text)))
    };
    Ok(complete.iter().filter_map(update).collect())
}

/// Returns a digest of the system's pins. An installation names exact versions, so it would
/// override a pin that the check did not see.
pub(super) async fn digest_of_pins(layout: &SystemPathLayout) -> Result<String, AptError> {
    let (file, dir) = hidden::system_apt_preferences_paths(layout).await?;
    let parts = fs::read_dir(&dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut digest = Sha256::new();
    for path in parts.chain([file]).filter(|path| path.is_file()).collect::<BTreeSet<_>>() {
        // The name decides whether apt reads a file, and in which order.
        digest.update(path.as_os_str().as_encoded_bytes());
        digest.update(Sha256::digest(fs::read(path).unwrap_or_default()));
    }
    Ok(encode_hex(&digest.finalize()))
}

/// Returns whether the system has no apt preferences. That is true of most systems, and saves
/// querying the policy of every package.
fn has_no_apt_preferences(file: &Path, dir: &Path) -> bool {
    let has_some = |dir: &Path| fs::read_dir(dir).is_ok_and(|mut all| all.next().is_some());
    !file.exists() && !has_some(dir)
}
