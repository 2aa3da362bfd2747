//! Saves the packages that a plan replaces or removes, so that it can be rolled back. This happens
//! during staging.
//!
//! Repositories drop superseded versions, so the packages are rebuilt from the installed files
//! ([`super::exact`]). They may contain secrets, so only root may enter their directory.

use lockkeeper_core::{
    error::chain,
    packages::plan::{PackageChange, Plan, PlanId, Removal},
};
use lockkeeper_host::{
    command::{self, Command},
    layout::Layout,
};

use super::{
    AptError, apt_get, control, durable,
    exact::staging::{self, Rebuilder},
    installed::{self, Installed},
    plans::{self, Way},
    removals,
    repository::{self, Repository},
};
use crate::{
    file_system,
    way_back::{Earlier, How, WayBack},
};

/// The subcommand of `lockkeeper-executor` that runs [`save_in_process`] for a plan.
pub const VERB: &str = "save-packages";

/// Estimates the size in bytes of a package's saved previous version.
#[must_use]
pub(crate) fn bytes_of(have: &[Installed], package: &PackageChange) -> u64 {
    installed::find(have, package).filter(|have| !have.is_gone()).map_or(0, |have| have.bytes)
}

/// Estimates the size in bytes of all data saved for a plan's rollback, including the copy of
/// `/etc`.
pub async fn bytes(layout: &Layout, plan: &Plan) -> Result<u64, AptError> {
    let have = installed::query(layout).await?;
    let removed: Vec<PackageChange> = plan.removes.iter().map(Removal::reversed).collect();
    let packages = plan.packages.iter().chain(&removed).map(|package| bytes_of(&have, package));
    Ok(packages.fold(file_system::taken_by(&layout.at("etc")).bytes(), u64::saturating_add))
}

/// Durably saves the previous versions of a plan's packages. A package that cannot be saved is
/// recorded with the reason, and is not an error.
pub async fn save(layout: &Layout, plan: &Plan) -> Result<(), AptError> {
    if layout.is_running_system() && !command::has_network() {
        // We are in the executor's sandbox, which hides the kernel modules, so save the packages in
        // a separate unit.
        let program = command::own_program().map_err(AptError::io("find", "/proc/self/exe"))?;
        let save = Command::new(&program.to_string_lossy()).args([VERB, plan.id.as_str()]);
        save.in_save_unit().output().await?;
    } else {
        save_here(layout, &plan.id).await?;
    }
    for missing in plans::way_back(layout, &plan.id)?.iter().flat_map(WayBack::missing) {
        tracing::warn!("cannot roll back {missing}");
    }
    Ok(())
}

/// Does the work of [`save_previous_versions`] in the current process.
pub async fn save_here(layout: &Layout, id: &PlanId) -> Result<(), AptError> {
    let plan = plans::load(layout, id)?;
    match write(layout, &plan, None).await {
        Err(error @ AptError::Full { .. }) => leave_out(layout, &plan, &error.to_string()).await,
        written => written,
    }
}

/// Records that no package of a plan is saved, and why.
pub(crate) async fn leave_out(layout: &Layout, plan: &Plan, why: &str) -> Result<(), AptError> {
    write(layout, plan, Some(why)).await
}

