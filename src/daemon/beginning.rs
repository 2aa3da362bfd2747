//! With which lock the agent begins, and when it may take another.

use std::path::{Path, PathBuf};

use super::{error::AgentError, paths::Paths};
use crate::{
    adapters::state_file,
    config::settings::{LOCK_FILE, LOCK_SCHEMA, LockChoice, Settings},
    core::cycle::state::{Phase, State, Task},
};

/// Tries to take a ticket back before a store that cannot be reached is left behind.
pub(super) const LEAVE_TRIES: u32 = 3;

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
            (written, _) => written.map(|()| loaded).map_err(AgentError::from),
        },
    }
}

pub(super) fn lock_path(paths: &Paths) -> PathBuf {
    Path::join(&paths.state_dir, LOCK_FILE)
}
