//! The versions that a cycle tries, for the fleet's [first uses](crate::lock::first_use).

use super::{
    deferral,
    job::{Job, JobPurpose},
    state::State,
};
use crate::{
    change::Change,
    packages::{kernel_name::kernel_release_from_package_name, version::NamedVersion},
    reboot::reason::RebootReason,
};

/// A kernel is tried by the boot, which may come days after its package.
fn booted_kernel(release: &str) -> NamedVersion {
    NamedVersion::new("kernel", release)
}

/// Returns the versions that a cycle which begins with `job` may put into service.
#[must_use]
pub fn versions_to_try(state: &State, job: &Job) -> Vec<NamedVersion> {
    if job.is_rollback() || job.run_command_caller().is_some() {
        return Vec::new();
    }
    let plan = state.staged_plan_of(job);
    let mut versions: Vec<NamedVersion> =
        plan.map(Change::from).iter().flat_map(Change::versions).collect();
    if job.purpose != JobPurpose::Rehearsal {
        versions.extend(state.changes.available.ready.iter().flat_map(Change::versions));
    }
    if !job.is_contained()
        && (state.reboot_deferral.is_none() || job.must_reboot || job.always_reboot)
    {
        let pending =
            deferral::pending_reboot_reasons(state).into_iter().flatten().filter_map(|reason| {
                match RebootReason::parse(reason) {
                    RebootReason::Kernel { next, .. } => Some(next),
                    _ => None,
                }
            });
        let packages = plan.iter().flat_map(|plan| &plan.packages);
        let added = packages.filter_map(|package| kernel_release_from_package_name(&package.name));
        versions.extend(pending.chain(added).map(booted_kernel));
    }
    versions
}

/// Returns the versions that `job` has shown to work, now that it is being confirmed on the kernel `running`.
#[must_use]
pub fn proven_versions(state: &State, job: &Job, running: &str) -> Vec<NamedVersion> {
    if job.is_rollback()
        || job.failure.is_some()
        || job.accepted.is_some()
        || state.retries_of_job().next().is_some()
    {
        return Vec::new();
    }
    state.change_of(job).iter().flat_map(Change::versions).chain([booted_kernel(running)]).collect()
}
