//! Detects that the machine is being upgraded to another release of its distribution. The result of
//! the previous detection is stored next to the plans.

use std::collections::{BTreeMap, BTreeSet};

use lockkeeper_core::packages::{
    choice::{
        ArchiveRelease,
        upgrade::{ReleaseComparison, ReleaseState, ReleaseUpgrade, SCHEMA, VersionCounts},
    },
    deb_version,
};
use lockkeeper_host::{layout::Layout, os_release::read_distribution, state_file};

use super::{AptError, durable, installed, releases, repair};

/// Returns the release upgrade in progress, if any, judging by the sources in the private lists.
/// Stores the result for the next call.
pub async fn detect_upgrade(layout: &Layout) -> Result<Option<ReleaseUpgrade>, AptError> {
    let before = load_state(layout)?;
    let sources: Vec<_> = releases::query_sources(layout).await?.into_values().collect();
    let observation = ReleaseComparison::new(before.clone(), &read_distribution(layout), &sources);
    let (ages, unfinished) = match observation.possible_targets() {
        Some(to) => {
            (compare_with_releases(layout, to).await?, repair::has_unfinished_work(layout).await?)
        }
        None => (VersionCounts::default(), false),
    };
    let now = observation.into_state(ages, unfinished);
    if before.as_ref() != Some(&now) {
        store_state(layout, &now)?;
    }
    Ok(now.upgrade().cloned())
}

/// Loads the stored result of the last release upgrade detection, or `None` if there has been none.
pub fn load_state(layout: &Layout) -> Result<Option<ReleaseState>, AptError> {
    Ok(state_file::read(&layout.release_state_path(), SCHEMA)?)
}

/// Stores the result of a release upgrade detection.
pub fn store_state(layout: &Layout, memory: &ReleaseState) -> Result<(), AptError> {
    durable::create_dir(&layout.plans_dir())?;
    Ok(state_file::write(&layout.release_state_path(), memory)?)
}

/// Counts the installed packages that already come from the releases in `to`, and those for which
/// these releases have a newer version.
async fn compare_with_releases(
    layout: &Layout,
    to: &BTreeSet<String>,
) -> Result<VersionCounts, AptError> {
    let installed = installed::query_packages(layout).await?;
    let present = installed.into_iter().filter(|package| !package.is_absent());
    let present: BTreeMap<(String, String), String> =
        present.map(|package| ((package.name, package.arch), package.version)).collect();
    let names = present.keys().map(|(name, arch)| format!("{name}:{arch}"));
    let policy = releases::query_policy(layout, names).await?;
    let upgrade = ReleaseUpgrade { to: to.clone(), ..ReleaseUpgrade::default() };
    let is_in_new_release =
        |found: &[ArchiveRelease]| found.iter().any(|release| upgrade.is_target_archive(release));
    let mut ages = VersionCounts::default();
    for ((name, arch), version) in &present {
        let newest = policy.candidate(name, arch).unwrap_or_default();
        if is_in_new_release(policy.releases(name, arch, version)) {
            ages.current += 1;
        } else if is_in_new_release(policy.releases(name, arch, newest))
            && deb_version::compare(newest, version).is_gt()
        {
            ages.add_older(version, newest);
        }
    }
    Ok(ages)
}
