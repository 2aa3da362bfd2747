//! Remembers the services that ran before the drain. A `pre-apply` hook may stop a worker, whose new version would
//! then first run after the health check, when the next machine is installing it.

use std::path::PathBuf;

use lockkeeper_host::state_file;
use lockkeeper_workloads::record::{RecordedUnit, WORKLOAD_RECORD_SCHEMA_VERSION, WorkloadRecord};
use tracing::info;

use crate::{context::ExecutorContext, error::WorkloadError};

fn path(context: &ExecutorContext) -> PathBuf {
    context.record_file.with_file_name("before-drain.json")
}

/// Stores the `record` from before the `pre-apply` hooks. There is none without such hooks, and after the undrain.
pub(crate) fn store(
    context: &ExecutorContext,
    record: Option<&WorkloadRecord>,
) -> Result<(), WorkloadError> {
    Ok(match record {
        Some(record) => state_file::write_state_file(&path(context), record),
        None => state_file::remove_state_file(&path(context)),
    }?)
}

/// Adds the services that the drain has stopped, if a reboot would start them, too.
pub(super) async fn add_to_record(
    context: &ExecutorContext,
    record: &mut WorkloadRecord,
) -> Result<(), WorkloadError> {
    let before: Option<WorkloadRecord> =
        state_file::read_state_file(&path(context), WORKLOAD_RECORD_SCHEMA_VERSION)?;
    let mut stopped: Vec<RecordedUnit> = before.map_or_default(|before| before.units);
    stopped.retain(|unit| {
        unit.program.is_some() && record.units.iter().all(|now| now.name != unit.name)
    });
    let names: Vec<String> = stopped.iter().map(|unit| unit.name.clone()).collect();
    let now = context.systemd.read_units(&names).await?;
    for unit in stopped {
        if now
            .get(&unit.name)
            .is_some_and(|now| now.file_state == "enabled" && !now.is_timers_job())
        {
            info!(
                "the drain has stopped {}, which is started again for the health check",
                unit.name
            );
            // A service that is slow to stop is killed, and then counts as failed.
            record.failing.retain(|name| *name != unit.name);
            record.units.push(unit);
        }
    }
    Ok(())
}
