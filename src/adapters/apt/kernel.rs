//! Compares the running kernel with those that dpkg has installed.

use super::installed;
use crate::{
    adapters::{
        boot_loader,
        kernel::{in_boot, is_container, judge, running},
        layout::Layout,
    },
    core::workloads::health::Evidence,
};

/// Is a kernel installed that is newer than the running one? Containers run their host's: `No`.
pub async fn evidence(layout: &Layout) -> Evidence {
    if is_container(layout) {
        return Evidence::No;
    }
    match installed::query(layout).await {
        Ok(packages) => {
            let next = boot_loader::next_kernel(layout);
            judge(&running(), &in_boot(layout, &packages), next.as_deref())
        }
        Err(error) => Evidence::Unknown { why: format!("cannot list the kernels: {error}") },
    }
}
