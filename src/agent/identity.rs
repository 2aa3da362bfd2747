//! Loads the agent's state at startup. On a cloned machine, discards the state that was copied from
//! the template machine.

use std::{path::Path, time::Duration};

use lockkeeper_config::settings::{Settings, Strategy};
use lockkeeper_core::{
    cycle::{
        adopt::{Startup, adopt, origin},
        identity::Origin,
        state::{FILE, SCHEMA, State},
    },
    error::chain,
    time::{BootId, Now},
};
use lockkeeper_host::{node, state_file};
use lockkeeper_lock::{SlotStore, configured, fleetlock};
use tracing::warn;

use super::{error::AgentError, reporter};

/// Returns the state stored in `dir`, if any, and the state to resume from.
pub(super) async fn load_state(
    dir: &Path,
    settings: &Settings,
    boot: &BootId,
    now: Now,
) -> Result<(Option<State>, State), AgentError> {
    let startup = Startup {
        fingerprint: node::fingerprint()?,
        boot: boot.clone(),
        random: node::nonce()?,
        cloud_instance: node::instance().is_some(),
        in_fleet: matches!(settings.strategy, Strategy::EtcdLock | Strategy::FleetLock),
        now,
    };
    let stored = state_file::read::<State>(&dir.join(FILE), SCHEMA)?;
    if let Some(template) = &stored
        && origin(template, &startup.fingerprint, boot) == Some(Origin::AnotherMachine)
    {
        warn!("the agent's state was copied from another machine: starting as a new installation");
        // Remove the template's files before writing the new state, so that the removal is repeated
        // after a power cut.
        discard_template_files(dir, settings, template).await?;
    }
    Ok((stored.clone(), adopt(stored, &startup)))
}

async fn discard_template_files(
    dir: &Path,
    settings: &Settings,
    template: &State,
) -> Result<(), AgentError> {
    for file in [reporter::TIMELINE_FILE, fleetlock::KEPT_FILE] {
        state_file::remove(&dir.join(file))?;
    }
    // A local lock was copied with the disk. The template machine releases its slot only in its own
    // copy, so release it here too.
    if let (store @ SlotStore::Local(_), Some(identity)) =
        (configured::store(settings, dir), &template.identity)
    {
        let (groups, node) = (settings.lock_groups(), &identity.fingerprint.node);
        let release = Box::pin(store.release(&groups, node, &template.nonce, Duration::ZERO));
        if let Err(error) = release.await {
            warn!("cannot release the copied slot of the local lock: {}", chain(&error));
        }
    }
    Ok(())
}