async fn write(layout: &Layout, plan: &Plan, left_out: Option<&str>) -> Result<(), AptError> {
    durable::fresh_private_directory(&layout.back(&plan.id))?;
    durable::folder(&layout.back(&plan.id).join("debs"))?;
    let have = installed::query(layout).await?;
    let status = apt_get::dpkg_query(layout).arg("--status").output().await?;
    let mut rebuilder = Rebuilder::new(layout, &plan.id)?;
    let mut save = |wanted: PackageChange| match left_out {
        Some(why) => Ok(How::Missing { version: wanted.to, why: why.to_owned() }),
        None => rebuild(layout, &plan.id, &mut rebuilder, &status, wanted),
    };
    let (mut packages, mut removed) = (Vec::new(), Vec::new());
    for package in &plan.packages {
        let how = previous(package, &have).map_or(Ok(How::Remove { purge: false }), &mut save)?;
        packages.push(Earlier { name: package.name.clone(), how });
    }
    for package in &plan.removes {
        removed.push(Earlier { name: package.name.clone(), how: save(package.reversed())? });
    }
    let broken = have.iter().filter(|p| p.is_broken()).map(Installed::sentence).collect();
    let automatic = removals::automatic(layout, &plan.removes).await?;
    let back = WayBack { packages, removed, automatic, broken, replaced: Vec::new() };
    let saved = Repository::back(layout, &plan.id, back.changes());
    // We hold no lock, so dpkg may have changed a package meanwhile. Its saved copy would then mix
    // two versions.
    let now = installed::query(layout).await?;
    if let Some(changed) =
        saved.packages().iter().find(|p| installed::find(&have, p) != installed::find(&now, p))
    {
        let said = format!("another package manager has changed {}", changed.name);
        return Err(AptError::Said { doing: "saving the installed packages", said });
    }
    saved.sync()?;
    rebuilder.finish(staging::shipped(layout, plan).await?)?;
    plans::set_way_back(layout, &plan.id, &back)
}

/// Returns the change that reverts a package from the planned to the previous version, without
/// digest or size. Returns `None` for a new package.
fn previous(package: &PackageChange, have: &[Installed]) -> Option<PackageChange> {
    let from = package.from.clone()?;
    let have = installed::find(have, package).filter(|have| have.version == from);
    Some(PackageChange {
        name: package.name.clone(),
        arch: have.map_or(&package.arch, |have| &have.arch).clone(),
        from: Some(package.to.clone()),
        to: from,
        sha256: String::new(),
        size: 0,
        origin: String::new(),
    })
}

/// Rebuilds one installed package, and returns how a rollback can restore it. `status` is the
/// output of `dpkg-query --status`.
fn rebuild(
    layout: &Layout,
    id: &PlanId,
    rebuilder: &mut Rebuilder,
    status: &str,
    wanted: PackageChange,
) -> Result<How, AptError> {
    let missing = |why: &str| Ok(How::Missing { version: wanted.to.clone(), why: why.to_owned() });
    let identity = Some((wanted.name.as_str(), wanted.arch.as_str(), wanted.to.as_str()));
    let stanza = control::stanzas(status).find(|stanza| control::identity(stanza) == identity);
    let state = stanza.and_then(|stanza| control::field(stanza, "Status")).unwrap_or_default();
    let Some(stanza) = stanza.filter(|_| !state.ends_with("config-files")) else {
        return missing("that version is not installed");
    };
    if state.contains("reinstreq") || state.ends_with("half-installed") {
        return missing("it is only half installed");
    }
    let deb = repository::deb_path(&layout.back(id), &wanted);
    match rebuilder.rebuild(&wanted, stanza) {
        Ok(()) => {}
        Err(error @ AptError::Full { .. }) => return Err(error),
        Err(error) => {
            durable::remove(&deb)?;
            return missing(&chain(&error));
        }
    }
    let (sha256, size) = durable::digest(&deb).map_err(AptError::io("read", &deb))?;
    Ok(How::Repacked {
        package: PackageChange { sha256, size, origin: "repacked".to_owned(), ..wanted },
    })
}

/// Returns whether the saved packages of a staged plan are intact, and are the versions that the
/// plan replaces.
pub async fn is_secured(layout: &Layout, plan: &Plan) -> bool {
    let Ok(Some(back)) = plans::way_back(layout, &plan.id) else { return false };
    // lockkeeper 0.1 failed to save many packages that this version can, so save its plans again.
    let can_do_better = !staging::has_manifest(layout, &plan.id)
        && !back.missing().is_empty()
        && plans::attempts(layout, &plan.id, Way::There).is_ok_and(|started| started == 0);
    back.is_of(plan)
        && !can_do_better
        && repository::verify(&Repository::back(layout, &plan.id, back.changes())).await.is_ok()
}
