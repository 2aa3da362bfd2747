//! Loads and modifies the file that holds the workload record, the list of units and containers
//! that ran before the update.

use lockkeeper_core::workloads::record::{Engine, Record, SCHEMA};
use lockkeeper_host::state_file;
use tracing::info;

use crate::{context::Context, error::WorkloadError};

/// Loads the workload record without the ignored workloads. Returns `None` if there is no record.
pub(crate) fn load(context: &Context) -> Result<Option<Record>, WorkloadError> {
    let record: Option<Record> = state_file::read(&context.record, SCHEMA)?;
    Ok(record.map(|record| record.without(&context.ignore).of_users(&context.users)))
}

/// Stores the new ids of recreated containers in the workload record. The ids identify leftover
/// containers after a power failure.
pub(crate) fn note_ids(
    context: &Context,
    engine: Engine,
    ids: &[(&str, &str)],
) -> Result<(), WorkloadError> {
    let Some(mut record) = state_file::read::<Record>(&context.record, SCHEMA)? else {
        return Ok(());
    };
    for container in record.containers.iter_mut().filter(|c| c.engine == engine) {
        if let Some((_, id)) = ids.iter().find(|(name, _)| *name == container.name) {
            (*id).clone_into(&mut container.id);
        }
    }
    Ok(state_file::write(&context.record, &record)?)
}

/// Exempts the named workloads and checks from verification until the next record is taken. The
/// names are those that `Verify` reports.
pub(crate) fn excuse(context: &Context, names: &[&str]) -> Result<(), WorkloadError> {
    let Some(record) = state_file::read::<Record>(&context.record, SCHEMA)? else {
        return Ok(());
    };
    let excused = names.iter().fold(record, |record, name| record.excusing(name));
    info!("no longer required to be running or healthy: {}", names.join(", "));
    Ok(state_file::write(&context.record, &excused)?)
}

/// Deletes the workload record if it exists.
pub(crate) fn forget(context: &Context) -> Result<(), WorkloadError> {
    Ok(state_file::remove(&context.record)?)
}
