//! Receives a plan's image into the free slot while the unprivileged agent downloads it chunk by
//! chunk. Both steps (listing the missing chunks and receiving them) may be interrupted at any
//! point and repeated.

use std::{io::Read, path::PathBuf};

use jiff::{SignedDuration, Timestamp};
use lockkeeper_api::executor::MissingImageData;
use lockkeeper_core::packages::plan::{PlanId, SystemImage};
use lockkeeper_host::{clock, layout::SystemPathLayout, state_file};
use lockkeeper_image_slots::{ImageSlotName, ImageSlotState, ImageSlotStatus};
use lockkeeper_packages::plans;
use lockkeeper_releases::index::ChunkIndex;
use serde::{Deserialize, Serialize};

use super::{ImageSlotError, ImageSlotRefusal, ImageSlots, incoming::IncomingImage};
use crate::storage::UNUSABLE_IMAGE_RECORD_FILE_NAME;

/// Format version of [`MissingChunksFile`].
pub const IMAGE_DOWNLOAD_SCHEMA_VERSION: u32 = 1;

/// How long an unusable image is not downloaded again. The pause ends because the cause may be on
/// the machine and may get fixed.
const UNUSABLE_IMAGE_BACKOFF: SignedDuration = SignedDuration::from_hours(24);

/// Records the last image that was downloaded completely but cannot be used on this machine.
#[derive(Serialize, Deserialize)]
struct UnusableImageRecord {
    schema: u32,
    image: SystemImage,
    why: String,
    seen: Timestamp,
}

/// The result of [`ImageSlots::write_missing_chunks`], stored in a file for the executor's D-Bus
/// service.
#[derive(Serialize, Deserialize)]
pub struct MissingChunksFile {
    schema: u32,
    pub plan: PlanId,
    /// The parts of the image that still have to be downloaded.
    pub lacks: MissingImageData,
}

/// Returns the path at which the executor stores the verified chunk index of the image being
/// downloaded.
#[must_use]
pub fn chunk_index_path(layout: &SystemPathLayout) -> PathBuf {
    layout.state_dir().join("image.index")
}

/// Returns the path of the [`MissingChunksFile`].
#[must_use]
pub fn missing_chunks_path(layout: &SystemPathLayout) -> PathBuf {
    layout.state_dir().join("image-lacks.json")
}

impl ImageSlots {
    /// Determines which chunks of a plan's image must be downloaded, and writes the list to a file.
    /// Chunks that the slots' images already contain are copied from there.
    pub fn write_missing_chunks(&self, id: &PlanId) -> Result<String, ImageSlotError> {
        let missing = MissingChunksFile {
            schema: IMAGE_DOWNLOAD_SCHEMA_VERSION,
            plan: id.clone(),
            lacks: self.find_missing_chunks(id)?,
        };
        state_file::write_state_file(&missing_chunks_path(&self.layout), &missing)?;
        Ok("the missing chunks are listed".to_owned())
    }

    fn find_missing_chunks(&self, id: &PlanId) -> Result<MissingImageData, ImageSlotError> {
        let image = self.load_plan_image(id)?;
        let index = self.load_chunk_index()?;
        let (incoming, file) = {
            let _lock = self.lock_for_changes_if_set_up()?;
            self.ensure_setup_is_current()?;
            if self.has_usable_image(&image)? {
                return Ok(MissingImageData::Nothing);
            }
            self.ensure_not_recently_unusable(&image, clock::wall_clock_now())?;
            let name = self.slot_for_download(&image)?;
            let incoming = IncomingImage::new(&self.storage, name, &image, &index)?;
            (incoming, incoming.begin_or_resume_download()?)
        };
        // Scan without the lock, so that confirming a slot does not have to wait. This is safe
        // because only the open file is written, even if another process takes over the slot and
        // moves it.
        Ok(MissingImageData::Chunks(incoming.missing_chunks(&file)?))
    }

    /// Reads the downloaded chunks from `source`, and stages the completed image in the slot.
    pub async fn receive_image(
        &self,
        id: &PlanId,
        source: impl Read,
    ) -> Result<String, ImageSlotError> {
        let image = self.load_plan_image(id)?;
        let index = self.load_chunk_index()?;
        let (name, incoming, file) = {
            let _lock = self.lock_for_changes_if_set_up()?;
            let name = self.slot_for_download(&image)?;
            let incoming = IncomingImage::new(&self.storage, name, &image, &index)?;
            (name, incoming, incoming.open_started_download()?)
        };
        let _lock = incoming.receive_and_verify_chunks(&file, source)?;
        self.ensure_setup_is_current()?;
        if self.slot_for_download(&image)? != name {
            return Err(ImageSlotRefusal::FreeSlotChanged.into());
        }
        let (boot_state, ..) = self.read_boot_and_slot_states()?;
        let staged = self.finish_staging(name, image.sha256.clone(), &boot_state).await;
        if let Err(ImageSlotError::Refused(why)) = &staged {
            // Record the refusal so that the image is not downloaded over and over; its data is no
            // longer needed.
            self.record_unusable_image(&image, &why.to_string(), clock::wall_clock_now())?;
            incoming.discard_partial_download();
        }
        let message = staged?;
        incoming.remove_download_marker()?;
        Ok(message)
    }

