//! Finds and removes old kernels that apt considers no longer needed.
//!
//! The candidates come from `apt-get autoremove`. It spares the running kernel and the newest two
//! (`APT::NeverAutoRemove`, `APT::VersionedKernelPackages`), manually installed kernels, and
//! kernels that another package depends on.

use std::time::Duration;

use lockkeeper_core::packages::{deb_version, plan::Plan};
use lockkeeper_host::{
    boot::running_kernel_release,
    command::{CommandOutput, HostCommand},
    layout::SystemPathLayout,
};
use lockkeeper_packages::{durable, log::TransactionLog, plans};
use lockkeeper_selection::old_kernels;

use super::{
    AptError, apt_get, hooks,
    installed::{self, DpkgPackage},
    locks, repair, repository,
    simulation::{self, Simulation},
    sources,
    status::{read_dpkg_status_file, status_after_installation},
};
use crate::{kernel, kernel_history::KernelHistory};

const KERNEL_REMOVAL_ERROR_CONTEXT: &str = "removing old kernels";

/// Predicts which kernel packages will be removed once a staged plan is installed and confirmed.
pub async fn kernels_removable_after_plan(
    layout: &SystemPathLayout,
    plan: &Plan,
) -> Result<Vec<String>, AptError> {
    let dir = layout.state_dir().join("afterwards");
    durable::recreate_dir(&dir)?;
    let status = dir.join("status");
    durable::write_world_readable_file(&status, &predict_dpkg_status(layout, plan)?)?;
    let command = autoremove_simulation(layout)
        .arg("-o")
        .arg(format!("Dir::State::status={}", status.display()));
    let found = parse_removal_simulation(&command.run_unchecked().await?);
    durable::remove_file_or_dir(&dir)?;
    let planned: Vec<&str> = plan.packages.iter().map(|package| package.name.as_str()).collect();
    Ok(old_kernels::removable_kernel_packages(
        &found?.removes,
        &protected_kernel_releases(layout, &[], &planned).await?,
    ))
}

/// Returns dpkg's status file as it will be after the plan is installed.
fn predict_dpkg_status(layout: &SystemPathLayout, plan: &Plan) -> Result<String, AptError> {
    let index = repository::read_staged_packages_index(layout, &plan.id)?;
    Ok(status_after_installation(&read_dpkg_status_file(layout)?, &index, plan))
}

/// Returns the command that simulates `apt-get autoremove`. The default release is unset, because
/// it only matters for installing.
pub(super) fn autoremove_simulation(layout: &SystemPathLayout) -> HostCommand {
    let command = apt_get::apt_command_with_private_lists(layout, "apt-get");
    command.args(["-o", "APT::Default-Release=", "-s", "autoremove"])
}

/// Returns the kernel packages that can be removed now. Packages of an interrupted removal are
/// added, because apt then treats them as manually installed. A rolled-back kernel is removed by
/// itself, because `packages.old_kernels` does not apply to it.
async fn find_removable_kernels(
    layout: &SystemPathLayout,
    kernels: &KernelHistory,
) -> Result<Vec<String>, AptError> {
    let installed = installed::query_dpkg_packages(layout).await?;
    let is_present = |name: &&String| {
        installed::find_by_apt_name(&installed, name).is_some_and(|p| !p.is_absent())
    };
    let rolled_back = kernels.removable_after_rollback();
    if !rolled_back.is_empty() {
        return Ok(rolled_back.iter().filter(is_present).cloned().collect());
    }
    let mut names =
        parse_removal_simulation(&autoremove_simulation(layout).run_unchecked().await?)?.removes;
    let interrupted =
        kernels.being_removed.iter().filter(is_present).filter(|name| !names.contains(name));
    names.extend(interrupted.cloned().collect::<Vec<_>>());
    Ok(old_kernels::removable_kernel_packages(
        &names,
        &protected_kernel_releases(layout, &kernels.known_good, &[]).await?,
    ))
}

