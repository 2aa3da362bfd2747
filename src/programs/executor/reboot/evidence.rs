//! The `RebootEvidence` method: determines whether installed packages, a kernel trial, a snapshot
//! rollback or a system image need a reboot to take effect.

pub use lockkeeper_core::health::combine_evidence;
use lockkeeper_core::{error::format_error_chain, health::Evidence, reboot::reason::RebootReason};
use lockkeeper_host::{layout::SystemPathLayout, volatile_root};
use lockkeeper_images::image_plan;

use super::kernel_trial;
use crate::package_manager;

/// Determines whether a reboot is needed. Queries the package manager, and compares the running
/// root file system and system image with those of the next boot.
pub async fn reboot_evidence(layout: &SystemPathLayout) -> Evidence {
    if let Some(why) = volatile_root::find_in_memory_package_dir(layout) {
        // A volatile system would request the same reboot after every boot, with no record of the
        // previous one.
        return Evidence::Unknown { why: why.to_string() };
    }
    let packages = match package_manager::detect_package_manager(layout) {
        Ok(manager) => manager.reboot_evidence().await,
        Err(error) => Evidence::Unknown { why: format_error_chain(&error) },
    };
    let kernel_trial = kernel_trial_evidence(layout, &packages);
    combine_evidence([
        packages,
        kernel_trial,
        snapshot_rollback_evidence(layout).await,
        image_plan::pending_rollback_reboot_evidence(layout),
    ])
}

/// Reports a reboot that a kernel trial needs, unless the `packages` already name the new kernel.
fn kernel_trial_evidence(layout: &SystemPathLayout, packages: &Evidence) -> Evidence {
    let is_kernel =
        |reason: &String| matches!(RebootReason::parse(reason), RebootReason::Kernel { .. });
    if matches!(packages, Evidence::Yes { reasons } if reasons.iter().any(is_kernel)) {
        return Evidence::No;
    }
    match kernel_trial::reboot_reason(layout) {
        Ok(None) => Evidence::No,
        Ok(Some(reason)) => Evidence::Yes { reasons: vec![reason] },
        Err(error) => Evidence::Unknown { why: format_error_chain(&error) },
    }
}

/// Returns whether the next boot starts another root snapshot or system image. The state of the
/// current packages is then irrelevant to that boot.
pub(crate) async fn next_boot_switches_root(layout: &SystemPathLayout) -> bool {
    let switches = |evidence| matches!(evidence, Evidence::Yes { .. });
    switches(image_plan::pending_rollback_reboot_evidence(layout))
        || switches(snapshot_rollback_evidence(layout).await)
}

/// Reports a needed reboot if a snapshot rollback is pending, because it takes effect only at the
/// next boot.
async fn snapshot_rollback_evidence(layout: &SystemPathLayout) -> Evidence {
    match lockkeeper_snapshots::snapshot_rollback_awaiting_reboot(layout).await {
        Ok(None) => Evidence::No,
        Ok(Some(plan)) => Evidence::Yes {
            reasons: vec![format!("the root from before plan {plan} waits for the next boot")],
        },
        Err(error) => Evidence::Unknown { why: format_error_chain(&error) },
    }
}
