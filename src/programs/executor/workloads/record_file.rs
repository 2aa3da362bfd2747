//! Loads and modifies the file that holds the workload record, the list of units and containers
//! that ran before the update.

use lockkeeper_host::state_file::{self, StateFileError};
use lockkeeper_workloads::record::{Container, WORKLOAD_RECORD_SCHEMA_VERSION, WorkloadRecord};
use tracing::info;

use crate::{context::ExecutorContext, error::WorkloadError};

/// Loads the workload record as it is stored.
pub(super) fn load_unfiltered_record(
    context: &ExecutorContext,
) -> Result<Option<WorkloadRecord>, StateFileError> {
    state_file::read_state_file(&context.record_file, WORKLOAD_RECORD_SCHEMA_VERSION)
}

/// Loads the workload record without the ignored workloads. Returns `None` if there is no record.
pub(crate) fn load_workload_record(
    context: &ExecutorContext,
) -> Result<Option<WorkloadRecord>, WorkloadError> {
    Ok(load_unfiltered_record(context)?.map(|record| {
        record.without_workloads_matching(&context.ignore).with_only_users(&context.users)
    }))
}

/// Replaces the stored record, if there is one, by what `change` makes of it.
pub(crate) fn edit_workload_record(
    context: &ExecutorContext,
    change: impl FnOnce(WorkloadRecord) -> WorkloadRecord,
) -> Result<(), WorkloadError> {
    match load_unfiltered_record(context)? {
        Some(record) => Ok(state_file::write_state_file(&context.record_file, &change(record))?),
        None => Ok(()),
    }
}

/// Keeps the workloads that stop from now on in the record.
pub(crate) fn mark_record_as_refreshed(context: &ExecutorContext) -> Result<(), WorkloadError> {
    edit_workload_record(context, |record| WorkloadRecord { refreshed: true, ..record })
}

/// Stores the ids that recreated containers have in `now`. They identify leftover containers after a
/// power failure, and the containers whose namespaces others share.
pub(crate) fn update_recorded_containers(
    context: &ExecutorContext,
    now: &[Container],
) -> Result<(), WorkloadError> {
    edit_workload_record(context, |mut record| {
        for own in &mut record.containers {
            let mut all = now.iter();
            if let Some(new) = all.find(|new| (new.engine, &new.name) == (own.engine, &own.name)) {
                (own.id, own.shares_with) = (new.id.clone(), new.shares_with.clone());
            }
        }
        record
    })
}

/// Exempts the named workloads and checks from verification until the next record is taken. The
/// names are those that `Verify` reports.
pub(crate) fn excuse_from_verification(
    context: &ExecutorContext,
    names: &[&str],
) -> Result<(), WorkloadError> {
    edit_workload_record(context, |record| {
        info!("no longer required to be running or healthy: {}", names.join(", "));
        names.iter().fold(record, |record, name| record.with_excused(name))
    })
}

/// Deletes the workload record if it exists.
pub(crate) fn delete_workload_record(context: &ExecutorContext) -> Result<(), WorkloadError> {
    Ok(state_file::remove_state_file(&context.record_file)?)
}