/// Removes old kernels, and finishes an interrupted removal. The package names are stored before
/// anything is changed.
pub async fn remove_old_kernels(
    layout: &SystemPathLayout,
    lock_timeout: Duration,
) -> Result<(), AptError> {
    let Some(mut kernels) = KernelHistory::load(layout)? else { return Ok(()) };
    let _lock = locks::acquire_apt_daily_lock(layout, lock_timeout).await?.map_err(|held| {
        AptError::Failed { operation: KERNEL_REMOVAL_ERROR_CONTEXT, message: held.to_string() }
    })?;
    repair::merge_dpkg_journal(layout).await?;
    let log = TransactionLog::open(layout.state_dir().join("old-kernels.log"))?;
    // apt cannot simulate anything while a kernel is half removed, so finish that removal with dpkg
    // first.
    let installed = installed::query_dpkg_packages(layout).await?;
    let is_half_removed = |name: &&String| {
        installed::find_by_apt_name(&installed, name).is_some_and(DpkgPackage::is_broken)
    };
    let half_removed: Vec<String> =
        kernels.being_removed.iter().filter(is_half_removed).cloned().collect();
    if !half_removed.is_empty() {
        kernels.tries += 1;
        kernels.store(layout)?;
        let remove = apt_get::dpkg_command(layout).arg("--remove").args(&half_removed);
        let status = hooks::run_dpkg_with_apt_hooks(layout, remove, &log.file).await?;
        tracing::info!(%status, "resumed the interrupted removal of kernels: {}", half_removed.join(", "));
    }
    // Other packages wait for a cycle, because their scripts may restart services.
    if !kernels.being_removed.is_empty() && repair::has_unfinished_dpkg_work(layout).await? {
        repair::configure_pending(layout, &log.file).await?;
    }
    // Keep the old kernels while an unconfirmed plan may still have to be rolled back.
    if plans::list_package_plans(layout)?.iter().any(|id| plans::is_plan_in_use(layout, id)) {
        return Ok(());
    }
    let removable = find_removable_kernels(layout, &kernels).await?;
    if removable.is_empty() {
        return kernels.with_removal_finished().store(layout);
    }
    let call = || {
        let call = apt_get::apt_command_with_private_lists(layout, "apt-get");
        call.args(["-o", "APT::Default-Release=", "--no-download", "remove"])
    };
    let found =
        parse_removal_simulation(&call().arg("-s").args(&removable).run_unchecked().await?)?;
    if !found.installs.is_empty() || found.removes.iter().any(|name| !removable.contains(name)) {
        // Another package needs the kernel now, so a rollback no longer has a claim to it.
        kernels.with_removal_finished().store(layout)?;
        let message = format!("apt would change other packages besides {}", removable.join(", "));
        return Err(AptError::Failed { operation: KERNEL_REMOVAL_ERROR_CONTEXT, message });
    }
    kernels.being_removed.clone_from(&removable);
    kernels.tries += 1;
    kernels.store(layout)?;
    tracing::info!("removing old kernels: {}", removable.join(", "));
    let status =
        apt_get::with_install_options(call()).args(&removable).run_detached(&log.file).await?;
    let installed = installed::query_dpkg_packages(layout).await?;
    let is_still_installed = |name: &&String| {
        installed::find_by_apt_name(&installed, name).is_some_and(|current| !current.is_absent())
    };
    match removable.iter().find(is_still_installed) {
        None => kernels.with_removal_finished().store(layout),
        Some(name) => {
            let message = format!("{name} is still installed ({status}): see old-kernels.log");
            Err(AptError::Failed { operation: KERNEL_REMOVAL_ERROR_CONTEXT, message })
        }
    }
}

fn parse_removal_simulation(done: &CommandOutput) -> Result<Simulation, AptError> {
    if done.status.success() {
        return simulation::parse_apt_simulation(&done.stdout);
    }
    Err(AptError::Failed {
        operation: KERNEL_REMOVAL_ERROR_CONTEXT,
        message: sources::summarize_apt_errors(done.error_output()),
    })
}

/// Returns the kernel releases that are never removed: the running one, the newest, and those that
/// `worked` on this machine. The packages in `planned` count as installed.
async fn protected_kernel_releases(
    layout: &SystemPathLayout,
    worked: &[String],
    planned: &[&str],
) -> Result<Vec<String>, AptError> {
    let installed = installed::query_dpkg_packages(layout).await?;
    let present = installed
        .iter()
        .filter(|current| !current.is_absent())
        .map(|current| current.name.as_str());
    let releases =
        present.chain(planned.iter().copied()).filter_map(kernel::kernel_release_from_package_name);
    let newest = releases.max_by(|a, b| deb_version::compare_deb_versions(a, b)).map(str::to_owned);
    let running = running_kernel_release();
    Ok(worked.iter().cloned().chain([running]).chain(newest).collect())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use lockkeeper_core::packages::plan::testing::sample_update_plan;

    use super::*;

    #[test]
    fn the_predicted_status_survives_latin_1_and_a_change_of_architecture() {
        let (dir, plan) = (tempfile::tempdir().unwrap(), sample_update_plan(&["a"]));
        let layout = SystemPathLayout::for_root_dir(dir.path(), dir.path(), dir.path());
        let (dpkg, stage) = (dir.path().join("var/lib/dpkg"), layout.plan_dir(&plan.id));
        fs::create_dir_all(&dpkg).unwrap();
        fs::create_dir_all(&stage).unwrap();
        let status = b"Package: a\nArchitecture: amd64\n\nPackage: b\nDescription: \xe9\n";
        fs::write(dpkg.join("status"), status).unwrap();
        fs::write(stage.join("Packages"), "Package: a\nArchitecture: all\n").unwrap();
        let predicted = predict_dpkg_status(&layout, &plan).unwrap();
        assert!(predicted.contains("Package: b") && !predicted.contains("amd64"), "{predicted}");
    }
}
