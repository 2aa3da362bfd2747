//! Whether an image slot's file system has room.

use std::path::Path;

use super::{Refusal, SlotError};
use crate::storage::free;

/// Left free on the file system, for what the slot writes and for the machine itself.
pub(super) const SPARE: u64 = 256 * 1024 * 1024;

/// Whether that many bytes may be written in a folder.
pub(super) fn room(folder: &Path, bytes: u64) -> Result<(), SlotError> {
    let need = SPARE + bytes;
    let free = free(folder).map_err(SlotError::io("see how much room there is"))?;
    if free < need {
        return Err(Refusal::NoRoomForSlot { need, free }.into());
    }
    Ok(())
}
