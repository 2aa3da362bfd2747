//! The state files in `/.slots` that belong to no single slot: adoption, denied images, the offered
//! image, and the previous default.

use lockkeeper_core::images::{SlotName, TrialBootMethod};
use lockkeeper_host::state_file::{self, StateFileError};
use serde::{Deserialize, Serialize};

use super::{ADOPTED_FILE, DENIED_FILE, OFFERED_FILE, PREVIOUS_DEFAULT_FILE, SCHEMA, SlotStorage};

/// The contents of `adopted.json`: the machine's boot setup at the time when it was set up for
/// image slots.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct AdoptionRecord {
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

impl AdoptionRecord {
    /// Creates the record for an adoption that has started but is not complete.
    #[must_use]
    pub const fn incomplete(
        saved_entry: String,
        starter: TrialBootMethod,
        places: [u64; 2],
    ) -> Self {
        Self { schema: SCHEMA, complete: false, saved_entry, starter, places }
    }
}

#[derive(Default, Serialize, Deserialize)]
struct DeniedImagesFile {
    schema: u32,
    images: Vec<String>,
}

#[derive(Serialize, Deserialize)]
struct PreviousDefaultFile {
    schema: u32,
    slot: Option<SlotName>,
}

#[derive(Serialize, Deserialize)]
struct OfferedImageFile {
    schema: u32,
    image: String,
}

impl SlotStorage {
    /// Reads the adoption record; `None` if the machine was never set up for image slots.
    pub fn read_adoption(&self) -> Result<Option<AdoptionRecord>, StateFileError> {
        state_file::read(&self.slots_dir.join(ADOPTED_FILE), SCHEMA)
    }

    pub fn write_adoption(&self, adoption: &AdoptionRecord) -> Result<(), StateFileError> {
        state_file::write(&self.slots_dir.join(ADOPTED_FILE), adoption)
    }

    /// Returns whether an image is on the deny list because it failed a trial boot.
    pub fn is_denied(&self, image: &str) -> Result<bool, StateFileError> {
        let denied: Option<DeniedImagesFile> =
            state_file::read(&self.slots_dir.join(DENIED_FILE), SCHEMA)?;
        Ok(denied.is_some_and(|denied| denied.images.iter().any(|known| known == image)))
    }

    /// Adds an image that failed its trial boot to the deny list.
    pub fn deny(&self, image: &str) -> Result<(), StateFileError> {
        let path = self.slots_dir.join(DENIED_FILE);
        let mut denied: DeniedImagesFile = state_file::read(&path, SCHEMA)?.unwrap_or_default();
        denied.schema = SCHEMA;
        if denied.images.iter().any(|known| known == image) {
            return Ok(());
        }
        denied.images.push(image.to_owned());
        state_file::write(&path, &denied)
    }

    /// Removes an image from the deny list.
    pub fn allow(&self, image: &str) -> Result<(), StateFileError> {
        let path = self.slots_dir.join(DENIED_FILE);
        let Some(mut denied) = state_file::read::<DeniedImagesFile>(&path, SCHEMA)? else {
            return Ok(());
        };
        denied.images.retain(|known| known != image);
        state_file::write(&path, &denied)
    }

    /// Returns the digest of the image offered to the update cycle, even if no slot holds it any
    /// more.
    pub fn offered_image(&self) -> Result<Option<String>, StateFileError> {
        let offered: Option<OfferedImageFile> =
            state_file::read(&self.slots_dir.join(OFFERED_FILE), SCHEMA)?;
        Ok(offered.map(|offered| offered.image))
    }

    /// Offers an image to the update cycle; `None` withdraws the offer.
    pub fn set_offered_image(&self, image: Option<&str>) -> Result<(), StateFileError> {
        let path = self.slots_dir.join(OFFERED_FILE);
        match image {
            Some(image) => state_file::write(
                &path,
                &OfferedImageFile { schema: SCHEMA, image: image.to_owned() },
            ),
            None => state_file::remove(&path),
        }
    }

    /// Returns the slot that was the default before the current one; `None` for the base system.
    pub fn previous_default(&self) -> Result<Option<SlotName>, StateFileError> {
        let before: Option<PreviousDefaultFile> =
            state_file::read(&self.slots_dir.join(PREVIOUS_DEFAULT_FILE), SCHEMA)?;
        Ok(before.and_then(|before| before.slot))
    }

    /// Records the outgoing default slot before another slot is made the default.
    pub(crate) fn set_previous_default(
        &self,
        slot: Option<SlotName>,
    ) -> Result<(), StateFileError> {
        state_file::write(
            &self.slots_dir.join(PREVIOUS_DEFAULT_FILE),
            &PreviousDefaultFile { schema: SCHEMA, slot },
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
        assert!(!storage.is_denied("x").unwrap());
        storage.deny("x").unwrap();
        storage.deny("x").unwrap();
        assert!(storage.is_denied("x").unwrap());
        assert!(!storage.is_denied("y").unwrap());
    }
}
