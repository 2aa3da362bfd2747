//! Saves the packages that a plan replaces or removes, so that it can be rolled back. This happens
//! during staging.
//!
//! Repositories drop superseded versions, so the packages are rebuilt from the installed files
//! ([`super::exact`]). They may contain secrets, so only root may enter their directory.

use lockkeeper_core::{
    error::format_error_chain,
    packages::plan::{PackageChange, Plan, PlanId},
};
use lockkeeper_host::{
    command::{self, HostCommand},
    layout::SystemPathLayout,
};
use lockkeeper_packages::{
    durable, file_system,
    plans::{self, TransactionDirection},
    rollback_plan::{RestoreMethod, RollbackEntry, RollbackPlan},
};

use super::{
    AptError, apt_get, control,
    exact::{PackageRebuilder, capture, staging},
    footprint::{Footprint, Steps},
    installed::{self, DpkgPackage},
    removals,
    repository::{self, LocalRepository},
    rollback,
};

/// The subcommand of `lockkeeper-executor` that runs [`save_previous_versions_in_process`] for a plan.
pub const SAVE_PREVIOUS_VERSIONS_SUBCOMMAND: &str = "save-packages";

/// Durably saves the previous versions of a plan's packages. A package that cannot be saved is
/// recorded with the reason, and is not an error.
pub async fn save_previous_versions(
    layout: &SystemPathLayout,
    plan: &Plan,
) -> Result<(), AptError> {
    if layout.is_running_system() && !command::process_may_use_network() {
        // We are in the executor's sandbox, which hides the kernel modules, so save the packages in
        // a separate unit.
        let program = command::own_executable().map_err(AptError::io("find", "/proc/self/exe"))?;
        let save = HostCommand::new(&program.to_string_lossy())
            .args([SAVE_PREVIOUS_VERSIONS_SUBCOMMAND, plan.id.as_str()]);
        save.in_save_unit().output().await?;
    } else {
        save_previous_versions_in_process(layout, &plan.id).await?;
    }
    let Some(mut saved) = plans::load_rollback_plan(layout, &plan.id)? else { return Ok(()) };
    saved.refusal = match rollback::foresee_rollback_refusal(layout, plan).await {
        Ok(refusal) => refusal.map(|why| why.to_string()),
        Err(error) => Some(format_error_chain(&error)),
    };
    if saved.refusal.is_some() {
        plans::set_rollback_plan(layout, &plan.id, &saved)?;
    }
    for missing in saved.obstacles() {
        tracing::warn!("cannot roll back {missing}");
    }
    Ok(())
}

/// Does the work of [`save_previous_versions`] in the current process.
pub async fn save_previous_versions_in_process(
    layout: &SystemPathLayout,
    id: &PlanId,
) -> Result<(), AptError> {
    let plan = plans::load_stored_plan(layout, id)?;
    let needs = Footprint::of_staged(layout, &plan).await?.needs(&plan, Steps::Installation);
    let spare_bytes = file_system::spare_bytes(needs, layout.state_dir())?;
    match write_rollback_data(layout, &plan, spare_bytes).await {
        Err(AptError::Full { .. }) => write_rollback_data(layout, &plan, 0).await,
        written => written,
    }
}

/// Saves as many packages as fit into `spare_bytes`, the smallest first.
async fn write_rollback_data(
    layout: &SystemPathLayout,
    plan: &Plan,
    spare_bytes: u64,
) -> Result<(), AptError> {
    durable::recreate_private_dir(&layout.rollback_dir(&plan.id))?;
    durable::create_dir(&layout.rollback_dir(&plan.id).join("debs"))?;
    let installed = installed::query_dpkg_packages(layout).await?;
    let status = apt_get::dpkg_query_command(layout).arg("--status").output().await?;
    let mut rebuilder = PackageRebuilder::new(layout, &plan.id, spare_bytes).await?;
    let reversed =
        plan.packages.iter().map(|package| (&package.name, reverse_change(package, &installed)));
    let reinstalled =
        plan.removes.iter().map(|package| (&package.name, Some(package.reinstall_change())));
    let (mut packages, mut wanted) = (Vec::new(), Vec::new());
    for (name, change) in reversed.chain(reinstalled) {
        wanted.extend(change.map(|change| (packages.len(), change)));
        packages.push(RollbackEntry {
            name: name.clone(),
            method: RestoreMethod::Remove { purge: false },
        });
    }
    wanted.sort_by_key(|(_, change)| {
        installed::find_dpkg_entry_for_change(&installed, change).map(|current| current.bytes)
    });
    let mut lacked_room = false;
    for (index, change) in wanted {
        let version = change.to.clone();
        packages[index].method =
            match rebuild_package(layout, &plan.id, &mut rebuilder, &status, change) {
                Err(AptError::Full { mount }) => {
                    lacked_room = true;
                    RestoreMethod::Missing {
                        version,
                        why: format!("{} has no room for it", mount.display()),
                    }
                }
                method => method?,
            };
    }
    let removed = packages.split_off(plan.packages.len());
    let broken = installed::describe_broken(&installed);
    let automatic = removals::find_auto_installed(layout, &plan.removes).await?;
    let skipped_files = capture::measure_configuration(layout)?.1;
    let rollback_plan = RollbackPlan {
        packages,
        removed,
        automatic,
        broken,
        skipped_files,
        free_when_short: lacked_room
            .then_some(file_system::measure_room(layout.state_dir())?.bytes),
        ..RollbackPlan::default()
    };
    let saved = LocalRepository::for_rollback(layout, &plan.id, rollback_plan.saved_packages());
    // We hold no lock, so dpkg may have changed a package meanwhile. Its saved copy would then mix
    // two versions.
    let now = installed::query_dpkg_packages(layout).await?;
    if let Some(changed) = saved.packages().iter().find(|p| {
        installed::find_dpkg_entry_for_change(&installed, p)
            != installed::find_dpkg_entry_for_change(&now, p)
    }) {
        let message = format!("another package manager has changed {}", changed.name);
        return Err(AptError::Failed { operation: "saving the installed packages", message });
    }
    saved.sync_to_disk()?;
    rebuilder.store_manifest(staging::list_paths_in_staged_debs(layout, plan).await?)?;
    plans::set_rollback_plan(layout, &plan.id, &rollback_plan)
}

