//! Loads and stores the list of package versions that are denied on this machine alone. The list is one
//! file in the directory of plans.

use lockkeeper_host::{layout::SystemPathLayout, state_file};
use lockkeeper_selection::faulty::{FAULTY_VERSIONS_SCHEMA, FaultyVersions};

use super::{PackageError, durable};

/// Loads the list of faulty versions, which is empty if the file does not exist.
pub fn load_faulty_versions(layout: &SystemPathLayout) -> Result<FaultyVersions, PackageError> {
    Ok(state_file::read_state_file(&layout.faulty_versions_path(), FAULTY_VERSIONS_SCHEMA)?
        .unwrap_or_default())
}

/// Writes the list of faulty versions to disk.
pub fn store_faulty_versions(
    layout: &SystemPathLayout,
    versions: &FaultyVersions,
) -> Result<(), PackageError> {
    durable::create_dir(&layout.package_plans_dir())?;
    Ok(state_file::write_state_file(&layout.faulty_versions_path(), versions)?)
}
