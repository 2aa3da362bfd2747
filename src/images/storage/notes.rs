//! What is written down of the machine and of images, whatever slot they were in.

use lockkeeper_core::images::{Name, Starter};
use lockkeeper_host::state_file::{self, StateFileError};
use serde::{Deserialize, Serialize};

use super::{ADOPTED, BEFORE, DENIED, OFFERED, Place, SCHEMA};

/// What the machine was before it was made ready for slots.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Adopted {
    /// Format of this document: 1.
    pub schema: u32,
    /// All of it was done.
    pub complete: bool,
    /// What the boot loader was to start by default; empty when nothing was chosen.
    pub saved_entry: String,
    /// Who starts slots that are tried.
    #[serde(default)]
    pub starter: Starter,
    /// In which file systems the slots were then ([`Place::settle`]).
    pub places: [u64; 2],
}

impl Adopted {
    /// That of a machine that is being made ready.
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
    /// What was written down when the machine was made ready; `None` when it is not.
    pub fn adopted(&self) -> Result<Option<Adopted>, StateFileError> {
        state_file::read(&self.top.join(ADOPTED), SCHEMA)
    }

    /// Writes down how far the machine is ready.
    pub fn adopt(&self, note: &Adopted) -> Result<(), StateFileError> {
        state_file::write(&self.top.join(ADOPTED), note)
    }

    /// Whether an image was bad before.
    pub fn is_denied(&self, image: &str) -> Result<bool, StateFileError> {
        let denied: Option<Denied> = state_file::read(&self.top.join(DENIED), SCHEMA)?;
        Ok(denied.is_some_and(|denied| denied.images.iter().any(|known| known == image)))
    }

    /// Remembers an image that was bad.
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

    /// Forgets that an image was bad.
    pub fn forgive(&self, image: &str) -> Result<(), StateFileError> {
        let path = self.top.join(DENIED);
        let Some(mut denied) = state_file::read::<Denied>(&path, SCHEMA)? else { return Ok(()) };
        denied.images.retain(|known| known != image);
        state_file::write(&path, &denied)
    }

    /// The image that somebody has left to the update cycle, if it is still there to be tried or not.
    pub fn offered(&self) -> Result<Option<String>, StateFileError> {
        let offered: Option<Offered> = state_file::read(&self.top.join(OFFERED), SCHEMA)?;
        Ok(offered.map(|offered| offered.image))
    }

    /// Leaves an image to the update cycle; none: takes that back.
    pub fn offer(&self, image: Option<&str>) -> Result<(), StateFileError> {
        let path = self.top.join(OFFERED);
        match image {
            Some(image) => {
                state_file::write(&path, &Offered { schema: SCHEMA, image: image.to_owned() })
            }
            None => state_file::remove(&path),
        }
    }

    /// The slot that was the default before the one that is; `None` for the machine's own system.
    pub fn default_before(&self) -> Result<Option<Name>, StateFileError> {
        let before: Option<Before> = state_file::read(&self.top.join(BEFORE), SCHEMA)?;
        Ok(before.and_then(|before| before.slot))
    }

    /// Writes that down, before another one is made the default.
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
