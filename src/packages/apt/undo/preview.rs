//! Simulates the rollback of a confirmed plan. It takes no lock, and writes only to the plan's directory.

use lockkeeper_core::packages::plan::Plan;
use lockkeeper_host::layout::Layout;

use super::{Ready, obstacle, running};
use crate::{
    Leftovers, Refusal,
    apt::{
        AptError,
        exact::{self, Staying},
        installed, plans, repair,
        repository::{self, Repository},
    },
    log::Log,
};

/// Returns the packages and files that a rollback would leave in place, or the reason why it is
/// impossible.
pub async fn preview(layout: &Layout, plan: &Plan) -> Result<Result<Leftovers, Refusal>, AptError> {
    let Some(back) = plans::way_back(layout, &plan.id)?.filter(|back| back.is_of(plan)) else {
        return Ok(Err(Refusal::SavedGone));
    };
    let missing = back.missing();
    if !missing.is_empty() {
        return Ok(Err(Refusal::PartlySaved { missing }));
    }
    if let Some(why) = changed_packages(layout, plan).await? {
        return Ok(Err(why));
    }
    let earlier = Repository::back(layout, &plan.id, back.changes());
    if let Err(error) = repository::verify(&earlier).await {
        return Ok(Err(Refusal::SavedUnusable(Box::new(error))));
    }
    repository::build(layout, &earlier).await?;
    let staying =
        Staying { kernel: running::find(layout, plan, &back).await?, ..Staying::default() };
    let log = Log::open(layout.back(&plan.id).join("preview.log"))?;
    let ready = Ready { plan: plan.clone(), back, earlier, staying, log, _lock: None };
    if let Some(why) = obstacle::find(layout, &ready).await? {
        return Ok(Err(why));
    }
    let packages = ready.staying.kernel.into_iter().collect();
    Ok(Ok(Leftovers { packages, changed_since: exact::changed_since(layout, &plan.id)? }))
}

/// Returns a refusal if packages have changed since the plan was installed, or if dpkg has
/// unfinished work.
async fn changed_packages(layout: &Layout, plan: &Plan) -> Result<Option<Refusal>, AptError> {
    let changed = installed::lacks(plan, &installed::query(layout).await?);
    if !changed.is_empty() {
        return Ok(Some(Refusal::ChangedSinceUpdate(changed)));
    }
    // apt cannot simulate anything while dpkg has unfinished work.
    Ok(repair::is_needed(layout).await?.then_some(Refusal::DpkgUnfinished))
}
