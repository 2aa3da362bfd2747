//! Records on disk that this node keeps its lock slot as a substitute for a halt. Otherwise, a
//! FleetLock server that cannot halt a group would let the next machine install the update that has
//! just failed here.

use std::path::PathBuf;

use lockkeeper_core::{error::format_error_chain, lock::change::SemaphoreChange};
use lockkeeper_host::state_file;
use serde::{Deserialize, Serialize};

use crate::error::LockStoreError;

/// The name of the file, in the state directory, which records that this node keeps its slot.
pub const RETAINED_SLOT_FILE_NAME: &str = "fleet-lock-kept.json";
const RETAINED_SLOT_SCHEMA_VERSION: u32 = 1;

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
        Self(state_dir.join(RETAINED_SLOT_FILE_NAME))
    }

    /// Reads the record of a retained slot in `group`, if there is one.
    pub(super) fn load(&self, group: &str) -> Result<Option<RetainedSlot>, LockStoreError> {
        let note =
            state_file::read_state_file::<RetainedSlot>(&self.0, RETAINED_SLOT_SCHEMA_VERSION)
                .map_err(|error| {
                    // An unreadable file may still be a valid record, so fail and keep the slot.
                    LockStoreError::Unusable { message: format_error_chain(&error) }
                })?;
        Ok(note.filter(|note| note.group == group))
    }

    /// Records that the slot is retained. An existing record is not replaced, because the first
    /// failure is the one to investigate.
    pub(super) fn save(&self, group: &str, change: &SemaphoreChange) -> Result<(), LockStoreError> {
        if self.load(group)?.is_some() {
            return Ok(());
        }
        let note = RetainedSlot {
            schema: RETAINED_SLOT_SCHEMA_VERSION,
            group: group.to_owned(),
            change: change.clone(),
        };
        state_file::write_state_file(&self.0, &note).map_err(|error| retryable_write_error(&error))
    }

    /// Deletes the record, which allows the slot to be released.
    pub(super) fn remove(&self) -> Result<(), LockStoreError> {
        state_file::remove_state_file(&self.0).map_err(|error| retryable_write_error(&error))
    }
}

/// Treats a failed write as retryable, because a full disk may have space later.
fn retryable_write_error(error: &state_file::StateFileError) -> LockStoreError {
    LockStoreError::Unreachable { message: format_error_chain(error) }
}
