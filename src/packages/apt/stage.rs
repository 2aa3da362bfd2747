//! Stages a plan: downloads its packages, verifies their digests, and checks that apt can install
//! them offline.

use lockkeeper_core::packages::plan::{PackageChange, Plan, Removal};
use lockkeeper_host::layout::Layout;

use super::{
    AptError,
    download::download,
    installed, plans,
    repository::{self, Repository},
    simulation::{Difference, Downgrades, Simulation},
    space, way_back,
};

/// Returns whether a plan's staged packages and the packages saved for its rollback are intact.
pub async fn is_good(layout: &Layout, plan: &Plan) -> bool {
    repository::verify(&Repository::stage(layout, plan)).await.is_ok()
        && way_back::is_secured(layout, plan).await
}

/// Downloads and verifies a plan's packages, and saves the previous versions for a rollback if they
/// fit on disk too.
pub async fn fill(layout: &Layout, plan: &Plan) -> Result<(), AptError> {
    let saved_bytes = way_back::bytes(layout, plan).await?;
    if space::lack(layout, plan, saved_bytes).await?.is_some() {
        // An older stage stays useful until the new one is complete, so delete it only when its
        // space is needed.
        plans::prune(layout, &plan.id)?;
        space::make_room(layout, space::lack(layout, plan, saved_bytes).await?.as_ref())?;
    }
    space::check(layout, plan, 0).await?;
    let without = space::lack(layout, plan, saved_bytes).await?;
    let stage = Repository::stage(layout, plan);
    download(layout, &stage).await?;
    repository::verify(&stage).await?;
    prove(layout, plan).await?;
    stage.sync()?;
    match without {
        Some(lack) => {
            let why = space::no_room_for_way_back(layout, &lack).await;
            way_back::leave_out(layout, plan, &why).await
        }
        None => way_back::save(layout, plan).await,
    }
}

/// Checks with a simulation that apt installs exactly the plan from the stage alone, without
/// network access.
pub async fn prove(layout: &Layout, plan: &Plan) -> Result<(), AptError> {
    let stage = &Repository::stage(layout, plan);
    repository::build(layout, stage).await?;
    let simulation = repository::simulate(layout, stage).await?;
    match difference(stage.packages(), stage.removes(), &simulation) {
        None => Ok(()),
        Some(why) => Err(AptError::Differs { id: stage.id().clone(), why: why.to_string() }),
    }
}

/// Compares a simulation with the expected changes and removals. Returns `None` if they match
/// exactly.
#[must_use]
pub(crate) fn difference(
    wanted: &[PackageChange],
    removes: &[Removal],
    simulation: &Simulation,
) -> Option<Difference> {
    let downgrades =
        if repository::goes_back(wanted) { Downgrades::Wanted } else { Downgrades::Unwanted };
    let wanted = wanted.iter().map(installed::exact_name).collect();
    let goes: Vec<(&str, &str)> =
        removes.iter().map(|going| (going.name.as_str(), going.arch.as_str())).collect();
    simulation.difference(&wanted, &goes, downgrades)
}
