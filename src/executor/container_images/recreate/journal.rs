//! Reads and writes the journal file that tracks pulled container images and the containers being
//! recreated from them.

use lockkeeper_core::container_images::recreate::{Journal, SCHEMA};
use lockkeeper_host::state_file;

use crate::{context::Context, error::WorkloadError};

pub(crate) fn read(context: &Context) -> Result<Journal, WorkloadError> {
    Ok(state_file::read(&context.recreated, SCHEMA)?.unwrap_or_default())
}

pub(crate) fn write(context: &Context, journal: &Journal) -> Result<(), WorkloadError> {
    Ok(state_file::write(&context.recreated, journal)?)
}
