//! Detects a pending kernel update by comparing the running kernel with the kernels that dpkg has
//! installed.

use lockkeeper_boot::boot_loader;
use lockkeeper_core::health::Evidence;
use lockkeeper_host::{boot::is_running_in_container, layout::SystemPathLayout};

use super::installed;
use crate::kernel::{bootable_kernels, kernel_reboot_evidence, running_kernel};

/// Returns whether an installed kernel is newer than the running one. Always `No` in a container,
/// which runs its host's kernel.
pub async fn newer_kernel_reboot_evidence(layout: &SystemPathLayout) -> Evidence {
    if is_running_in_container(layout) {
        return Evidence::No;
    }
    match installed::query_dpkg_packages(layout).await {
        Ok(packages) => {
            let next = boot_loader::next_boot_kernel_release(layout);
            kernel_reboot_evidence(
                &running_kernel(),
                &bootable_kernels(layout, &packages),
                next.as_deref(),
            )
        }
        Err(error) => Evidence::Unknown { why: format!("cannot list the kernels: {error}") },
    }
}
