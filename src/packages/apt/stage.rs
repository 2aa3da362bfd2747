//! Staging: downloads a plan, verifies every byte, and proves that it can be applied offline.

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

/// Are the stage of a plan and the rollback of it as they were made?
pub async fn is_good(layout: &Layout, plan: &Plan) -> bool {
    repository::verify(&Repository::stage(layout, plan)).await.is_ok()
        && way_back::is_secured(layout, plan).await
}

/// Fills the stage of a plan, and secures the rollback of it, if there is room for that as well.
pub async fn fill(layout: &Layout, plan: &Plan) -> Result<(), AptError> {
    let saved_bytes = way_back::bytes(layout, plan).await?;
    if space::lack(layout, plan, saved_bytes).await?.is_some() {
        // An older stage is of use until there is a newer one, unless it is in its way.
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

/// Makes apt show that the stage alone, without network, gives exactly the plan.
pub async fn prove(layout: &Layout, plan: &Plan) -> Result<(), AptError> {
    let stage = &Repository::stage(layout, plan);
    repository::build(layout, stage).await?;
    let simulation = repository::simulate(layout, stage).await?;
    match difference(stage.packages(), stage.removes(), &simulation) {
        None => Ok(()),
        Some(why) => Err(AptError::Differs { id: stage.id().clone(), why: why.to_string() }),
    }
}

/// How a simulation differs from a set of changes and removals; `None` when it is exactly that.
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
