//! A helper for durably writing the configuration files and scripts that image slots need.

use std::{fs, os::unix::fs::PermissionsExt as _, path::Path};

use lockkeeper_host::state_file;

use super::ImageSlotError;

/// Writes a file durably with the given mode, creating its parent directories if needed.
pub(super) fn write_file_creating_parents(
    path: &Path,
    text: &[u8],
    mode: u32,
) -> Result<(), ImageSlotError> {
    let failed = || ImageSlotError::io(format!("write {}", path.display()));
    if let Some(dir) = path.parent() {
        fs::create_dir_all(dir).map_err(failed())?;
    }
    state_file::replace_file_atomically(path, text, mode).map_err(failed())?;
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).map_err(failed())
}
