//! The steps of staging that apt and dnf share: reuse or rebuild a plan's stage, enforce the
//! rollback policy, and prune older plans.

use lockkeeper_config::settings::WithoutWayBack;
use lockkeeper_core::packages::plan::{Plan, PlanId};
use lockkeeper_host::layout::Layout;

use super::{
    PackageError, PackageManager,
    plans::{self, Way},
};

/// Stages a plan that an update check has stored. An intact stage is reused and a damaged one is
/// rebuilt; a failed rebuild leaves no staged files. Older plans are removed unless they are still
/// in use. `policy` decides whether to accept a plan that cannot be rolled back.
pub async fn stage(
    manager: &dyn PackageManager,
    layout: &Layout,
    id: &PlanId,
    policy: WithoutWayBack,
) -> Result<(), PackageError> {
    let plan = plans::load(layout, id)?;
    let good = plans::is_staged(layout, id) && manager.is_good(&plan).await;
    if plans::is_under_way(layout, id)? {
        return if good { Ok(()) } else { Err(PackageError::Busy(id.clone())) };
    }
    // Staging a plan again is a request to retry it, so drop its earlier results.
    plans::forget_result(layout, id, Way::There)?;
    plans::forget_result(layout, id, Way::Back)?;
    if good {
        manager.prove(&plan).await?;
        if let Err(error) = plans::judge(layout, id, policy) {
            manager.clear(id)?;
            return Err(error);
        }
        return plans::prune(layout, id);
    }
    manager.clear(id)?;
    if let Err(error) = make(manager, layout, &plan, policy).await {
        manager.clear(id)?;
        return Err(error);
    }
    // Prune older stages only once the new one is complete: a cycle may be about to apply one of
    // them.
    plans::prune(layout, id)
}

async fn make(
    manager: &dyn PackageManager,
    layout: &Layout,
    plan: &Plan,
    policy: WithoutWayBack,
) -> Result<(), PackageError> {
    manager.fill(plan).await?;
    plans::judge(layout, &plan.id, policy)?;
    plans::publish(layout, &plan.id)
}
