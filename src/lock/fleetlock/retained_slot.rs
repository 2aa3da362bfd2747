//! Records on disk that this node keeps its lock slot as a substitute for a halt. Otherwise, a
//! FleetLock server that cannot halt a group would let the next machine install the update that has
//! just failed here.

use std::path::PathBuf;

use lockkeeper_core::{error::chain, lock::change::SemaphoreChange};
use lockkeeper_host::state_file;
use serde::{Deserialize, Serialize};

use crate::error::StoreError;

/// The name of the file, in the state directory, which records that this node keeps its slot.
pub const FILE: &str = "fleet-lock-kept.json";
const SCHEMA: u32 = 1;

/// The file which records, across restarts and reboots, that this node keeps its lock slot.
#[derive(Clone, Debug)]
pub(super) struct RetainedSlotFile(PathBuf);

/// The record of a retained lock slot: the halt that the FleetLock server could not apply.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RetainedSlot {
    schema: u32,
    pub(super) group: String,
    pub(super) change: SemaphoreChange,
}

impl RetainedSlotFile {
    pub(super) fn in_dir(state_dir: &std::path::Path) -> Self {
        Self(state_dir.join(FILE))
    }

    /// Reads the record of a retained slot in `group`, if there is one.
    pub(super) fn load(&self, group: &str) -> Result<Option<RetainedSlot>, StoreError> {
        let note = state_file::read::<RetainedSlot>(&self.0, SCHEMA).map_err(|error| {
            // An unreadable file may still be a valid record, so fail and keep the slot.
            StoreError::Unusable { message: chain(&error) }
        })?;
        Ok(note.filter(|note| note.group == group))
    }

    /// Records that the slot is retained. An existing record is not replaced, because the first
    /// failure is the one to investigate.
    pub(super) fn save(&self, group: &str, change: &SemaphoreChange) -> Result<(), StoreError> {
        if self.load(group)?.is_some() {
            return Ok(());
        }
        let note = RetainedSlot { schema: SCHEMA, group: group.to_owned(), change: change.clone() };
        state_file::write(&self.0, &note).map_err(|error| retryable_error(&error))
    }

    /// Deletes the record, which allows the slot to be released.
    pub(super) fn remove(&self) -> Result<(), StoreError> {
        state_file::remove(&self.0).map_err(|error| retryable_error(&error))
    }
}

/// Treats a failed write as retryable, because a full disk may have space later.
fn retryable_error(error: &state_file::StateFileError) -> StoreError {
    StoreError::Unreachable { message: chain(error) }
}
