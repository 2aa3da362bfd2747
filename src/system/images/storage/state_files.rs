//! The state files in `/.slots` that belong to no single slot: adoption, denied images, the offered
//! image, and the previous default.

use lockkeeper_host::state_file::{self, StateFileError};
use lockkeeper_image_slots::{ImageSlotName, TrialBootMethod};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{
    ADOPTION_RECORD_FILE_NAME, DENIED_IMAGES_FILE_NAME, OFFERED_IMAGE_RECORD_FILE_NAME,
    PREVIOUS_DEFAULT_SLOT_FILE_NAME, SLOT_FILES_SCHEMA_VERSION, SlotStorage,
};

/// The contents of `adopted.json`: the machine's boot setup at the time when it was set up for
/// image slots.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SlotAdoptionRecord {
    /// Format version, currently 1.
    pub schema: u32,
    /// Whether `adopt` ran to completion.
    pub complete: bool,
    /// The boot loader's default entry before adoption; empty if none was set.
    pub saved_entry: String,
    /// How slots are booted on trial.
    #[serde(default)]
    pub starter: TrialBootMethod,
    /// The file system id of each slot's directory at adoption ([`SlotStorage::create_slot_dirs`]).
    pub places: [u64; 2],
}

impl SlotAdoptionRecord {
    /// Creates the record for an adoption that has started but is not complete.
    #[must_use]
    pub const fn incomplete(
        saved_entry: String,
        starter: TrialBootMethod,
        places: [u64; 2],
    ) -> Self {
        Self { schema: SLOT_FILES_SCHEMA_VERSION, complete: false, saved_entry, starter, places }
    }
}

#[derive(Default, Serialize, Deserialize)]
struct DeniedImagesFile {
    schema: u32,
    images: Vec<String>,
}

#[derive(Serialize, Deserialize)]
struct PreviousDefaultSlotRecord {
    schema: u32,
    slot: Option<ImageSlotName>,
}

#[derive(Serialize, Deserialize)]
struct OfferedImageRecord {
    schema: u32,
    image: String,
}

impl SlotStorage {
    fn read_record<T: DeserializeOwned>(&self, file: &str) -> Result<Option<T>, StateFileError> {
        state_file::read_state_file(&self.slots_dir.join(file), SLOT_FILES_SCHEMA_VERSION)
    }

    /// Reads the adoption record; `None` if the machine was never set up for image slots.
    pub fn read_adoption_record(&self) -> Result<Option<SlotAdoptionRecord>, StateFileError> {
        self.read_record(ADOPTION_RECORD_FILE_NAME)
    }

    pub fn write_adoption_record(
        &self,
        adoption: &SlotAdoptionRecord,
    ) -> Result<(), StateFileError> {
        state_file::write_state_file(&self.slots_dir.join(ADOPTION_RECORD_FILE_NAME), adoption)
    }

    /// Returns whether an image is on the deny list because it failed a trial boot.
    pub fn is_image_denied(&self, image: &str) -> Result<bool, StateFileError> {
        let denied: Option<DeniedImagesFile> = self.read_record(DENIED_IMAGES_FILE_NAME)?;
        Ok(denied.is_some_and(|denied| denied.images.iter().any(|known| known == image)))
    }

    /// Adds an image that failed its trial boot to the deny list.
    pub fn add_to_deny_list(&self, image: &str) -> Result<(), StateFileError> {
        let path = self.slots_dir.join(DENIED_IMAGES_FILE_NAME);
        let mut denied: DeniedImagesFile =
            state_file::read_state_file(&path, SLOT_FILES_SCHEMA_VERSION)?.unwrap_or_default();
        denied.schema = SLOT_FILES_SCHEMA_VERSION;
        if denied.images.iter().any(|known| known == image) {
            return Ok(());
        }
        denied.images.push(image.to_owned());
        state_file::write_state_file(&path, &denied)
    }

    /// Removes an image from the deny list.
    pub fn remove_from_deny_list(&self, image: &str) -> Result<(), StateFileError> {
        let path = self.slots_dir.join(DENIED_IMAGES_FILE_NAME);
        let Some(mut denied) =
            state_file::read_state_file::<DeniedImagesFile>(&path, SLOT_FILES_SCHEMA_VERSION)?
        else {
            return Ok(());
        };
        denied.images.retain(|known| known != image);
        state_file::write_state_file(&path, &denied)
    }

    /// Returns the digest of the image offered to the update cycle, even if no slot holds it any
    /// more.
    pub fn offered_image(&self) -> Result<Option<String>, StateFileError> {
        let offered: Option<OfferedImageRecord> =
            self.read_record(OFFERED_IMAGE_RECORD_FILE_NAME)?;
        Ok(offered.map(|offered| offered.image))
    }

    /// Offers an image to the update cycle; `None` withdraws the offer.
    pub fn set_offered_image(&self, image: Option<&str>) -> Result<(), StateFileError> {
        let path = self.slots_dir.join(OFFERED_IMAGE_RECORD_FILE_NAME);
        match image {
            Some(image) => state_file::write_state_file(
                &path,
                &OfferedImageRecord { schema: SLOT_FILES_SCHEMA_VERSION, image: image.to_owned() },
            ),
            None => state_file::remove_state_file(&path),
        }
    }

    /// Returns the slot that was the default before the current one; `None` for the base system.
    pub fn previous_default_slot(&self) -> Result<Option<ImageSlotName>, StateFileError> {
        let before: Option<PreviousDefaultSlotRecord> =
            self.read_record(PREVIOUS_DEFAULT_SLOT_FILE_NAME)?;
        Ok(before.and_then(|before| before.slot))
    }

    /// Records the outgoing default slot before another slot is made the default.
    pub(crate) fn set_previous_default_slot(
        &self,
        slot: Option<ImageSlotName>,
    ) -> Result<(), StateFileError> {
        state_file::write_state_file(
            &self.slots_dir.join(PREVIOUS_DEFAULT_SLOT_FILE_NAME),
            &PreviousDefaultSlotRecord { schema: SLOT_FILES_SCHEMA_VERSION, slot },
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn denying_an_image_twice_affects_only_that_image() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join(".slots")).unwrap();
        let storage = SlotStorage::at_root(dir.path());
        assert!(!storage.is_image_denied("x").unwrap());
        storage.add_to_deny_list("x").unwrap();
        storage.add_to_deny_list("x").unwrap();
        assert!(storage.is_image_denied("x").unwrap());
        assert!(!storage.is_image_denied("y").unwrap());
    }
}
