//! Reads and writes the journal file that tracks pulled container images and the containers being
//! recreated from them.

use lockkeeper_host::state_file;
use lockkeeper_workloads::container_images::recreate::{
    ContainerUpdateJournal, UPDATE_JOURNAL_SCHEMA_VERSION,
};

use crate::{context::ExecutorContext, error::WorkloadError};

pub(crate) fn read_recreate_journal(
    context: &ExecutorContext,
) -> Result<ContainerUpdateJournal, WorkloadError> {
    Ok(state_file::read_state_file(&context.recreate_journal_file, UPDATE_JOURNAL_SCHEMA_VERSION)?
        .unwrap_or_default())
}

pub(crate) fn write_recreate_journal(
    context: &ExecutorContext,
    journal: &ContainerUpdateJournal,
) -> Result<(), WorkloadError> {
    Ok(state_file::write_state_file(&context.recreate_journal_file, journal)?)
}
