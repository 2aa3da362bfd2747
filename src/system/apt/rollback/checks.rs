//! Checks before a rollback that it is possible, and afterwards that it is complete.

use lockkeeper_core::packages::plan::PackageChange;
use lockkeeper_host::{command::HostCommand, layout::SystemPathLayout};
use lockkeeper_packages::{TransactionRefusal, durable, quarantine, rollback_plan::RestoreMethod};

use super::prepared::PreparedRollback;
use crate::{
    AptError, apt_get,
    installed::{self, DpkgPackage},
    repair,
    simulation::{self, SimulatedInstall, Simulation},
    sources, status,
};

/// Returns a refusal if apt cannot roll back, for example because a package installed since depends
/// on the new versions. The check is skipped while dpkg has unfinished work, because apt cannot
/// simulate anything then.
pub(super) async fn find_rollback_blocker(
    layout: &SystemPathLayout,
    ready: &PreparedRollback,
) -> Result<Option<TransactionRefusal>, AptError> {
    if repair::has_unfinished_dpkg_work(layout).await? {
        return Ok(None);
    }
    let installed = installed::query_dpkg_packages(layout).await?;
    // Holds are only lifted when the rollback really runs, and apt's own option to ignore them has no
    // effect from apt 3.2 on.
    simulate_rollback(layout, ready, &installed, &status::dpkg_status_without_holds(layout)?).await
}

/// Returns a refusal if apt cannot roll back a system with this dpkg `status`, or only by changing
/// other packages too.
pub(super) async fn simulate_rollback(
    layout: &SystemPathLayout,
    ready: &PreparedRollback,
    installed: &[DpkgPackage],
    status: &str,
) -> Result<Option<TransactionRefusal>, AptError> {
    let copy = ready.saved.dir().join("status");
    durable::write_world_readable_file(&copy, status)?;
    let options = ["-s", "-o", &format!("Dir::State::status={}", copy.display())];
    let done = apt_rollback_command(layout, ready, installed).args(options).run_unchecked().await?;
    if done.status.success() {
        let next = simulation::parse_apt_simulation(&done.stdout)?;
        let others = find_changes_outside_rollback(ready, installed, &next);
        return Ok((!others.is_empty()).then_some(TransactionRefusal::UpdateNeeded(others)));
    }
    let unmet: Vec<String> = sources::unmet_dependencies(&done.stdout).collect();
    Ok(Some(if unmet.is_empty() {
        TransactionRefusal::AptRefuses {
            output: sources::summarize_apt_errors(done.error_output()),
        }
    } else {
        TransactionRefusal::UpdateNeeded(unmet)
    }))
}

/// Describes the changes in apt's simulation that are not part of the rollback. apt may do less
/// than the rollback, but never more.
pub(super) fn find_changes_outside_rollback(
    ready: &PreparedRollback,
    installed: &[DpkgPackage],
    next: &Simulation,
) -> Vec<String> {
    let is_unexpected = |install: &&SimulatedInstall| {
        let same = |p: &PackageChange| (&p.name, &p.to) == (&install.name, &install.to);
        !ready.saved.packages().iter().any(same)
    };
    let to_remove = ready.pending_removals(installed);
    let must_stay =
        |name: &&String| !to_remove.iter().any(|added| added.installed.matches_apt_name(name));
    let installs = next
        .installs
        .iter()
        .filter(is_unexpected)
        .map(|p| format!("apt would install {} {}", p.name, p.to));
    let removals =
        next.removes.iter().filter(must_stay).map(|name| format!("apt would remove {name}"));
    installs.chain(removals).collect()
}

/// Describes the problem of a package that is broken, or is not back at its previous `version`.
fn describe_unrestored_package(now: &DpkgPackage, version: Option<&str>) -> Option<String> {
    if now.is_broken() {
        return Some(now.describe_state());
    }
    (Some(now.version.as_str()) != version).then(|| format!("{} is at {}", now.name, now.version))
}

