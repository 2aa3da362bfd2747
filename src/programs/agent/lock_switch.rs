//! Decides which lock the agent uses at startup, and when it may switch to a newly configured lock.
//! The old lock stays in use while the node may still hold a slot or a queue ticket there.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use lockkeeper_config::settings::{
    LOCK_SELECTION_FILE, LOCK_SELECTION_SCHEMA, LockSelection, Settings, Strategy,
};
use lockkeeper_core::{
    cycle::state::{Phase, PhaseEffectStatus, State},
    error::format_error_chain,
};
use lockkeeper_host::{node, state_file};
use lockkeeper_lock::configured;
use tokio::time::timeout;
use tracing::warn;

use super::{error::AgentError, paths::AgentPaths};

/// How many attempts to leave the queue or release the slot must fail before the agent abandons an
/// unreachable lock store for a newly configured one.
pub(super) const MAX_LOCK_LEAVE_ATTEMPTS: u32 = 3;
/// Timeout for removing this machine's record from etcd.
const ETCD_DEREGISTER_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns whether the node holds no lock slot, and no queue ticket other than one that expires by
/// itself.
pub(super) fn holds_no_lock_slot_or_ticket(state: &State) -> bool {
    match (&state.phase, &state.task) {
        (Phase::Steady | Phase::Probing { .. }, _) => true,
        // The store is gone or never existed, and the ticket expires with its lease. If a slot was
        // granted without our noticing, it stays taken until an admin unlocks it, which is safe and
        // easy to notice.
        (Phase::Leaving, PhaseEffectStatus::Later { tries, .. }) => {
            *tries >= MAX_LOCK_LEAVE_ATTEMPTS
        }
        _ => false,
    }
}

/// Returns the settings to start with. These are `loaded`, except that the previous lock is kept if
/// the node may still hold a slot or a queue ticket there.
pub(super) fn startup_settings(
    paths: &AgentPaths,
    state: &State,
    loaded: Settings,
) -> Result<Settings, AgentError> {
    let previous = state_file::read_state_file::<LockSelection>(
        &lock_selection_path(paths),
        LOCK_SELECTION_SCHEMA,
    )?;
    let configured_lock = loaded.lock_selection();
    match previous {
        Some(previous)
            if !holds_no_lock_slot_or_ticket(state) && !previous.is_same_lock(&configured_lock) =>
        {
            Ok(loaded.with_lock_selection(previous))
        }
        Some(previous) if previous == configured_lock => Ok(loaded),
        previous => match (
            state_file::write_state_file(&lock_selection_path(paths), &configured_lock),
            previous,
        ) {
            // The disk is full: keep the previous lock until the switch can be saved.
            (Err(error), Some(previous)) if error.is_disk_full_or_read_only() => {
                Ok(loaded.with_lock_selection(previous))
            }
            (written, previous) => {
                written?;
                if let Some(previous) = previous {
                    leave_fleet_if_needed(
                        paths,
                        &loaded.clone().with_lock_selection(previous),
                        &loaded,
                    );
                }
                Ok(loaded)
            }
        },
    }
}

/// Removes this machine's record from etcd if the new strategy reboots without notifying etcd.
/// Otherwise load balancers would keep sending it requests while it is down. With strategy "off"
/// the machine never goes down, so its record stays.
pub(super) fn leave_fleet_if_needed(paths: &AgentPaths, old: &Settings, new: &Settings) {
    let reboots_without_etcd = matches!(new.strategy, Strategy::Reboot | Strategy::FleetLock);
    if old.strategy != Strategy::EtcdLock || !reboots_without_etcd {
        return;
    }
    let store = configured::lock_store_from_settings(old, &paths.state_dir);
    let Ok(node) = node::read_own_node_id() else { return };
    tokio::spawn(async move {
        let why = match timeout(ETCD_DEREGISTER_TIMEOUT, store.deregister_node(&node)).await {
            Ok(Ok(())) => {
                return warn!(
                    "this machine was removed from its fleet in etcd, and so from its load balancers"
                );
            }
            Ok(Err(error)) => format_error_chain(&error),
            Err(elapsed) => elapsed.to_string(),
        };
        warn!(
            "cannot remove this machine from etcd, which lists it as in service until fleet.forget_after has passed: {why}"
        );
    });
}

pub(super) fn lock_selection_path(paths: &AgentPaths) -> PathBuf {
    Path::join(&paths.state_dir, LOCK_SELECTION_FILE)
}
