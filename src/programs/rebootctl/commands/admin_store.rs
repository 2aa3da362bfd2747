//! Reaches the lock's store without the agent, whose token for a hub has no administrator's rights.

use std::{fs::File, path::Path, sync::Once};

use lockkeeper_config::{
    load_config,
    settings::{Settings, Strategy},
};
use lockkeeper_lock::{LockStore, configured};

use crate::error::CliError;

/// Only root can read it.
pub(crate) const ADMIN_TOKEN_FILE: &str = "/etc/lockkeeper/hub-admin-token";
pub(crate) const AGENT_STATE_DIR: &str = "/var/lib/lockkeeper";

/// Returns the hub with an administrator's rights and this machine's first group, if the caller has such
/// a token and the hub accepts it. Without one, the caller still has the rights of any machine.
pub(super) async fn hub_as_administrator() -> Result<Option<(LockStore, String)>, CliError> {
    static NOTE: Once = Once::new();
    let found = hub_with_admin_token();
    if let Some((LockStore::FleetLock(hub), _)) = &found
        && hub.is_token_refused().await?
    {
        let note = "so this command has only the rights of an ordinary machine";
        NOTE.call_once(|| eprintln!("note: the hub refuses {ADMIN_TOKEN_FILE}, {note}"));
        return Ok(None);
    }
    Ok(found)
}

fn hub_with_admin_token() -> Option<(LockStore, String)> {
    File::open(ADMIN_TOKEN_FILE).ok()?;
    // The agent goes on with its last good configuration, so an error in it must not prevent a halt.
    let loaded = load_config(Path::new("/")).ok()?;
    let Settings { strategy, lock, .. } = &loaded.settings;
    (*strategy == Strategy::FleetLock).then(|| {
        let (dir, token) = (Path::new(AGENT_STATE_DIR), Path::new(ADMIN_TOKEN_FILE));
        (
            configured::administrator_store(&loaded.settings, dir, token),
            lock.groups.first().cloned().unwrap_or_default(),
        )
    })
}

/// Returns this machine's fleet's store, with the most rights that the caller has.
pub(super) async fn store_of_fleet() -> Result<LockStore, CliError> {
    if let Some((hub, _)) = hub_as_administrator().await? {
        return Ok(hub);
    }
    let settings = load_config(Path::new("/"))?.settings;
    if !settings.is_in_fleet() {
        return Err(CliError::failed(
            "this machine shares no lock: run the command on a machine of the fleet",
        ));
    }
    Ok(configured::lock_store_from_settings(&settings, Path::new(AGENT_STATE_DIR)))
}
