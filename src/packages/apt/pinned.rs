//! Finds updates that a pin on a package blocks (`apt_preferences(5)`). apt does not list them as
//! kept back, because it does not consider them updates.

use std::{collections::BTreeSet, fs, path::Path};

use lockkeeper_core::packages::{
    choice::{Code, KeptBack, Objection},
    deb_version,
};
use lockkeeper_host::layout::Layout;

use super::{
    AptError, hidden,
    installed::{self, Installed},
    releases,
};

/// Returns the updates that apt would install if their package had no pin. Pins on whole
/// repositories still apply: a version that is only in a low-priority repository is not an update.
pub(super) async fn find(layout: &Layout) -> Result<Vec<KeptBack>, AptError> {
    let (file, folder) = hidden::own(layout).await?;
    if is_empty(&file, &folder) {
        return Ok(Vec::new());
    }
    let installed = installed::query(layout).await?;
    let have: Vec<&Installed> = installed.iter().filter(|have| have.is_complete()).collect();
    let names: BTreeSet<String> = have.iter().map(|p| format!("{}:{}", p.name, p.arch)).collect();
    let known = releases::look_up(layout, names.into_iter()).await?;
    let update = |have: &&Installed| {
        let newer = |candidate: &&str| deb_version::compare(candidate, &have.version).is_gt();
        let version = known.unpinned(&have.name, &have.arch).filter(newer)?;
        if known.candidate(&have.name, &have.arch).is_some_and(|pinned| newer(&pinned)) {
            return None;
        }
        let text = "a pin in the system's apt preferences blocks it";
        Some(KeptBack {
            name: have.name.clone(),
            arch: have.arch.clone(),
            installed: Some(have.version.clone()),
            version: version.to_owned(),
            why: Objection::new(Code::Pinned, text),
            security: false,
        })
    };
    Ok(have.iter().filter_map(update).collect())
}

/// Returns whether the system has no apt preferences. That is true of most systems, and saves
/// querying the policy of every package.
fn is_empty(file: &Path, folder: &Path) -> bool {
    let has_some = |folder: &Path| fs::read_dir(folder).is_ok_and(|mut all| all.next().is_some());
    !file.exists() && !has_some(folder)
}
