//! What is remembered of versions that could not be installed here: one file beside the plans.

use lockkeeper_core::packages::choice::faulty::{Memory, SCHEMA};
use lockkeeper_host::{layout::Layout, state_file};

use super::{PackageError, durable};

/// What is remembered.
pub fn recall(layout: &Layout) -> Result<Memory, PackageError> {
    Ok(state_file::read(&layout.faulty(), SCHEMA)?.unwrap_or_default())
}

/// Writes that down.
pub fn remember(layout: &Layout, memory: &Memory) -> Result<(), PackageError> {
    durable::folder(&layout.plans())?;
    Ok(state_file::write(&layout.faulty(), memory)?)
}
