//! A helper for durably writing the configuration files and scripts that image slots need.

use std::{fs, os::unix::fs::PermissionsExt as _, path::Path};

use lockkeeper_host::state_file;

use super::SlotError;

/// Writes a file durably with the given mode, creating its parent directories if needed.
pub(super) fn put(path: &Path, text: &[u8], mode: u32) -> Result<(), SlotError> {
    let failed = || SlotError::io(format!("write {}", path.display()));
    if let Some(folder) = path.parent() {
        fs::create_dir_all(folder).map_err(failed())?;
    }
    state_file::replace(path, text, mode).map_err(failed())?;
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).map_err(failed())
}
