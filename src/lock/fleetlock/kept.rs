//! Records on disk that this node keeps its lock slot as a substitute for a halt. Otherwise, a
//! FleetLock server that cannot halt a group would let the next machine install the update that has
//! just failed here.

use std::path::PathBuf;

use lockkeeper_core::{error::chain, lock::change::Change};
use lockkeeper_host::state_file;
use serde::{Deserialize, Serialize};

use crate::error::StoreError;

/// The name of the file, in the state directory, which records that this node keeps its slot.
pub const FILE: &str = "fleet-lock-kept.json";
const SCHEMA: u32 = 1;

/// The file which records, across restarts and reboots, that this node keeps its lock slot.
#[derive(Clone, Debug)]
pub(super) struct Kept(PathBuf);

/// The record of a retained lock slot: the halt that the FleetLock server could not apply.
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

    /// Reads the record of a retained slot in `group`, if there is one.
    pub(super) fn of(&self, group: &str) -> Result<Option<Note>, StoreError> {
        let note = state_file::read::<Note>(&self.0, SCHEMA).map_err(|error| {
            // An unreadable file may still be a valid record, so fail and keep the slot.
            StoreError::Unusable { what: chain(&error) }
        })?;
        Ok(note.filter(|note| note.group == group))
    }

    /// Records that the slot is retained. An existing record is not replaced, because the first
    /// failure is the one to investigate.
    pub(super) fn keep(&self, group: &str, change: &Change) -> Result<(), StoreError> {
        if self.of(group)?.is_some() {
            return Ok(());
        }
        let note = Note { schema: SCHEMA, group: group.to_owned(), change: change.clone() };
        state_file::write(&self.0, &note).map_err(|error| unreachable(&error))
    }

    /// Deletes the record, which allows the slot to be released.
    pub(super) fn forget(&self) -> Result<(), StoreError> {
        state_file::remove(&self.0).map_err(|error| unreachable(&error))
    }
}

/// Treats a failed write as retryable, because a full disk may have space later.
fn unreachable(error: &state_file::StateFileError) -> StoreError {
    StoreError::Unreachable { what: chain(error) }
}
