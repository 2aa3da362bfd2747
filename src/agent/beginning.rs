//! Decides which lock the agent uses at startup, and when it may switch to a newly configured lock.
//! The old lock stays in use while the node may still hold a slot or a queue ticket there.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use lockkeeper_config::settings::{LOCK_FILE, LOCK_SCHEMA, LockChoice, Settings, Strategy};
use lockkeeper_core::{
    cycle::state::{Phase, State, Task},
    error::chain,
};
use lockkeeper_host::{node, state_file};
use lockkeeper_lock::configured;
use tokio::time::timeout;
use tracing::warn;

use super::{error::AgentError, paths::Paths};

/// How many attempts to leave the queue or release the slot must fail before the agent abandons an
/// unreachable lock store for a newly configured one.
pub(super) const LEAVE_TRIES: u32 = 3;
/// Timeout for removing this machine's record from etcd.
const GOODBYE: Duration = Duration::from_secs(30);

/// Returns whether the node holds no lock slot, and no queue ticket other than one that expires by
/// itself.
pub(super) fn without_lock(state: &State) -> bool {
    match (&state.phase, &state.task) {
        (Phase::Steady | Phase::Probing { .. }, _) => true,
        // The store is gone or never existed, and the ticket expires with its lease. If a slot was
        // granted without our noticing, it stays taken until an admin unlocks it, which is safe and
        // easy to notice.
        (Phase::Leaving, Task::Later { tries, .. }) => *tries >= LEAVE_TRIES,
        _ => false,
    }
}

/// Returns the settings to start with. These are `loaded`, except that the previous lock is kept if
/// the node may still hold a slot or a queue ticket there.
pub(super) fn in_force(
    paths: &Paths,
    state: &State,
    loaded: Settings,
) -> Result<Settings, AgentError> {
    let had = state_file::read::<LockChoice>(&lock_path(paths), LOCK_SCHEMA)?;
    let wanted = loaded.lock_choice();
    match had {
        Some(had) if !without_lock(state) && !had.is_same_lock(&wanted) => {
            Ok(loaded.with_lock(had))
        }
        Some(had) if had == wanted => Ok(loaded),
        had => match (state_file::write(&lock_path(paths), &wanted), had) {
            // The disk is full: keep the previous lock until the switch can be saved.
            (Err(error), Some(had)) if error.is_full() => Ok(loaded.with_lock(had)),
            (written, had) => {
                written?;
                if let Some(had) = had {
                    leave_fleet(paths, &loaded.clone().with_lock(had), &loaded);
                }
                Ok(loaded)
            }
        },
    }
}

/// Removes this machine's record from etcd if the new strategy reboots without notifying etcd.
/// Otherwise load balancers would keep sending it requests while it is down. With strategy "off"
/// the machine never goes down, so its record stays.
pub(super) fn leave_fleet(paths: &Paths, old: &Settings, new: &Settings) {
    let reboots_unseen = matches!(new.strategy, Strategy::Reboot | Strategy::FleetLock);
    if old.strategy != Strategy::EtcdLock || !reboots_unseen {
        return;
    }
    let store = configured::store(old, &paths.state_dir);
    let Ok(node) = node::id() else { return };
    tokio::spawn(async move {
        let why = match timeout(GOODBYE, store.say_goodbye(&node)).await {
            Ok(Ok(())) => {
                return warn!("this machine was removed from its fleet in etcd, and so from its load balancers");
            }
            Ok(Err(error)) => chain(&error),
            Err(late) => late.to_string(),
        };
        warn!("cannot remove this machine from etcd, which lists it as in service until fleet.forget_after has passed: {why}");
    });
}

pub(super) fn lock_path(paths: &Paths) -> PathBuf {
    Path::join(&paths.state_dir, LOCK_FILE)
}
