//! `Confirm`: the node is good on a plan; its archives are no longer needed.

use std::time::Duration;

use lockkeeper_core::packages::plan::PlanId;
use lockkeeper_host::{clock, layout::Layout};
use lockkeeper_packages::{
    PackageError, package_manager,
    plans::{self, Outcome, Way},
};

/// Removes a plan's stage and its rollback. Its document, result and log stay as a small record until another
/// plan is staged. A transaction under way keeps its stage. Idempotent.
pub fn confirm(layout: &Layout, id: &PlanId) -> Result<(), PackageError> {
    if plans::is_under_way(layout, id)? {
        return Err(PackageError::Busy(id.clone()));
    }
    if !layout.plan(id).exists() {
        return Ok(());
    }
    package_manager::of(layout)?.clear(id)
}

/// As [`confirm`], but if the plan is installed, its rollback replaces the kept one. `keep` is
/// `packages.keep_rollback`.
pub fn confirm_and_keep(layout: &Layout, id: &PlanId, keep: Duration) -> Result<(), PackageError> {
    let result = plans::result(layout, id, Way::There)?;
    if result.is_none() || plans::is_gone_back_from(layout, id)? {
        return confirm(layout, id);
    }
    if plans::kept(layout)?.as_ref() == Some(id) {
        return Ok(());
    }
    plans::discard_kept(layout, "a later update has succeeded")?;
    if keep.is_zero() || result != Some(Outcome::Complete) {
        return confirm(layout, id);
    }
    package_manager::of(layout)?.clear_stage(id)?;
    plans::keep_rollback(layout, id, clock::wall())
}
