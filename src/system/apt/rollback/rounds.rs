//! Installs the saved packages and removes the new ones: with apt, then with dpkg and increasing force.

use std::time::Duration;

use lockkeeper_core::packages::plan::PackageChange;
use lockkeeper_host::{command::HostCommand, layout::SystemPathLayout};

use super::{
    checks::{self, apt_rollback_command},
    prepared::PreparedRollback,
};
use crate::{
    AptError, apt_get,
    exact::staging,
    hooks, installed,
    locks::{self, FrontendLock},
    repository::{self, LocalRepository},
    scripts, simulation,
};

/// Rolls back as many packages as possible with apt. Does nothing if apt would make changes outside
/// the rollback.
pub(super) async fn roll_back_with_apt(
    layout: &SystemPathLayout,
    ready: &PreparedRollback,
) -> Result<(), AptError> {
    let installed = installed::query_dpkg_packages(layout).await?;
    if ready.pending_installs(&installed).is_empty()
        && ready.pending_removals(&installed).is_empty()
    {
        return Ok(());
    }
    // Simulate again, because the check during preparation is skipped if dpkg has unfinished work.
    let next = apt_rollback_command(layout, ready, &installed).arg("-s").run_unchecked().await?;
    let unexpected = match simulation::parse_apt_simulation(&next.stdout) {
        Ok(next) => checks::find_changes_outside_rollback(ready, &installed, &next),
        Err(error) => vec![error.to_string()],
    };
    if !unexpected.is_empty() {
        tracing::warn!("apt-get is not used for the rollback: {}", unexpected.join("; "));
        return Ok(());
    }
    let status = apt_get::with_install_options(apt_rollback_command(layout, ready, &installed))
        .run_detached(&ready.log.file)
        .await?;
    if !status.success() {
        tracing::warn!(%status, "apt-get did not finish the rollback");
    }
    Ok(())
}

/// How long to wait for dpkg's lock after apt has just released it. This only covers a race.
const FRONTEND_LOCK_TIMEOUT: Duration = Duration::from_secs(120);

/// Returns a dpkg command for use while lockkeeper holds dpkg's frontend lock.
fn dpkg_command_under_frontend_lock(layout: &SystemPathLayout) -> HostCommand {
    apt_get::dpkg_command(layout).env("DPKG_FRONTEND_LOCKED", "1")
}

/// How much force dpkg uses on the packages that apt could not roll back. Each round uses more than
/// the one before.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum DpkgForceLevel {
    /// Install the previous versions without overriding conflicts.
    Plain,
    /// Also override conflicts with the plan's packages, which may now own a previous package's
    /// files or declare that they break it.
    Overwrite,
    /// Also disable the `prerm` and `postrm` scripts of the plan's versions, which may be blocking
    /// the rollback.
    WithoutScripts,
}

/// Completes the rollback with dpkg.
pub(super) async fn roll_back_with_dpkg(
    layout: &SystemPathLayout,
    ready: &PreparedRollback,
) -> Result<(), AptError> {
    let installed = installed::query_dpkg_packages(layout).await?;
    let forced = if ready.pending_installs(&installed).is_empty()
        && ready.pending_removals(&installed).is_empty()
    {
        Vec::new()
    } else {
        run_dpkg_rounds(layout, ready).await?
    };
    let incomplete = find_packages_missing_files(layout, ready, &forced).await?;
    if incomplete.is_empty() {
        return Ok(());
    }
    let _lock = lock_dpkg(layout).await?;
    install_previous_versions(layout, ready, &incomplete, DpkgForceLevel::Plain).await
}

/// Takes dpkg's frontend lock to keep other package managers out. dpkg itself would fail instead of
/// waiting for the lock.
pub(super) async fn lock_dpkg(layout: &SystemPathLayout) -> Result<FrontendLock, AptError> {
    locks::acquire_frontend_lock(layout, FRONTEND_LOCK_TIMEOUT).await?.ok_or_else(|| {
        AptError::Failed {
            operation: "waiting for dpkg's lock",
            message: "another package manager still holds it".to_owned(),
        }
    })
}

