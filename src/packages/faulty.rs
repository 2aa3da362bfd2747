//! Loads and stores the list of package versions that failed to install on this machine or were
//! rolled back. The list is one file in the directory of plans.

use lockkeeper_core::packages::choice::faulty::{Memory, SCHEMA};
use lockkeeper_host::{layout::Layout, state_file};

use super::{PackageError, durable};

/// Loads the list of faulty versions, which is empty if the file does not exist.
pub fn recall(layout: &Layout) -> Result<Memory, PackageError> {
    Ok(state_file::read(&layout.faulty(), SCHEMA)?.unwrap_or_default())
}

/// Writes the list of faulty versions to disk.
pub fn remember(layout: &Layout, memory: &Memory) -> Result<(), PackageError> {
    durable::folder(&layout.plans())?;
    Ok(state_file::write(&layout.faulty(), memory)?)
}
