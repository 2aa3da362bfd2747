//! Stores what cycles have lost.

use std::path::PathBuf;

use lockkeeper_core::error::format_error_chain;
use lockkeeper_host::state_file;
use lockkeeper_workloads::losses::{LOSSES_SCHEMA, Losses};
use tracing::warn;

use crate::{context::ExecutorContext, error::WorkloadError};

fn losses_path(context: &ExecutorContext) -> PathBuf {
    context.record_file.with_file_name("losses.json")
}

/// A damaged file counts as empty, so that it does not stop the updates for good.
pub(super) fn load(context: &ExecutorContext) -> Losses {
    let stored = state_file::read_state_file(&losses_path(context), LOSSES_SCHEMA);
    let stored = stored.inspect_err(|error| warn!("{}", format_error_chain(error)));
    let mut losses: Losses = stored.ok().flatten().unwrap_or_default();
    losses.schema = LOSSES_SCHEMA;
    losses
}

pub(crate) fn edit(
    context: &ExecutorContext,
    change: impl FnOnce(&mut Losses),
) -> Result<(), WorkloadError> {
    let _guard = context.losses_lock.lock();
    let before = load(context);
    let mut losses = before.clone();
    change(&mut losses);
    if losses != before {
        state_file::write_state_file(&losses_path(context), &losses)?;
    }
    Ok(())
}
