//! Loads and modifies the file that holds the workload record, the list of units and containers
//! that ran before the update.

use lockkeeper_host::state_file;
use lockkeeper_workloads::record::{
    ContainerEngine, WORKLOAD_RECORD_SCHEMA_VERSION, WorkloadRecord,
};
use tracing::info;

use crate::{context::ExecutorContext, error::WorkloadError};

/// Loads the workload record without the ignored workloads. Returns `None` if there is no record.
pub(crate) fn load_workload_record(
    context: &ExecutorContext,
) -> Result<Option<WorkloadRecord>, WorkloadError> {
    let record: Option<WorkloadRecord> =
        state_file::read_state_file(&context.record_file, WORKLOAD_RECORD_SCHEMA_VERSION)?;
    Ok(record.map(|record| {
        record.without_workloads_matching(&context.ignore).with_only_users(&context.users)
    }))
}

/// Stores the new ids of recreated containers in the workload record. The ids identify leftover
/// containers after a power failure.
pub(crate) fn update_recorded_container_ids(
    context: &ExecutorContext,
    engine: ContainerEngine,
    ids: &[(&str, &str)],
) -> Result<(), WorkloadError> {
    let Some(mut record) = state_file::read_state_file::<WorkloadRecord>(
        &context.record_file,
        WORKLOAD_RECORD_SCHEMA_VERSION,
    )?
    else {
        return Ok(());
    };
    for container in record.containers.iter_mut().filter(|c| c.engine == engine) {
        if let Some((_, id)) = ids.iter().find(|(name, _)| *name == container.name) {
            (*id).clone_into(&mut container.id);
        }
    }
    Ok(state_file::write_state_file(&context.record_file, &record)?)
}

/// Exempts the named workloads and checks from verification until the next record is taken. The
/// names are those that `Verify` reports.
pub(crate) fn excuse_from_verification(
    context: &ExecutorContext,
    names: &[&str],
) -> Result<(), WorkloadError> {
    let Some(record) = state_file::read_state_file::<WorkloadRecord>(
        &context.record_file,
        WORKLOAD_RECORD_SCHEMA_VERSION,
    )?
    else {
        return Ok(());
    };
    let excused = names.iter().fold(record, |record, name| record.with_excused(name));
    info!("no longer required to be running or healthy: {}", names.join(", "));
    Ok(state_file::write_state_file(&context.record_file, &excused)?)
}

/// Deletes the workload record if it exists.
pub(crate) fn delete_workload_record(context: &ExecutorContext) -> Result<(), WorkloadError> {
    Ok(state_file::remove_state_file(&context.record_file)?)
}
