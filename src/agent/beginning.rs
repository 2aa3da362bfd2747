//! With which lock the agent begins, and when it may take another.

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

/// Tries to take a ticket back before a store that cannot be reached is left behind.
pub(super) const LEAVE_TRIES: u32 = 3;
/// How long etcd is given to forget this machine.
const GOODBYE: Duration = Duration::from_secs(30);

/// No slot is held in this state, and no ticket that would not expire by itself.
pub(super) fn without_lock(state: &State) -> bool {
    match (&state.phase, &state.task) {
        (Phase::Steady | Phase::Probing { .. }, _) => true,
        // The store is gone or was never one: its ticket ends with its lease. Should a slot have
        // been granted unseen, it stays taken there until an admin unlocks it: safe, and loud.
        (Phase::Leaving, Task::Later { tries, .. }) => *tries >= LEAVE_TRIES,
        _ => false,
    }
}

/// The settings to begin with: the loaded ones, but with the lock that a slot or a ticket, which may
/// be held from before, is of.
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
            // The other one waits until that can be written down.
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

/// A machine that from now on reboots without telling etcd takes its record along: load balancers would go on
/// sending it requests while it is down. With strategy "off" it never goes down, so its record stays.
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
                return warn!("this machine has left its fleet in etcd, and its load balancers");
            }
            Ok(Err(error)) => chain(&error),
            Err(late) => late.to_string(),
        };
        warn!("etcd still lists this machine as in service, until fleet.forget_after: {why}");
    });
}

pub(super) fn lock_path(paths: &Paths) -> PathBuf {
    Path::join(&paths.state_dir, LOCK_FILE)
}
