//! Keeps the machine's copy of its fleet's settings, which the agent hands over. They can only say when
//! updates are installed, and keep packages back.

use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt as _,
    path::Path,
};

use lockkeeper_api::error::Error;
use lockkeeper_config::shared::{SHARED_KEYS, check_shared_setting, shared_settings_path};
use lockkeeper_core::lock::semaphore::MAX_GROUPS_PER_NODE;
use lockkeeper_fleet::shared_settings::SharedSettings;
use lockkeeper_host::state_file;

pub(crate) fn replace_copy(root: &Path, new: SharedSettings) -> Result<(), Error> {
    let new =
        SharedSettings { changed: new.changed, values: new.values, ..SharedSettings::default() };
    if new.values.len() > SHARED_KEYS.len() * (MAX_GROUPS_PER_NODE + 1) {
        return Err(Error::InvalidArgument("too many settings".to_owned()));
    }
    for setting in &new.values {
        check_shared_setting(setting, root)
            .map_err(|why| Error::InvalidArgument(format!("{}: {why}", setting.scope())))?;
    }
    let path = shared_settings_path(root);
    // Like the configuration, it is read by the agent and by every user's `rebootctl`.
    let write = || {
        state_file::replace_file_atomically(&path, &serde_json::to_vec_pretty(&new)?, 0o644)?;
        fs::set_permissions(&path, Permissions::from_mode(0o644))
    };
    write().map_err(|error| Error::Failed(format!("cannot write {}: {error}", path.display())))
}
