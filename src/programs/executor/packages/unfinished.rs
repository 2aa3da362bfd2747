//! The `UnfinishedPackages` method: detects a running package manager or an interrupted installation.
//! Checked before the node is drained, and again before a reboot is requested.

use std::{collections::BTreeSet, path::PathBuf};

use lockkeeper_core::{
    digest::encode_hex,
    error::format_error_chain,
    packages::unfinished::{PackageRebootObstacle, UnfinishedPackages},
    time::BootId,
};
use lockkeeper_host::{clock, layout::SystemPathLayout, state_file};
use lockkeeper_packages::{
    PackageDbStatus,
    db_status::{HalfInstalledPackage, PackageDbLastWrite},
};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::{context::ExecutorContext, error::WorkloadError, package_manager, reboot::evidence};

const PACKAGE_HISTORY_SCHEMA_VERSION: u32 = 1;
/// For this many seconds after another program has changed packages, more changes may follow, so a
/// reboot that only a package requests is postponed.
const PACKAGE_CHANGE_QUIET_PERIOD_SECS: u64 = 300;

/// The stored list of broken packages, used to tell which were already broken in an earlier boot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct BrokenPackageHistory {
    schema: u32,
    /// The boot in which the packages were last inspected.
    boot: BootId,
    /// The packages that were broken at the last inspection.
    broken: BTreeSet<String>,
    /// The broken packages that were already broken before that boot, and so did not prevent it.
    outlived: BTreeSet<String>,
}

/// Identifies the last package change that lockkeeper itself made.
#[derive(Serialize, Deserialize)]
struct OwnPackageChange {
    schema: u32,
    mark: String,
}

fn broken_package_history_path(layout: &SystemPathLayout) -> PathBuf {
    layout.state_dir().join("broken.json")
}

fn own_package_change_path(layout: &SystemPathLayout) -> PathBuf {
    layout.state_dir().join("own-change.json")
}

/// Reports running package managers, broken packages and recent package changes, and stores the
/// list of broken packages.
pub async fn inspect_package_state(
    context: &ExecutorContext,
) -> Result<UnfinishedPackages, WorkloadError> {
    let layout = &context.layout;
    let condition = package_manager::package_db_status(layout).await?;
    if condition.lock_holder.is_some() {
        return find_unfinished_package_work(context, condition).await;
    }
    let changed =
        condition.changed.as_ref().and_then(|changed| secs_since_external_change(layout, changed));
    let installed = installed_packages_hash(layout).await;
    Ok(UnfinishedPackages {
        changed,
        installed,
        ..find_unfinished_package_work(context, condition).await?
    })
}

/// Returns why the state of the packages forbids any reboot now, including a manual one.
pub(crate) async fn find_package_reboot_blocker(
    context: &ExecutorContext,
) -> Result<Option<PackageRebootObstacle>, WorkloadError> {
    let condition = package_manager::package_db_status(&context.layout).await?;
    Ok(find_unfinished_package_work(context, condition).await?.reboot_obstacle())
}

/// Reports a running package manager, or else the packages whose installation is incomplete.
async fn find_unfinished_package_work(
    context: &ExecutorContext,
    condition: PackageDbStatus,
) -> Result<UnfinishedPackages, WorkloadError> {
    if condition.lock_holder.is_some() {
        return Ok(UnfinishedPackages {
            lock_holder: condition.lock_holder,
            ..UnfinishedPackages::default()
        });
    }
    // Broken packages do not matter if the next boot starts another system, which has its own
    // packages.
    if evidence::next_boot_switches_root(&context.layout).await {
        return Ok(UnfinishedPackages::default());
    }
    let (broken, outlived) = classify_broken_packages(context, condition).await?;
    Ok(UnfinishedPackages { broken, broken_before_boot: outlived, ..UnfinishedPackages::default() })
}

/// Splits the broken packages into those that block a reboot and those that the machine has already
/// booted with.
async fn classify_broken_packages(
    context: &ExecutorContext,
    condition: PackageDbStatus,
) -> Result<(Vec<String>, Vec<String>), WorkloadError> {
    let file = broken_package_history_path(&context.layout);
    let before: Option<BrokenPackageHistory> =
        state_file::read_state_file(&file, PACKAGE_HISTORY_SCHEMA_VERSION)?;
    if condition.broken.is_empty() && !condition.interrupted && before.is_none() {
        return Ok((Vec::new(), Vec::new()));
    }
    let now = updated_broken_package_history(
        before.as_ref(),
        context.systemd.current_boot_id().await?,
        &condition.broken,
    );
    if before.as_ref() != Some(&now) {
        state_file::write_state_file(&file, &now)?;
    }
    let outlived =
        |broken: &HalfInstalledPackage| !broken.affects_boot && now.outlived.contains(&broken.text);
    let (outlived, broken): (Vec<_>, Vec<_>) = condition.broken.into_iter().partition(outlived);
    let texts = |broken: Vec<HalfInstalledPackage>| broken.into_iter().map(|broken| broken.text);
    let interrupted = condition.interrupted.then(|| "dpkg was interrupted".to_owned());
    Ok((interrupted.into_iter().chain(texts(broken)).collect(), texts(outlived).collect()))
}

