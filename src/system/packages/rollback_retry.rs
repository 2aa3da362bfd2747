//! Prepares another attempt at a rollback that has failed.

use lockkeeper_core::packages::plan::PlanId;
use lockkeeper_host::{layout::SystemPathLayout, state_file};

use super::{
    PackageError,
    plans::{self, TransactionDirection, TransactionOutcome},
};

/// Makes a rollback that has failed count as interrupted, so that the next attempt continues it.
pub fn reopen_failed_rollback(layout: &SystemPathLayout, id: &PlanId) -> Result<(), PackageError> {
    let direction = TransactionDirection::Rollback;
    if let Some(TransactionOutcome::Failed { .. }) =
        plans::load_transaction_outcome(layout, id, direction)?
    {
        plans::store_transaction_attempts(layout, id, direction, 1)?;
        state_file::remove_state_file(&layout.plan_dir(id).join(direction.result_file_name()))?;
    }
    Ok(())
}
