//! Loads the agent's state at startup. On a cloned machine, discards the state that was copied from
//! the template machine.

use std::{path::Path, time::Duration};

use lockkeeper_config::settings::Settings;
use lockkeeper_core::{
    cycle::{
        adopt::{AgentStartupFacts, adopt_state, determine_state_file_origin},
        identity::StateFileOrigin,
        state::{AGENT_STATE_FILE_NAME, AGENT_STATE_SCHEMA_VERSION, State},
    },
    error::format_error_chain,
    time::{BootId, Now},
};
use lockkeeper_host::{node, state_file};
use lockkeeper_lock::{LockStore, configured, fleetlock};
use tracing::warn;

use super::{error::AgentError, reporter};

/// Returns the state stored in `dir`, if any, and the state to resume from.
pub(super) async fn load_agent_state(
    dir: &Path,
    settings: &Settings,
    boot: &BootId,
    now: Now,
) -> Result<(Option<State>, State), AgentError> {
    let startup = AgentStartupFacts {
        fingerprint: node::machine_fingerprint()?,
        boot: boot.clone(),
        random: node::random_hex_nonce()?,
        cloud_instance: node::cloud_instance_id().is_some(),
        in_fleet: settings.is_in_fleet(),
        now,
    };
    let stored = state_file::read_state_file::<State>(
        &dir.join(AGENT_STATE_FILE_NAME),
        AGENT_STATE_SCHEMA_VERSION,
    )?;
    if let Some(template) = &stored
        && determine_state_file_origin(template, &startup.fingerprint, boot)
            == Some(StateFileOrigin::AnotherMachine)
    {
        warn!("the agent's state was copied from another machine: starting as a new installation");
        // Remove the template's files before writing the new state, so that the removal is repeated
        // after a power cut.
        discard_vm_template_files(dir, settings, template).await?;
    }
    Ok((stored.clone(), adopt_state(stored, &startup)))
}

async fn discard_vm_template_files(
    dir: &Path,
    settings: &Settings,
    template: &State,
) -> Result<(), AgentError> {
    for file in [reporter::TIMELINE_FILE, fleetlock::RETAINED_SLOT_FILE, fleetlock::HUB_MEMORY_FILE]
    {
        state_file::remove_state_file(&dir.join(file))?;
    }
    // A local lock was copied with the disk. The template machine releases its slot only in its own
    // copy, so release it here too.
    if let (store @ LockStore::Local(_), Some(identity)) =
        (configured::lock_store_from_settings(settings, dir), &template.identity)
    {
        let (groups, node) = (settings.lock_groups(), &identity.fingerprint.node);
        let release = Box::pin(store.release_slots(&groups, node, &template.nonce, Duration::ZERO));
        if let Err(error) = release.await {
            warn!(
                "cannot release the copied slot of the local lock: {}",
                format_error_chain(&error)
            );
        }
    }
    Ok(())
}
