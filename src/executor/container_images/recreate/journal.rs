//! Reads and writes the journal file that tracks pulled container images and the containers being
//! recreated from them.

use lockkeeper_core::container_images::recreate::{RecreateJournal, SCHEMA};
use lockkeeper_host::state_file;

use crate::{context::ExecutorContext, error::WorkloadError};

pub(crate) fn read_journal(context: &ExecutorContext) -> Result<RecreateJournal, WorkloadError> {
    Ok(state_file::read(&context.recreate_journal_file, SCHEMA)?.unwrap_or_default())
}

pub(crate) fn write_journal(
    context: &ExecutorContext,
    journal: &RecreateJournal,
) -> Result<(), WorkloadError> {
    Ok(state_file::write(&context.recreate_journal_file, journal)?)
}
