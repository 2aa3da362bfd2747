//! The record on disk.

use lockkeeper_core::workloads::record::{Engine, Record, SCHEMA};
use lockkeeper_host::state_file;
use tracing::info;

use crate::{context::Context, error::WorkloadError};

/// The record, without what is to be ignored; `None` when there is none.
pub(crate) fn load(context: &Context) -> Result<Option<Record>, WorkloadError> {
    let record: Option<Record> = state_file::read(&context.record, SCHEMA)?;
    Ok(record.map(|record| record.without(&context.ignore).of_users(&context.users)))
}

/// Notes that containers were recreated: what is left of one after a power cut is known by its id.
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

/// Does not miss these any more, until the next record is taken. Names as the verification has them.
pub(crate) fn excuse(context: &Context, names: &[&str]) -> Result<(), WorkloadError> {
    let Some(record) = state_file::read::<Record>(&context.record, SCHEMA)? else {
        return Ok(());
    };
    let excused = names.iter().fold(record, |record, name| record.excusing(name));
    info!("not missed any more: {}", names.join(", "));
    Ok(state_file::write(&context.record, &excused)?)
}

/// Removes the record; there need not be one.
pub(crate) fn forget(context: &Context) -> Result<(), WorkloadError> {
    Ok(state_file::remove(&context.record)?)
}
