//! The state files in `/.slots` that belong to no single slot: adoption, denied images, the offered
//! image, and the previous default.

use lockkeeper_core::images::{Name, Starter};
use lockkeeper_host::state_file::{self, StateFileError};
use serde::{Deserialize, Serialize};

use super::{ADOPTED, BEFORE, DENIED, OFFERED, Place, SCHEMA};

/// The contents of `adopted.json`: the machine's boot setup at the time when it was set up for
/// image slots.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Adopted {
    /// Format version, currently 1.
    pub schema: u32,
    /// Whether `adopt` ran to completion.
    pub complete: bool,
    /// The boot loader's default entry before adoption; empty if none was set.
    pub saved_entry: String,
    /// How slots are booted on trial.
    #[serde(default)]
    pub starter: Starter,
    /// The file system id of each slot's directory at adoption ([`SlotStorage::create_slot_dirs`]).
    pub places: [u64; 2],
}

impl Adopted {
    /// Creates the record for an adoption that has started but is not complete.
    #[must_use]
    pub const fn begun(saved_entry: String, starter: Starter, places: [u64; 2]) -> Self {
        Self { schema: SCHEMA, complete: false, saved_entry, starter, places }
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Denied {
    schema: u32,
    images: Vec<String>,
}

#[derive(Serialize, Deserialize)]
struct Before {
    schema: u32,
    slot: Option<Name>,
}

#[derive(Serialize, Deserialize)]
struct Offered {
    schema: u32,
    image: String,
}

impl Place {
    /// Reads the adoption record; `None` if the machine was never set up for image slots.
    pub fn adopted(&self) -> Result<Option<Adopted>, StateFileError> {
        state_file::read(&self.top.join(ADOPTED), SCHEMA)
    }

    pub fn adopt(&self, note: &Adopted) -> Result<(), StateFileError> {
        state_file::write(&self.top.join(ADOPTED), note)
    }

    /// Returns whether an image is on the deny list because it failed a trial boot.
    pub fn is_denied(&self, image: &str) -> Result<bool, StateFileError> {
        let denied: Option<Denied> = state_file::read(&self.top.join(DENIED), SCHEMA)?;
        Ok(denied.is_some_and(|denied| denied.images.iter().any(|known| known == image)))
    }

    /// Adds an image that failed its trial boot to the deny list.
    pub fn deny(&self, image: &str) -> Result<(), StateFileError> {
        let path = self.top.join(DENIED);
        let mut denied: Denied = state_file::read(&path, SCHEMA)?.unwrap_or_default();
        denied.schema = SCHEMA;
        if denied.images.iter().any(|known| known == image) {
            return Ok(());
        }
        denied.images.push(image.to_owned());
        state_file::write(&path, &denied)
    }

    /// Removes an image from the deny list.
    pub fn forgive(&self, image: &str) -> Result<(), StateFileError> {
        let path = self.top.join(DENIED);
        let Some(mut denied) = state_file::read::<Denied>(&path, SCHEMA)? else { return Ok(()) };
        denied.images.retain(|known| known != image);
        state_file::write(&path, &denied)
    }

    /// Returns the digest of the image offered to the update cycle, even if no slot holds it any
    /// more.
    pub fn offered(&self) -> Result<Option<String>, StateFileError> {
        let offered: Option<Offered> = state_file::read(&self.top.join(OFFERED), SCHEMA)?;
        Ok(offered.map(|offered| offered.image))
    }

    /// Offers an image to the update cycle; `None` withdraws the offer.
    pub fn offer(&self, image: Option<&str>) -> Result<(), StateFileError> {
        let path = self.top.join(OFFERED);
        match image {
            Some(image) => {
                state_file::write(&path, &Offered { schema: SCHEMA, image: image.to_owned() })
            }
            None => state_file::remove(&path),
        }
    }

    /// Returns the slot that was the default before the current one; `None` for the base system.
    pub fn default_before(&self) -> Result<Option<Name>, StateFileError> {
        let before: Option<Before> = state_file::read(&self.top.join(BEFORE), SCHEMA)?;
        Ok(before.and_then(|before| before.slot))
    }

    /// Records the outgoing default slot before another slot is made the default.
    pub(crate) fn note_default_before(&self, slot: Option<Name>) -> Result<(), StateFileError> {
        state_file::write(&self.top.join(BEFORE), &Before { schema: SCHEMA, slot })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bad_images_are_remembered_once() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join(".slots")).unwrap();
        let place = Place::below(dir.path());
        assert!(!place.is_denied("x").unwrap());
        place.deny("x").unwrap();
        place.deny("x").unwrap();
        assert!(place.is_denied("x").unwrap());
        assert!(!place.is_denied("y").unwrap());
    }
}