/// If the `postinst` of one of the update's `own` packages fails in its old version, no rollback could do better. It
/// then counts as installed, and so do the packages that only wait for it.
fn excuse_unconfigurable(installed: &mut [DpkgPackage], own: &[String], broken_before: &[String]) {
    let has_failed = |package: &&DpkgPackage| {
        package.status == "half-configured" && !broken_before.contains(&package.describe_state())
    };
    let mut failed = installed.iter().filter(has_failed).peekable();
    if failed.peek().is_some() && failed.all(|package| own.contains(&package.name)) {
        for package in installed
            .iter_mut()
            .filter(|package| package.is_broken() && package.status != "half-installed")
        {
            "installed".clone_into(&mut package.status);
        }
    }
}

/// Describes each way in which the packages still differ from their state before the plan.
pub(super) async fn find_differences_after_rollback(
    layout: &SystemPathLayout,
    ready: &PreparedRollback,
) -> Result<Vec<String>, AptError> {
    let mut installed = installed::query_dpkg_packages(layout).await?;
    excuse_unconfigurable(
        &mut installed,
        &quarantine::packages_involved_in(layout, &ready.plan)?,
        &ready.rollback_plan.broken,
    );
    let unsaved = &ready.retained.unsaved;
    let mut differences = Vec::new();
    if !unsaved.is_empty() {
        let names: Vec<&str> = unsaved.iter().map(String::as_str).collect();
        let missing = ready.rollback_plan.unsaved_packages().join("; ");
        differences
            .push(format!("not rolled back: {} (cannot roll back to {missing})", names.join(", ")));
    }
    let staying = unsaved | &ready.retained.booted;
    let pairs = ready.plan.packages.iter().zip(&ready.rollback_plan.packages);
    for (package, earlier) in pairs.filter(|(package, _)| !staying.contains(&package.name)) {
        let Some(now) = installed::find_dpkg_entry_for_change(&installed, package) else {
            differences.extend(
                package.from.as_ref().map(|_| format!("{} is no longer installed", package.name)),
            );
            continue;
        };
        match &earlier.method {
            RestoreMethod::Remove { .. } if ready.retained.kernel.contains(&package.name) => {
                tracing::warn!(
                    "{} belongs to the running kernel, so it stays installed until another kernel runs",
                    now.name
                );
            }
            RestoreMethod::Remove { .. } => {}
            _ => differences.extend(describe_unrestored_package(now, package.from.as_deref())),
        }
    }
    for removal in ready.plan.removes.iter().filter(|removal| !staying.contains(&removal.name)) {
        match installed::find_unremoved(&installed, removal) {
            None => differences.push(format!("{} is no longer installed", removal.name)),
            Some(now) => {
                differences.extend(describe_unrestored_package(now, Some(&removal.version)));
            }
        }
    }
    let to_remove = ready.pending_removals(&installed);
    differences.extend(
        to_remove
            .iter()
            .map(|g| format!("{} {} is still installed", g.installed.name, g.installed.version)),
    );
    let mut others = installed::describe_broken(&installed);
    others.retain(|text| !ready.rollback_plan.broken.contains(text) && !differences.contains(text));
    differences.extend(others);
    if repair::is_dpkg_journal_dirty(layout)? {
        differences.push("dpkg was interrupted".to_owned());
    }
    let check = apt_get::apt_command_for_staged_repo(layout, ready.saved.dir(), "apt-get")
        .args(["-qq", "check"]);
    let check = check.run_unchecked().await?;
    if !check.status.success() {
        differences.push(format!(
            "apt-get check: {}",
            sources::summarize_apt_errors(check.error_output())
        ));
    }
    Ok(differences)
}

/// Returns the single apt command that performs the complete rollback. It names each version, because
/// `apt-get upgrade` would keep back a package for a recommendation that is not installed.
pub(super) fn apt_rollback_command(
    layout: &SystemPathLayout,
    ready: &PreparedRollback,
    installed: &[DpkgPackage],
) -> HostCommand {
    let previous = ready.pending_installs(installed).into_iter();
    let added = ready.pending_removals(installed).into_iter().map(|added| added.installed);
    apt_get::apt_command_for_staged_repo(layout, ready.saved.dir(), "apt-get")
        .args(["install", "--no-install-recommends", "--allow-downgrades"])
        // The machine has worked without the packages that the update added, whatever they claim.
        .args(["--allow-remove-essential", "--allow-change-held-packages"])
        .args(previous.map(installed::name_arch_version_spec))
        .args(added.map(|package| format!("{}:{}-", package.name, package.arch)))
}
