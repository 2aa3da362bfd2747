//! What is remembered of versions that could not be installed here: one file beside the plans.

use super::{PackageError, durable};
use crate::{
    adapters::{layout::Layout, state_file},
    core::packages::choice::faulty::{Memory, SCHEMA},
};

/// What is remembered.
pub fn recall(layout: &Layout) -> Result<Memory, PackageError> {
    Ok(state_file::read(&layout.faulty(), SCHEMA)?.unwrap_or_default())
}

/// Writes that down.
pub fn remember(layout: &Layout, memory: &Memory) -> Result<(), PackageError> {
    durable::folder(&layout.plans())?;
    Ok(state_file::write(&layout.faulty(), memory)?)
}