fn updated_broken_package_history(
    before: Option<&BrokenPackageHistory>,
    boot: BootId,
    broken: &[HalfInstalledPackage],
) -> BrokenPackageHistory {
    let broken: BTreeSet<String> = broken.iter().map(|broken| broken.text.clone()).collect();
    let known = before.map(|before| {
        if before.boot.is_same_kernel_boot(&boot) { &before.outlived } else { &before.broken }
    });
    let outlived = known.map_or_else(BTreeSet::new, |known| known & &broken);
    BrokenPackageHistory { schema: PACKAGE_HISTORY_SCHEMA_VERSION, boot, broken, outlived }
}

/// Returns the seconds since another program changed packages, if that was within the quiet period.
/// If the clock has been changed since, the change counts as old.
fn secs_since_external_change(
    layout: &SystemPathLayout,
    changed: &PackageDbLastWrite,
) -> Option<u64> {
    let ours = load_own_package_change(layout);
    let since = clock::wall_clock_now().as_second().abs_diff(changed.at);
    (since < PACKAGE_CHANGE_QUIET_PERIOD_SECS
        && ours.is_none_or(|ours| ours.mark != changed.fingerprint))
    .then_some(since)
}

fn load_own_package_change(layout: &SystemPathLayout) -> Option<OwnPackageChange> {
    state_file::read_state_file(&own_package_change_path(layout), PACKAGE_HISTORY_SCHEMA_VERSION)
        .unwrap_or_default()
}

/// Returns whether another program has changed packages since lockkeeper's last transaction ended, and has finished.
pub(super) async fn has_another_program_changed_packages(layout: &SystemPathLayout) -> bool {
    let status = package_manager::package_db_status(layout).await.ok();
    let changed =
        status.filter(|status| status.lock_holder.is_none()).and_then(|status| status.changed);
    changed
        .zip(load_own_package_change(layout))
        .is_some_and(|(now, ours)| now.fingerprint != ours.mark)
}

/// Call this before a transaction. If that is killed, its changes must not look like another program's.
pub(super) fn forget_own_package_change(layout: &SystemPathLayout) {
    let _ = std::fs::remove_file(own_package_change_path(layout));
}

/// Records the latest package change as lockkeeper's own, so that it does not start a quiet period.
pub(crate) async fn record_own_package_change(layout: &SystemPathLayout) {
    let noted = match package_manager::package_db_status(layout).await {
        Ok(PackageDbStatus {
            changed: Some(PackageDbLastWrite { fingerprint: mark, .. }), ..
        }) => state_file::write_state_file(
            &own_package_change_path(layout),
            &OwnPackageChange { schema: PACKAGE_HISTORY_SCHEMA_VERSION, mark },
        ),
        Ok(_) => Ok(()),
        Err(error) => {
            return tracing::warn!(
                "cannot inspect the state of the packages: {}",
                format_error_chain(&error)
            );
        }
    };
    if let Err(error) = noted {
        tracing::warn!("cannot record the end of the transaction: {}", format_error_chain(&error));
    }
}

/// Returns a hash of all installed package versions, or `None` while a package is broken.
async fn installed_packages_hash(layout: &SystemPathLayout) -> Option<String> {
    let versions =
        package_manager::detect_package_manager(layout).ok()?.installed_versions().await.ok()?;
    let mut hash = Sha256::new();
    for (name, version) in versions {
        hash.update(format!("{name}={version}\n"));
    }
    Some(encode_hex(&hash.finalize()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_packages_broken_before_the_current_boot_count_as_outlived() {
        let package =
            |text: &str| HalfInstalledPackage { text: text.to_owned(), affects_boot: false };
        let mut history = None;
        for (boot, broken, outlived) in [
            ("a", "old kernel", None),
            ("a", "old kernel", None),
            // A soft-reboot keeps the kernel, so it does not prove that the machine can boot.
            ("a+1", "old kernel", None),
            ("b", "old new", Some("old")),
            ("b", "old new", Some("old")),
            ("b", "new", None),
        ] {
            let broken: Vec<_> = broken.split(' ').map(package).collect();
            let now =
                updated_broken_package_history(history.as_ref(), BootId(boot.to_owned()), &broken);
            assert_eq!(now.outlived, outlived.map(str::to_owned).into_iter().collect(), "{now:?}");
            history = Some(now);
        }
    }
}
