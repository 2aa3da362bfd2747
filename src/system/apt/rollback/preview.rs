//! Simulates the rollback of a confirmed plan. It takes no lock, and writes only to the plan's directory.

use lockkeeper_core::packages::plan::Plan;
use lockkeeper_host::layout::SystemPathLayout;
use lockkeeper_packages::{TransactionRefusal, plans};

use super::{PreparedRollback, checks};
use crate::{
    AptError, installed, repair,
    repository::{self, LocalRepository},
};

/// Returns the packages that a rollback would leave in place, or the reason why it is
/// impossible.
pub async fn preview_rollback(
    layout: &SystemPathLayout,
    plan: &Plan,
) -> Result<Result<Vec<String>, TransactionRefusal>, AptError> {
    let Some(rollback_plan) =
        plans::load_rollback_plan(layout, &plan.id)?.filter(|back| back.matches_plan(plan))
    else {
        return Ok(Err(TransactionRefusal::SavedGone));
    };
    let missing = rollback_plan.unsaved_packages();
    if !missing.is_empty() {
        return Ok(Err(TransactionRefusal::PartlySaved { missing }));
    }
    if let Some(why) = check_packages_unchanged(layout, plan).await? {
        return Ok(Err(why));
    }
    let saved = LocalRepository::for_rollback(layout, &plan.id, rollback_plan.saved_packages());
    if let Err(error) = repository::verify_debs(&saved).await {
        return Ok(Err(TransactionRefusal::SavedUnusable(Box::new(error))));
    }
    let mut ready = PreparedRollback::for_simulation(layout, plan, rollback_plan, saved).await?;
    (ready.saved, ready.retained) =
        match super::exclude_staying(layout, plan, &ready.rollback_plan, ready.saved).await? {
            Ok(found) => found,
            Err(why) => return Ok(Err(why)),
        };
    if let Some(why) = checks::find_rollback_blocker(layout, &ready).await? {
        return Ok(Err(why));
    }
    Ok(Ok((&ready.retained.kernel | &ready.retained.booted).into_iter().collect()))
}

/// Returns a refusal if packages have changed since the plan was installed, or if dpkg has
/// unfinished work.
async fn check_packages_unchanged(
    layout: &SystemPathLayout,
    plan: &Plan,
) -> Result<Option<TransactionRefusal>, AptError> {
    let changed =
        installed::unapplied_changes(plan, &installed::query_dpkg_packages(layout).await?);
    if !changed.is_empty() {
        return Ok(Some(TransactionRefusal::ChangedSinceUpdate(changed)));
    }
    // apt cannot simulate anything while dpkg has unfinished work.
    Ok(repair::has_unfinished_dpkg_work(layout)
        .await?
        .then_some(TransactionRefusal::DpkgUnfinished))
}
