//! Detects that the machine is being upgraded to another release of its distribution. The result of
//! the previous detection is stored next to the plans.

use std::collections::{BTreeMap, BTreeSet};

use lockkeeper_core::packages::{deb_version, origin::AptArchiveIdentity};
use lockkeeper_host::{layout::SystemPathLayout, os_release::read_distribution, state_file};
use lockkeeper_packages::durable;
use lockkeeper_selection::upgrade::{
    DISTRO_RELEASE_STATE_SCHEMA, DistroReleaseComparison, DistroReleaseState, DistroUpgrade,
    UpgradeProgressCounts,
};

use super::{AptError, installed, releases, repair};

/// Returns the release upgrade in progress, if any, judging by the sources in the private lists.
/// Stores the result for the next call.
pub async fn detect_distribution_upgrade(
    layout: &SystemPathLayout,
) -> Result<Option<DistroUpgrade>, AptError> {
    let before = load_distribution_upgrade_state(layout)?;
    let sources: Vec<_> =
        releases::query_configured_archives(layout).await?.into_values().collect();
    let observation =
        DistroReleaseComparison::new(before.clone(), &read_distribution(layout), &sources);
    let (ages, unfinished) = match observation.possible_upgrade_targets() {
        Some(to) => (
            count_packages_in_target_releases(layout, to).await?,
            repair::has_unfinished_dpkg_work(layout).await?,
        ),
        None => (UpgradeProgressCounts::default(), false),
    };
    let now = observation.into_state(ages, unfinished);
    if before.as_ref() != Some(&now) {
        store_distribution_upgrade_state(layout, &now)?;
    }
    Ok(now.upgrade_in_progress().cloned())
}

/// Loads the stored result of the last release upgrade detection, or `None` if there has been none.
pub fn load_distribution_upgrade_state(
    layout: &SystemPathLayout,
) -> Result<Option<DistroReleaseState>, AptError> {
    Ok(state_file::read_state_file(
        &layout.distribution_release_state_path(),
        DISTRO_RELEASE_STATE_SCHEMA,
    )?)
}

/// Stores the result of a release upgrade detection.
pub fn store_distribution_upgrade_state(
    layout: &SystemPathLayout,
    memory: &DistroReleaseState,
) -> Result<(), AptError> {
    durable::create_dir(&layout.package_plans_dir())?;
    Ok(state_file::write_state_file(&layout.distribution_release_state_path(), memory)?)
}

/// Counts the installed packages that already come from the releases in `to`, and those for which
/// these releases have a newer version.
async fn count_packages_in_target_releases(
    layout: &SystemPathLayout,
    to: &BTreeSet<String>,
) -> Result<UpgradeProgressCounts, AptError> {
    let installed = installed::query_dpkg_packages(layout).await?;
    let present = installed.into_iter().filter(|package| !package.is_absent());
    let present: BTreeMap<(String, String), String> =
        present.map(|package| ((package.name, package.arch), package.version)).collect();
    let names = present.keys().map(|(name, arch)| format!("{name}:{arch}"));
    let policy = releases::query_apt_policy(layout, names).await?;
    let upgrade = DistroUpgrade { to: to.clone(), ..DistroUpgrade::default() };
    let is_in_new_release = |found: &[AptArchiveIdentity]| {
        found.iter().any(|release| upgrade.is_target_archive(release))
    };
    let mut ages = UpgradeProgressCounts::default();
    for ((name, arch), version) in &present {
        let newest = policy.candidate(name, arch).unwrap_or_default();
        if is_in_new_release(policy.archives_offering_version(name, arch, version)) {
            ages.current += 1;
        } else if is_in_new_release(policy.archives_offering_version(name, arch, newest))
            && deb_version::compare_deb_versions(newest, version).is_gt()
        {
            ages.add_older(version, newest);
        }
    }
    Ok(ages)
}
