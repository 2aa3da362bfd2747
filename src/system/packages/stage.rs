//! The steps of staging that apt and dnf share: reuse or rebuild a plan's stage, enforce the
//! rollback policy, and prune older plans.

use lockkeeper_config::settings::NoRollbackPolicy;
use lockkeeper_core::packages::plan::{Plan, PlanId};
use lockkeeper_host::layout::SystemPathLayout;

use super::{
    PackageError, PackageManager,
    plans::{self, TransactionDirection},
};

/// Stages a plan that an update check has stored. An intact stage is reused and a damaged one is
/// rebuilt; a failed rebuild leaves no staged files. Older plans are removed unless they are still
/// in use. `policy` decides whether to accept a plan that cannot be rolled back.
pub async fn stage_update_plan(
    manager: &dyn PackageManager,
    layout: &SystemPathLayout,
    id: &PlanId,
    policy: NoRollbackPolicy,
) -> Result<(), PackageError> {
    let plan = plans::load_stored_plan(layout, id)?;
    let is_intact = plans::is_staged(layout, id) && manager.is_stage_intact(&plan).await;
    if plans::is_transaction_under_way(layout, id)? {
        return if is_intact { Ok(()) } else { Err(PackageError::Busy(id.clone())) };
    }
    // Staging a plan again is a request to retry it, so drop its earlier results.
    plans::clear_transaction_outcome(layout, id, TransactionDirection::Apply)?;
    plans::clear_transaction_outcome(layout, id, TransactionDirection::Rollback)?;
    if is_intact {
        manager.simulate_staged_install(&plan).await?;
        if let Err(error) = plans::enforce_rollback_policy(layout, id, policy) {
            manager.clear_stage_and_rollback(id)?;
            return Err(error);
        }
        return plans::prune_package_plans(layout, id);
    }
    manager.clear_stage_and_rollback(id)?;
    if let Err(error) = stage_plan_from_scratch(manager, layout, &plan, policy).await {
        manager.clear_stage_and_rollback(id)?;
        return Err(error);
    }
    // Prune older stages only once the new one is complete: a cycle may be about to apply one of
    // them.
    plans::prune_package_plans(layout, id)
}

async fn stage_plan_from_scratch(
    manager: &dyn PackageManager,
    layout: &SystemPathLayout,
    plan: &Plan,
    policy: NoRollbackPolicy,
) -> Result<(), PackageError> {
    manager.fill_stage(plan).await?;
    plans::enforce_rollback_policy(layout, &plan.id, policy)?;
    plans::mark_staged(layout, &plan.id)
}
