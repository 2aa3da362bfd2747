//! The executor's copy of the quarantine, and the packages that dpkg blames for a failed installation.

use std::path::PathBuf;

use lockkeeper_core::{
    disturbance::{Disturbance, DisturbanceKind},
    packages::{
        plan::{Plan, PlanId},
        version::NamedVersion,
    },
    quarantine::{QUARANTINE_SCHEMA, Quarantine},
};
use lockkeeper_host::{layout::SystemPathLayout, state_file};
use serde::{Deserialize, Serialize};

use super::{
    PackageError, durable,
    plans::{self, TransactionDirection},
};

/// The packages that have made an installation fail.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct BlamedPackages {
    pub names: Vec<String>,
    /// Set if none of them has failed by itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disturbance: Option<DisturbanceKind>,
}

#[derive(Serialize, Deserialize)]
struct BlamedPackagesFile {
    schema: u32,
    #[serde(flatten)]
    blamed: BlamedPackages,
}

fn quarantine_path(layout: &SystemPathLayout) -> PathBuf {
    layout.package_plans_dir().join("quarantine.json")
}

fn blamed_packages_path(layout: &SystemPathLayout, id: &PlanId) -> PathBuf {
    layout.plan_dir(id).join("blamed.json")
}

/// Loads the quarantine that the agent has last handed over.
pub fn load_quarantine(layout: &SystemPathLayout) -> Result<Quarantine, PackageError> {
    Ok(state_file::read_state_file(&quarantine_path(layout), QUARANTINE_SCHEMA)?
        .unwrap_or_default())
}

pub fn store_quarantine(
    layout: &SystemPathLayout,
    quarantine: &Quarantine,
) -> Result<(), PackageError> {
    durable::create_dir(&layout.package_plans_dir())?;
    Ok(state_file::write_state_file(&quarantine_path(layout), quarantine)?)
}

/// Records the packages that have made the installation of a plan fail. Each installation begins
/// with none, so that it does not inherit those of an earlier one.
pub fn store_blamed_packages(
    layout: &SystemPathLayout,
    id: &PlanId,
    blamed: BlamedPackages,
) -> Result<(), PackageError> {
    let path = blamed_packages_path(layout, id);
    if blamed.names.is_empty() {
        return Ok(state_file::remove_state_file(&path)?);
    }
    Ok(state_file::write_state_file(&path, &BlamedPackagesFile { schema: 1, blamed })?)
}

fn load_blamed_packages(
    layout: &SystemPathLayout,
    id: &PlanId,
) -> Result<BlamedPackages, PackageError> {
    let file: Option<BlamedPackagesFile> =
        state_file::read_state_file(&blamed_packages_path(layout, id), 1)?;
    Ok(file.map_or_default(|file| file.blamed))
}

/// Returns the names of the packages of `plan`, and of others whose triggers have made its installation fail.
pub fn packages_involved_in(
    layout: &SystemPathLayout,
    plan: &Plan,
) -> Result<Vec<String>, PackageError> {
    let mut names = load_blamed_packages(layout, &plan.id)?.names;
    names.extend(plan.packages.iter().map(|package| package.name.clone()));
    Ok(names)
}

/// Returns the sources of the plan's packages that have made its installation fail, and what else has. There are
/// no sources if dpkg has blamed no package, or if the installation was interrupted.
pub fn explain_failed_installation(
    layout: &SystemPathLayout,
    id: &PlanId,
) -> Result<(Option<Vec<NamedVersion>>, Option<Disturbance>), PackageError> {
    if plans::load_transaction_attempts(layout, id, TransactionDirection::Apply)? > 1 {
        return Ok((None, Some(Disturbance::interruption())));
    }
    let BlamedPackages { names, disturbance } = load_blamed_packages(layout, id)?;
    let Some(first) = names.first() else {
        // dpkg blames a package for each error that it lives to report.
        return Ok((
            None,
            blamed_packages_path(layout, id).exists().then(Disturbance::interruption),
        ));
    };
    let sources = plans::load_stored_plan(layout, id)?.sources_of(&names);
    Ok((Some(sources), disturbance.map(|kind| Disturbance::new(kind, first))))
}
