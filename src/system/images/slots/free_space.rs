//! Checks that an image slot's file system has enough free space.

use std::path::Path;

use super::{ImageSlotError, ImageSlotRefusal};
use crate::storage::free_bytes;

/// Disk space that must remain free for the slot's writable layer and for the machine itself, in
/// bytes.
pub(super) const MIN_FREE_DISK_BYTES: u64 = 256 * 1024 * 1024;

/// Checks that `bytes` can be written in `dir` without using up the reserve.
pub(super) fn ensure_free_space(dir: &Path, bytes: u64) -> Result<(), ImageSlotError> {
    let need = MIN_FREE_DISK_BYTES + bytes;
    let free = free_bytes(dir).map_err(ImageSlotError::io("determine the free disk space"))?;
    if free < need {
        return Err(ImageSlotRefusal::NoSpaceForSlot { need, free }.into());
    }
    Ok(())
}
