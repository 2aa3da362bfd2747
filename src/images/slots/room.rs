//! Checks that an image slot's file system has enough free space.

use std::path::Path;

use super::{Refusal, SlotError};
use crate::storage::free;

/// Disk space that must remain free for the slot's writable layer and for the machine itself, in
/// bytes.
pub(super) const SPARE: u64 = 256 * 1024 * 1024;

/// Checks that `bytes` can be written in `dir` without using up the reserve.
pub(super) fn room(folder: &Path, bytes: u64) -> Result<(), SlotError> {
    let need = SPARE + bytes;
    let free = free(folder).map_err(SlotError::io("determine the free disk space"))?;
    if free < need {
        return Err(Refusal::NoRoomForSlot { need, free }.into());
    }
    Ok(())
}
