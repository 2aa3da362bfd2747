//! The `Confirm` method: deletes a plan's downloaded packages once the node is healthy with the
//! update.

use std::time::Duration;

use lockkeeper_core::packages::plan::PlanId;
use lockkeeper_host::{clock, layout::SystemPathLayout};
use lockkeeper_packages::{
    PackageError, held_space,
    plans::{self, TransactionDirection, TransactionOutcome},
    unbooted,
};

use crate::package_manager;

/// Deletes a plan's staged packages and rollback data, unless its transaction is still in progress.
/// The plan's document, result and log remain until another plan is staged. Idempotent.
pub fn delete_confirmed_plan_files(
    layout: &SystemPathLayout,
    id: &PlanId,
) -> Result<(), PackageError> {
    if plans::is_transaction_under_way(layout, id)? {
        return Err(PackageError::Busy(id.clone()));
    }
    if !layout.plan_dir(id).exists() {
        return Ok(());
    }
    package_manager::detect_package_manager(layout)?.clear_stage_and_rollback(id)
}

/// Like [`delete_confirmed_plan_files`], but keeps the rollback data of an installed plan in place of the previously
/// kept rollbacks, unless they wait for the same reboot. `keep` is `packages.keep_rollback`.
pub fn confirm_plan_and_keep_rollback(
    layout: &SystemPathLayout,
    id: &PlanId,
    keep: Duration,
) -> Result<(), PackageError> {
    let result = plans::load_transaction_outcome(layout, id, TransactionDirection::Apply)?;
    if result.is_none() || plans::has_rollback_started(layout, id)? {
        return delete_confirmed_plan_files(layout, id);
    }
    if plans::plan_with_kept_rollback(layout)?.as_ref() == Some(id) {
        return Ok(());
    }
    let boot_of = |id: &PlanId| unbooted::load_marker(layout, id).map(|marker| marker.boot);
    let boot = boot_of(id);
    plans::discard_kept_rollbacks(layout, "a later update has succeeded", |earlier| {
        boot.is_none() || boot_of(earlier) != boot
    })?;
    if keep.is_zero() || result != Some(TransactionOutcome::Complete) {
        return delete_confirmed_plan_files(layout, id);
    }
    package_manager::detect_package_manager(layout)?.clear_staged_packages(id)?;
    plans::confirm_plan_keeping_rollback(layout, id, clock::wall_clock_now())?;
    held_space::cap_kept_rollbacks(layout)
}