/// Returns the change that reverts a package from the planned to the previous version, without
/// digest or size. Returns `None` for a new package.
fn reverse_change(package: &PackageChange, installed: &[DpkgPackage]) -> Option<PackageChange> {
    let from = package.from.clone()?;
    let current = installed::find_dpkg_entry_for_change(installed, package)
        .filter(|current| current.version == from);
    Some(PackageChange {
        name: package.name.clone(),
        arch: current.map_or(&package.arch, |current| &current.arch).clone(),
        from: Some(package.to.clone()),
        to: from,
        sha256: String::new(),
        size: 0,
        origin: String::new(),
        source: None,
    })
}

/// Rebuilds one installed package, and returns how a rollback can restore it. `status` is the
/// output of `dpkg-query --status`.
fn rebuild_package(
    layout: &SystemPathLayout,
    id: &PlanId,
    rebuilder: &mut PackageRebuilder,
    status: &str,
    wanted: PackageChange,
) -> Result<RestoreMethod, AptError> {
    let missing =
        |why: &str| Ok(RestoreMethod::Missing { version: wanted.to.clone(), why: why.to_owned() });
    let identity = Some((wanted.name.as_str(), wanted.arch.as_str(), wanted.to.as_str()));
    let stanza = control::stanzas(status)
        .find(|stanza| control::stanza_name_arch_version(stanza) == identity);
    let state =
        stanza.and_then(|stanza| control::stanza_field(stanza, "Status")).unwrap_or_default();
    let Some(stanza) = stanza.filter(|_| !state.ends_with("config-files")) else {
        return missing("that version is not installed");
    };
    if state.contains("reinstreq") || state.ends_with("half-installed") {
        return missing("it is only half installed");
    }
    let deb = repository::deb_path(&layout.rollback_dir(id), &wanted);
    if let Err(error) = rebuilder.rebuild_deb(&wanted, stanza) {
        durable::remove_file_or_dir(&deb)?;
        return match error {
            AptError::Full { .. } => Err(error),
            _ => missing(&format_error_chain(&error)),
        };
    }
    let (sha256, size) = durable::file_sha256_and_size(&deb).map_err(AptError::io("read", &deb))?;
    Ok(RestoreMethod::Repacked {
        package: PackageChange { sha256, size, origin: "repacked".to_owned(), ..wanted },
    })
}

/// Returns whether the saved packages of a staged plan are intact, and are the versions that the
/// plan replaces.
pub async fn are_saved_packages_valid(layout: &SystemPathLayout, plan: &Plan) -> bool {
    let Ok(Some(rollback_plan)) = plans::load_rollback_plan(layout, &plan.id) else { return false };
    // lockkeeper 0.1 failed to save many packages that this version can, so save its plans again.
    let should_save_again = !staging::has_staging_manifest(layout, &plan.id)
        && !rollback_plan.unsaved_packages().is_empty()
        && plans::load_transaction_attempts(layout, &plan.id, TransactionDirection::Apply)
            .is_ok_and(|started| started == 0);
    rollback_plan.matches_plan(plan)
        && !should_save_again
        && repository::verify_debs(&LocalRepository::for_rollback(
            layout,
            &plan.id,
            rollback_plan.saved_packages(),
        ))
        .await
        .is_ok()
}
