//! The `Review` method: how the updates that are installed have turned out.

use std::collections::BTreeMap;

use lockkeeper_api::{error::Error, executor::InstalledReview};
use lockkeeper_core::{
    packages::old_code::{self, OldCode},
    reboot::stale::ProcessRole,
};
use lockkeeper_host::boot::{is_running_in_container, running_kernel_release};
use lockkeeper_stale::scan_with_service_facts;

use crate::{
    context::ExecutorContext,
    conversions::{or_dbus_failed_error, or_dbus_package_error},
    package_manager::detect_package_manager,
    reboot::kernel_trial,
    workloads::programs,
};

pub(crate) async fn review_installed(context: &ExecutorContext) -> Result<InstalledReview, Error> {
    Ok(InstalledReview {
        old_code: find_old_code(context).await.ok().flatten(),
        kernel_pin: or_dbus_failed_error(kernel_trial::pin_verdict(&context.layout))?,
        failed_kernel: or_dbus_failed_error(
            kernel_trial::find_unattended_failure(&context.layout).await,
        )?,
        releases: or_dbus_failed_error(context.channel.load_release_history()).ok(),
    })
}

/// Returns `None` if a process cannot be inspected.
pub(crate) async fn find_old_code(context: &ExecutorContext) -> Result<Option<OldCode>, Error> {
    let (mut scan, _) = or_dbus_failed_error(scan_with_service_facts(&context.systemd).await)?;
    if !scan.stale.is_empty() {
        let lasting = or_dbus_failed_error(programs::find_pids_in_logins(context))?;
        let is_in_login = |unit: &String| unit.starts_with("session-") || unit.starts_with("user@");
        for process in scan.stale.iter_mut().filter(|process| lasting.contains(&process.pid)) {
            if process.role == ProcessRole::Member && process.unit.as_ref().is_some_and(is_in_login)
            {
                process.role = ProcessRole::Program;
            }
        }
    }
    let manager = or_dbus_package_error(detect_package_manager(&context.layout))?;
    let replaced = old_code::users_by_replaced_file(&scan.stale);
    let paths: Vec<String> = replaced.keys().cloned().collect();
    let owners = if paths.is_empty() {
        BTreeMap::new()
    } else {
        or_dbus_package_error(manager.file_owners(&paths).await)?
    };
    let mut found = old_code::of_replaced_files(&replaced, &owners);
    if !is_running_in_container(&context.layout) {
        let installed = or_dbus_package_error(manager.installed_sources().await)?;
        found.extend(old_code::of_newer_kernels(&installed, &running_kernel_release()));
    }
    Ok((scan.inaccessible == 0).then_some(found))
}