/// Runs dpkg with increasing force until the rollback is done. Returns the packages that were
/// installed with `--force-overwrite`.
async fn run_dpkg_rounds(
    layout: &SystemPathLayout,
    ready: &PreparedRollback,
) -> Result<Vec<PackageChange>, AptError> {
    let _lock = lock_dpkg(layout).await?;
    let mut forced: Vec<PackageChange> = Vec::new();
    for round in [DpkgForceLevel::Plain, DpkgForceLevel::Overwrite, DpkgForceLevel::WithoutScripts]
    {
        let installed = installed::query_dpkg_packages(layout).await?;
        let pending: Vec<PackageChange> =
            ready.pending_installs(&installed).into_iter().cloned().collect();
        if pending.is_empty() && ready.pending_removals(&installed).is_empty() {
            break;
        }
        if round == DpkgForceLevel::WithoutScripts {
            let to_remove =
                ready.pending_removals(&installed).into_iter().map(|added| added.package);
            scripts::disable_removal_scripts(
                layout,
                &ready.plan.id,
                pending.iter().chain(to_remove),
            )?;
        }
        install_previous_versions(layout, ready, &pending, round).await?;
        if round >= DpkgForceLevel::Overwrite {
            forced.extend(pending);
        }
        remove_added_packages(layout, ready).await?;
    }
    let installed = installed::query_dpkg_packages(layout).await?;
    let not_rolled_back = ready
        .plan
        .packages
        .iter()
        .filter(|package| installed::is_at_planned_version(&installed, package));
    scripts::restore_removal_scripts(layout, &ready.plan.id, not_rolled_back)?;
    Ok(forced)
}

/// Unpacks and configures previous package versions, whatever state the plan's versions are in.
async fn install_previous_versions(
    layout: &SystemPathLayout,
    ready: &PreparedRollback,
    packages: &[PackageChange],
    round: DpkgForceLevel,
) -> Result<(), AptError> {
    if packages.is_empty() {
        return Ok(());
    }
    let mut force = vec!["downgrade", "confdef", "confold", "hold"];
    if round >= DpkgForceLevel::Overwrite {
        force.extend(["overwrite", "breaks", "conflicts"]);
    }
    let debs = packages.iter().map(|p| repository::deb_path(ready.saved.dir(), p));
    let install =
        dpkg_command_under_frontend_lock(layout).arg(format!("--force-{}", force.join(",")));
    let install = install.args(["--abort-after=9999", "--install"]).args(debs);
    let status = hooks::run_dpkg_with_apt_hooks(layout, install, &ready.log.file).await?;
    if !status.success() {
        tracing::warn!(%status, round = round as u8 + 1, "dpkg did not finish the rollback");
    }
    Ok(())
}

/// Returns the reinstalled previous packages that lack files. That happens if another package owned
/// the files at unpack time, and its removal then deleted them.
async fn find_packages_missing_files(
    layout: &SystemPathLayout,
    ready: &PreparedRollback,
    forced: &[PackageChange],
) -> Result<Vec<PackageChange>, AptError> {
    let installed = installed::query_dpkg_packages(layout).await?;
    let mut incomplete = Vec::new();
    for package in ready.saved.packages() {
        let suspect =
            ready.rollback_plan.replaced.contains(&package.name) || forced.contains(package);
        if !suspect || !installed::is_fully_installed(&installed, package) {
            continue;
        }
        let deb = repository::deb_path(ready.saved.dir(), package);
        let paths = staging::list_deb_contents(layout, &deb).await?;
        if paths.iter().any(|path| layout.path_under_root(path).symlink_metadata().is_err()) {
            incomplete.push(package.clone());
        }
    }
    Ok(incomplete)
}

/// Removes the packages that the plan has added. A half-unpacked package is unpacked again first,
/// because only then does dpkg know its files. Nothing is purged, because a purge script may delete
/// data that existed before the update.
async fn remove_added_packages(
    layout: &SystemPathLayout,
    ready: &PreparedRollback,
) -> Result<(), AptError> {
    let stage = LocalRepository::for_stage(layout, &ready.plan);
    let installed = installed::query_dpkg_packages(layout).await?;
    let to_remove = ready.pending_removals(&installed);
    let half_unpacked: Vec<_> =
        to_remove.iter().filter(|added| added.installed.needs_reinstall).collect();
    if !half_unpacked.is_empty() && repository::verify_debs(&stage).await.is_ok() {
        let debs =
            half_unpacked.iter().map(|added| repository::deb_path(stage.dir(), added.package));
        let unpack = dpkg_command_under_frontend_lock(layout).arg("--unpack").args(debs);
        hooks::run_dpkg_with_apt_hooks(layout, unpack, &ready.log.file).await?;
    }
    if to_remove.is_empty() {
        return Ok(());
    }
    let names =
        to_remove.iter().map(|added| format!("{}:{}", added.installed.name, added.installed.arch));
    let remove = dpkg_command_under_frontend_lock(layout)
        .args(["--force-remove-reinstreq,remove-essential,remove-protected,hold", "--remove"])
        .args(names);
    let status = hooks::run_dpkg_with_apt_hooks(layout, remove, &ready.log.file).await?;
    if !status.success() {
        tracing::warn!(%status, "dpkg did not remove all packages that the update had added");
    }
    Ok(())
}
