//! Gives the agent an ordinary token, and keeps an administrator's for root alone.

use std::{fs, path::Path};

use lockkeeper_config::{
    load_config,
    settings::{HUB_TOKEN_FILE, Settings},
};
use lockkeeper_host::node;
use lockkeeper_lock::{LockStore, configured, fleetlock::access::AccessRequest};
use lockkeeper_named_files::AGENT_SERVICE;

use super::files::{PlannedFile, Readers};
use crate::{
    commands::admin_store::{ADMIN_TOKEN_FILE, AGENT_STATE_DIR},
    error::CliError,
};

/// Returns the files that replace the agent's `token`, if the hub says that it is an administrator's.
/// A hub before 0.3 cannot say that.
pub(super) async fn split_administrator_token(
    hub: &LockStore,
    token: &[u8],
) -> Result<Option<[PlannedFile; 2]>, CliError> {
    let LockStore::FleetLock(hub) = hub else { return Ok(None) };
    let token_for = Some(node::read_own_node_id().map_err(CliError::from_error)?);
    let access = hub.access(&AccessRequest { token_for }).await?;
    let Some(access) = access.filter(|access| access.is_administrator) else { return Ok(None) };
    let ordinary = access.machine_token.ok_or_else(|| {
        CliError::failed("the hub has no join token for the agent: run `lockkeeper-hub init` there")
    })?;
    // Root's first, so that a power cut cannot lose it.
    Ok(Some([
        PlannedFile {
            path: ADMIN_TOKEN_FILE.into(),
            content: token.to_vec(),
            readers: Readers::Root,
        },
        PlannedFile {
            path: HUB_TOKEN_FILE.into(),
            content: format!("{ordinary}\n").into(),
            readers: Readers::Agent,
        },
    ]))
}

/// Runs `rebootctl join --repair`, for a machine that has joined as an administrator before 0.3. Returns
/// whether it has changed anything, and what to print.
pub(super) async fn repair() -> Result<(bool, &'static str), CliError> {
    let settings: Settings = load_config(Path::new("/"))?.settings;
    let token = fs::read(HUB_TOKEN_FILE)
        .ok()
        .filter(|_| settings.fleet_lock.token_file == Some(HUB_TOKEN_FILE.into()));
    let (Some(token), Some((_, gid))) = (token, node::uid_and_gid_of_user(AGENT_SERVICE.user))
    else {
        return Ok((false, "This machine has not joined a hub.\n"));
    };
    let dir = Path::new(AGENT_STATE_DIR);
    let hub = configured::report_store_from_settings(&settings, dir);
    let hub = hub.unwrap_or_else(|| configured::lock_store_from_settings(&settings, dir));
    let Some(files) = Box::pin(split_administrator_token(&hub, &token)).await? else {
        return Ok((
            false,
            "Nothing was changed: the agent has an ordinary token, or the hub is older than 0.3.\n",
        ));
    };
    for file in files {
        file.write(gid).map_err(|error| CliError::cannot_write(&file.path, &error))?;
    }
    Ok((
        true,
        "The agent now has an ordinary token. Only root on this machine can administer the fleet.\n",
    ))
}