    /// Returns whether the image is in a slot that is running or may be booted on trial.
    pub fn has_usable_image(&self, image: &SystemImage) -> Result<bool, ImageSlotError> {
        let (_, slots) = self.read_boot_and_slot_states()?;
        Ok(slots.iter().any(|ImageSlotStatus { state, record, .. }| {
            let usable = !matches!(state, ImageSlotState::Bad(_) | ImageSlotState::Empty);
            usable && record.as_ref().is_some_and(|record| record.image == image.sha256)
        }))
    }

    /// Returns whether the image has failed a trial boot on this machine.
    pub fn has_failed_trial(&self, image: &SystemImage) -> Result<bool, ImageSlotError> {
        let (_, slots) = self.read_boot_and_slot_states()?;
        let bad = slots.iter().any(|ImageSlotStatus { state, record, .. }| {
            let holds_image = record.as_ref().is_some_and(|record| record.image == image.sha256);
            holds_image && matches!(state, ImageSlotState::Bad(_))
        });
        Ok(bad || self.storage.is_image_denied(&image.sha256)?)
    }

    /// Returns the percentage of a partially downloaded image that is on disk.
    #[must_use]
    pub fn download_percent(&self, image: &SystemImage) -> Option<u8> {
        IncomingImage::download_percent(&self.storage, image)
    }

    fn slot_for_download(&self, image: &SystemImage) -> Result<ImageSlotName, ImageSlotError> {
        let (boot_state, slots) = self.read_boot_and_slot_states()?;
        if slots.iter().any(|slot| slot.state == ImageSlotState::Trying) {
            return Err(ImageSlotRefusal::Unconfirmed.into());
        }
        if self.has_failed_trial(image)? {
            return Err(ImageSlotRefusal::FailedHere.into());
        }
        self.select_slot_for_next_image(&boot_state, &slots)
    }

    fn load_plan_image(&self, id: &PlanId) -> Result<SystemImage, ImageSlotError> {
        let plan = plans::load_stored_plan(&self.layout, id)?;
        let image = plan.image.map(|image| *image);
        image.ok_or(ImageSlotError::Refused(ImageSlotRefusal::NotAnImagePlan))
    }

    fn load_chunk_index(&self) -> Result<ChunkIndex, ImageSlotError> {
        let path = chunk_index_path(&self.layout);
        let text = std::fs::read(&path);
        let text = text.map_err(ImageSlotError::io(format!("read {}", path.display())))?;
        ChunkIndex::parse(&text)
            .map_err(|error| ImageSlotError::Refused(ImageSlotRefusal::BadIndex(error)))
    }

    /// Records that an image cannot be used on this machine.
    fn record_unusable_image(
        &self,
        image: &SystemImage,
        why: &str,
        now: Timestamp,
    ) -> Result<(), ImageSlotError> {
        let why = why.to_owned();
        let note = UnusableImageRecord {
            schema: IMAGE_DOWNLOAD_SCHEMA_VERSION,
            image: image.clone(),
            why,
            seen: now,
        };
        Ok(state_file::write_state_file(&self.unusable_image_record_path(), &note)?)
    }

    /// Refuses an image that was found unusable less than a day ago. An unreadable record is
    /// ignored.
    fn ensure_not_recently_unusable(
        &self,
        image: &SystemImage,
        now: Timestamp,
    ) -> Result<(), ImageSlotError> {
        let note: Option<UnusableImageRecord> = state_file::read_state_file(
            &self.unusable_image_record_path(),
            IMAGE_DOWNLOAD_SCHEMA_VERSION,
        )
        .unwrap_or_default();
        let Some(UnusableImageRecord { why, seen, .. }) = note.filter(|note| note.image == *image)
        else {
            return Ok(());
        };
        let since = now.duration_since(seen);
        if since.is_negative() || since >= UNUSABLE_IMAGE_BACKOFF {
            return Ok(());
        }
        let retry_at = seen.checked_add(UNUSABLE_IMAGE_BACKOFF).unwrap_or(seen);
        Err(ImageSlotRefusal::RecentlyUnusable { reason: why, until: retry_at }.into())
    }

    fn unusable_image_record_path(&self) -> PathBuf {
        self.storage.slots_dir().join(UNUSABLE_IMAGE_RECORD_FILE_NAME)
    }
}

#[cfg(test)]
mod tests {
    use super::{super::fixture::SlotTestMachine, *};

    #[test]
    fn unusable_image_is_not_downloaded_again_for_a_day() {
        let lab = SlotTestMachine::new();
        let slots = lab.slots();
        let image = SystemImage { version: "7".to_owned(), sha256: "ab".repeat(32), size: 1 };
        let other = SystemImage { sha256: "cd".repeat(32), ..image.clone() };
        let now = Timestamp::UNIX_EPOCH;
        slots.ensure_not_recently_unusable(&image, now).unwrap();
        slots.record_unusable_image(&image, "the image has no /sbin/init", now).unwrap();
        let message = slots.ensure_not_recently_unusable(&image, now).unwrap_err().to_string();
        let expected = "the image has no /sbin/init; it will not be downloaded again before 1970-01-02T00:00:00Z";
        assert_eq!(message, expected);
        slots.ensure_not_recently_unusable(&other, now).unwrap();
        slots.ensure_not_recently_unusable(&image, now + UNUSABLE_IMAGE_BACKOFF).unwrap();
        // A record dated in the future, written while the clock was wrong, blocks nothing.
        slots.ensure_not_recently_unusable(&image, now - UNUSABLE_IMAGE_BACKOFF).unwrap();
        slots.record_unusable_image(&other, "x", now).unwrap();
        slots.ensure_not_recently_unusable(&image, now).unwrap();
    }
}
