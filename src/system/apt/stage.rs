//! Stages a plan: downloads its packages, verifies their digests, and checks that apt can install
//! them offline.

use lockkeeper_core::packages::plan::{PackageChange, PackageRemoval, Plan};
use lockkeeper_host::layout::SystemPathLayout;
use lockkeeper_packages::{plans, refusal::SimulationDifference};

use super::{
    AptError,
    download::download_packages,
    installed,
    repository::{self, LocalRepository},
    saved_packages,
    simulation::{DowngradeExpectation, Simulation},
    space,
};

/// Returns whether a plan's staged packages and the packages saved for its rollback are intact.
pub async fn are_staged_packages_intact(layout: &SystemPathLayout, plan: &Plan) -> bool {
    repository::verify_debs(&LocalRepository::for_stage(layout, plan)).await.is_ok()
        && saved_packages::are_saved_packages_valid(layout, plan).await
}

/// Downloads and verifies a plan's packages, and saves the previous versions for a rollback if they
/// fit on disk too.
pub async fn stage_plan(layout: &SystemPathLayout, plan: &Plan) -> Result<(), AptError> {
    let saved_bytes = saved_packages::estimate_rollback_bytes(layout, plan).await?;
    if space::find_shortage(layout, plan, saved_bytes).await?.is_some() {
        // An older stage stays useful until the new one is complete, so delete it only when its
        // space is needed.
        plans::prune_package_plans(layout, &plan.id)?;
        space::free_rollback_space(
            layout,
            space::find_shortage(layout, plan, saved_bytes).await?.as_ref(),
        )?;
    }
    space::ensure_disk_space_for_plan(layout, plan, 0).await?;
    let rollback_shortage = space::find_shortage(layout, plan, saved_bytes).await?;
    let stage = LocalRepository::for_stage(layout, plan);
    download_packages(layout, &stage).await?;
    repository::verify_debs(&stage).await?;
    verify_offline_install(layout, plan).await?;
    stage.sync_to_disk()?;
    match rollback_shortage {
        Some(shortage) => {
            let why = space::describe_rollback_shortage(layout, &shortage).await;
            saved_packages::record_no_packages_saved(layout, plan, &why).await
        }
        None => saved_packages::save_previous_versions(layout, plan).await,
    }
}

/// Checks with a simulation that apt installs exactly the plan from the stage alone, without
/// network access.
pub async fn verify_offline_install(
    layout: &SystemPathLayout,
    plan: &Plan,
) -> Result<(), AptError> {
    let stage = &LocalRepository::for_stage(layout, plan);
    repository::build_local_repository_index(layout, stage).await?;
    let simulation = repository::simulate_local_repository_install(layout, stage).await?;
    match compare_simulation_with_changes(stage.packages(), stage.removes(), &simulation) {
        None => Ok(()),
        Some(why) => Err(AptError::Differs { id: stage.id().clone(), why: why.to_string() }),
    }
}

/// Compares a simulation with the expected changes and removals. Returns `None` if they match
/// exactly.
#[must_use]
pub(crate) fn compare_simulation_with_changes(
    wanted: &[PackageChange],
    removes: &[PackageRemoval],
    simulation: &Simulation,
) -> Option<SimulationDifference> {
    let downgrades = if repository::has_downgrade(wanted) {
        DowngradeExpectation::Wanted
    } else {
        DowngradeExpectation::Unwanted
    };
    let wanted = wanted.iter().map(installed::name_arch_version_spec).collect();
    let removals: Vec<(&str, &str)> =
        removes.iter().map(|removal| (removal.name.as_str(), removal.arch.as_str())).collect();
    simulation.difference_from_expected(&wanted, &removals, downgrades)
}
