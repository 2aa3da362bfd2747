//! `RebootEvidence`: does what is installed wait for a reboot, or another root?

pub use lockkeeper_core::workloads::health::combine;
use lockkeeper_core::{error::chain, workloads::health::Evidence};
use lockkeeper_host::{forgets, layout::Layout};
use lockkeeper_images::image_plan;
use lockkeeper_packages::{package_manager, snapshot};

/// Asks the system's package manager, and compares the root that is mounted, and the system that runs,
/// with those that the next boot starts.
pub async fn reboot_evidence(layout: &Layout) -> Evidence {
    if let Some(why) = forgets::volatile(layout) {
        // After a boot it would ask for the same again, and not know that it has.
        return Evidence::Unknown { why: why.to_string() };
    }
    let packages = match package_manager::of(layout) {
        Ok(manager) => manager.reboot_evidence().await,
        Err(error) => Evidence::Unknown { why: chain(&error) },
    };
    combine([packages, root(layout).await, image_plan::evidence(layout)])
}

/// Does the next boot leave what is installed, for the root or the system from before? How whole these
/// packages are says nothing of it then.
pub(crate) async fn leaves_packages(layout: &Layout) -> bool {
    let leaves = |evidence| matches!(evidence, Evidence::Yes { .. });
    leaves(image_plan::evidence(layout)) || leaves(root(layout).await)
}

/// A rollback by snapshot is gone with the next boot.
async fn root(layout: &Layout) -> Evidence {
    match snapshot::left_behind(layout).await {
        Ok(None) => Evidence::No,
        Ok(Some(plan)) => Evidence::Yes {
            reasons: vec![format!("the root from before plan {plan} waits for the next boot")],
        },
        Err(error) => Evidence::Unknown { why: chain(&error) },
    }
}
