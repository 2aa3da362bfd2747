//! The `RebootEvidence` method: determines whether installed packages, a snapshot rollback or a
//! system image need a reboot to take effect.

pub use lockkeeper_core::workloads::health::combine;
use lockkeeper_core::{error::chain, workloads::health::Evidence};
use lockkeeper_host::{forgets, layout::Layout};
use lockkeeper_images::image_plan;
use lockkeeper_packages::{package_manager, snapshot};

/// Determines whether a reboot is needed. Queries the package manager, and compares the running
/// root file system and system image with those of the next boot.
pub async fn reboot_evidence(layout: &Layout) -> Evidence {
    if let Some(why) = forgets::volatile(layout) {
        // A volatile system would request the same reboot after every boot, with no record of the
        // previous one.
        return Evidence::Unknown { why: why.to_string() };
    }
    let packages = match package_manager::of(layout) {
        Ok(manager) => manager.reboot_evidence().await,
        Err(error) => Evidence::Unknown { why: chain(&error) },
    };
    combine([packages, root(layout).await, image_plan::evidence(layout)])
}

/// Returns whether the next boot starts another root snapshot or system image. The state of the
/// current packages is then irrelevant to that boot.
pub(crate) async fn leaves_packages(layout: &Layout) -> bool {
    let leaves = |evidence| matches!(evidence, Evidence::Yes { .. });
    leaves(image_plan::evidence(layout)) || leaves(root(layout).await)
}

/// Reports a needed reboot if a snapshot rollback is pending, because it takes effect only at the
/// next boot.
async fn root(layout: &Layout) -> Evidence {
    match snapshot::left_behind(layout).await {
        Ok(None) => Evidence::No,
        Ok(Some(plan)) => Evidence::Yes {
            reasons: vec![format!("the root from before plan {plan} waits for the next boot")],
        },
        Err(error) => Evidence::Unknown { why: chain(&error) },
    }
}
