//! The `Confirm` method: deletes a plan's downloaded packages once the node is healthy with the
//! update.

use std::time::Duration;

use lockkeeper_core::packages::plan::PlanId;
use lockkeeper_host::{clock, layout::Layout};
use lockkeeper_packages::{
    PackageError, package_manager,
    plans::{self, Direction, TransactionOutcome},
};

/// Deletes a plan's staged packages and rollback data, unless its transaction is still in progress.
/// The plan's document, result and log remain until another plan is staged. Idempotent.
pub fn confirm(layout: &Layout, id: &PlanId) -> Result<(), PackageError> {
    if plans::is_under_way(layout, id)? {
        return Err(PackageError::Busy(id.clone()));
    }
    if !layout.plan_dir(id).exists() {
        return Ok(());
    }
    package_manager::detect(layout)?.clear_stage_and_rollback(id)
}

/// Like [`confirm`], but keeps the rollback data of an installed plan in place of the previously
/// kept rollback. `keep` is `packages.keep_rollback`.
pub fn confirm_and_keep_rollback(
    layout: &Layout,
    id: &PlanId,
    keep: Duration,
) -> Result<(), PackageError> {
    let result = plans::result(layout, id, Direction::Apply)?;
    if result.is_none() || plans::has_rollback_started(layout, id)? {
        return confirm(layout, id);
    }
    if plans::plan_with_kept_rollback(layout)?.as_ref() == Some(id) {
        return Ok(());
    }
    plans::discard_kept_rollback(layout, "a later update has succeeded")?;
    if keep.is_zero() || result != Some(TransactionOutcome::Complete) {
        return confirm(layout, id);
    }
    package_manager::detect(layout)?.clear_stage(id)?;
    plans::keep_rollback(layout, id, clock::wall())
}
