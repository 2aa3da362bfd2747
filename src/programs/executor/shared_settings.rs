//! Keeps the machine's copy of its fleet's settings, which the agent hands over. They can only say when
//! updates are installed, and keep packages back.

use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt as _,
    path::Path,
};

use lockkeeper_api::error::Error;
use lockkeeper_config::shared::shared_settings_path;
use lockkeeper_fleet::shared_settings::SharedSettings;
use lockkeeper_host::state_file;

/// Well above what a store keeps.
const MAX_COPY_BYTES: usize = 1 << 20;

pub(crate) fn replace_copy(root: &Path, new: SharedSettings) -> Result<(), Error> {
    let new =
        SharedSettings { changed: new.changed, values: new.values, ..SharedSettings::default() };
    // Each value is checked when it is read, so that one bad value does not void the others.
    let text = serde_json::to_vec_pretty(&new).ok().filter(|text| text.len() <= MAX_COPY_BYTES);
    let text = text.ok_or_else(|| Error::InvalidArgument("too many settings".to_owned()))?;
    let path = shared_settings_path(root);
    // Like the configuration, it is read by the agent and by every user's `rebootctl`.
    let write = || {
        state_file::replace_file_atomically(&path, &text, 0o644)?;
        fs::set_permissions(&path, Permissions::from_mode(0o644))
    };
    write().map_err(|error| Error::Failed(format!("cannot write {}: {error}", path.display())))
}
