//! Searches with a release that brings a new kernel. `crate::world` checks that a bad kernel starts
//! only once, on only one node, and that no node returns to service on an unconfirmed kernel.

use super::scopes::{
    SearchScope, assert_no_violation, faults_without_admins, state_with_first_release_staged,
};
use crate::{kernels::KernelQuality, machine::kernel_release};

fn scope_with_kernel(quality: KernelQuality) -> SearchScope {
    let releases = vec![kernel_release(1, quality)];
    SearchScope {
        initial_state: state_with_first_release_staged(&releases),
        releases,
        faults: faults_without_admins(),
        fault_budget: 3,
        liveness_interval: 4,
        ..SearchScope::default()
    }
}

#[test]
fn one_node_confirms_a_good_kernel_and_returns_from_a_bad_one() {
    for quality in [KernelQuality::Good, KernelQuality::DoesNotBoot, KernelQuality::Unhealthy] {
        assert_no_violation(&format!("kernel: {quality:?}"), scope_with_kernel(quality));
    }
}

#[test]
fn one_node_returns_from_a_bad_kernel_without_a_rollback_and_after_an_offline_update() {
    for quality in [KernelQuality::DoesNotBoot, KernelQuality::Unhealthy] {
        for (roll_back, at_boot) in [(false, false), (true, true)] {
            assert_no_violation(
                &format!("kernel: {quality:?}, rollback {roll_back}, at boot {at_boot}"),
                SearchScope { roll_back, at_boot, fault_budget: 2, ..scope_with_kernel(quality) },
            );
        }
    }
}

#[test]
fn bad_kernel_starts_on_only_one_of_two_nodes() {
    for quality in [KernelQuality::DoesNotBoot, KernelQuality::Unhealthy] {
        assert_no_violation(
            &format!("two nodes, kernel: {quality:?}"),
            SearchScope {
                nodes: 2,
                fault_budget: 1,
                liveness_interval: 8,
                ..scope_with_kernel(quality)
            },
        );
    }
}
