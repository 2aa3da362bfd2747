//! The slot that is kept in the place of a halt: a server that cannot halt a group goes on to the next
//! machine as soon as a slot is free, with the update that has just failed here.

use std::path::PathBuf;

use lockkeeper_core::{error::chain, lock::change::Change};
use lockkeeper_host::state_file;
use serde::{Deserialize, Serialize};

use crate::error::StoreError;

/// The name of the note in the state directory.
pub const FILE: &str = "fleet-lock-kept.json";
const SCHEMA: u32 = 1;

/// Where it is noted, over restarts and reboots, that a slot is kept.
#[derive(Clone, Debug)]
pub(super) struct Kept(PathBuf);

/// What is noted: the halt that the server could not take.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Note {
    schema: u32,
    pub(super) group: String,
    pub(super) change: Change,
}

impl Kept {
    pub(super) fn within(state_dir: &std::path::Path) -> Self {
        Self(state_dir.join(FILE))
    }

    /// What is kept of `group`, if anything is.
    pub(super) fn of(&self, group: &str) -> Result<Option<Note>, StoreError> {
        let note = state_file::read::<Note>(&self.0, SCHEMA).map_err(|error| {
            // What cannot be read may be a note: the slot stays where it is.
            StoreError::Unusable { what: chain(&error) }
        })?;
        Ok(note.filter(|note| note.group == group))
    }

    /// Notes it. The first halt stands: its reason is the one to look into.
    pub(super) fn keep(&self, group: &str, change: &Change) -> Result<(), StoreError> {
        if self.of(group)?.is_some() {
            return Ok(());
        }
        let note = Note { schema: SCHEMA, group: group.to_owned(), change: change.clone() };
        state_file::write(&self.0, &note).map_err(|error| unreachable(&error))
    }

    /// The slot may be given back.
    pub(super) fn forget(&self) -> Result<(), StoreError> {
        state_file::remove(&self.0).map_err(|error| unreachable(&error))
    }
}

/// A full disk may have room later.
fn unreachable(error: &state_file::StateFileError) -> StoreError {
    StoreError::Unreachable { what: chain(error) }
}
