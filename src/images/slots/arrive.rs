//! Receives a plan's image into the free slot while the unprivileged agent downloads it chunk by
//! chunk. Both steps (listing the missing chunks and receiving them) may be interrupted at any
//! point and repeated.

use std::{io::Read, path::PathBuf};

use jiff::{SignedDuration, Timestamp};
use lockkeeper_api::executor::Lacks;
use lockkeeper_core::{
    channel::index::Index,
    images::{Name, SlotState},
    packages::plan::{PlanId, SystemImage},
};
use lockkeeper_host::{clock, layout::Layout, state_file};
use lockkeeper_packages::plans;
use serde::{Deserialize, Serialize};

use super::{Refusal, SlotError, Slots, incoming::Incoming};
use crate::storage::UNFIT;

/// Format version of [`MissingChunksFile`].
pub const SCHEMA: u32 = 1;

/// How long an unusable image is not downloaded again. The pause ends because the cause may be on
/// the machine and may get fixed.
const PAUSE: SignedDuration = SignedDuration::from_hours(24);

/// Records the last image that was downloaded completely but cannot be used on this machine.
#[derive(Serialize, Deserialize)]
struct Unfit {
    schema: u32,
    image: SystemImage,
    why: String,
    seen: Timestamp,
}

/// The result of [`ImageSlots::write_missing_chunks`], stored in a file for the executor's D-Bus
/// service.
#[derive(Serialize, Deserialize)]
pub struct Answer {
    schema: u32,
    pub plan: PlanId,
    /// The parts of the image that still have to be downloaded.
    pub lacks: Lacks,
}

/// Returns the path at which the executor stores the verified chunk index of the image being
/// downloaded.
#[must_use]
pub fn index_file(layout: &Layout) -> PathBuf {
    layout.state().join("image.index")
}

/// Returns the path of the [`MissingChunksFile`].
#[must_use]
pub fn answer_file(layout: &Layout) -> PathBuf {
    layout.state().join("image-lacks.json")
}

impl Slots {
    /// Determines which chunks of a plan's image must be downloaded, and writes the list to a file.
    /// Chunks that the slots' images already contain are copied from there.
    pub fn write_lacks(&self, id: &PlanId) -> Result<String, SlotError> {
        let answer = Answer { schema: SCHEMA, plan: id.clone(), lacks: self.lacks(id)? };
        state_file::write(&answer_file(&self.layout), &answer)?;
        Ok("the missing chunks are listed".to_owned())
    }

    fn lacks(&self, id: &PlanId) -> Result<Lacks, SlotError> {
        let image = self.image_of(id)?;
        let index = self.index()?;
        let (incoming, file) = {
            let _lock = self.lock()?;
            self.is_up_to_date()?;
            if self.has(&image)? {
                return Ok(Lacks::Nothing);
            }
            self.was_fit(&image, clock::wall())?;
            let name = self.free_slot(&image)?;
            let incoming = Incoming::new(&self.place, name, &image, &index)?;
            (incoming, incoming.begin()?)
        };
        // Scan without the lock, so that confirming a slot does not have to wait. This is safe
        // because only the open file is written, even if another process takes over the slot and
        // moves it.
        Ok(Lacks::Pieces(incoming.lacks(&file)?))
    }

    /// Reads the downloaded chunks from `source`, and stages the completed image in the slot.
    pub async fn take(&self, id: &PlanId, source: impl Read) -> Result<String, SlotError> {
        let image = self.image_of(id)?;
        let index = self.index()?;
        let (name, incoming, file) = {
            let _lock = self.lock()?;
            let name = self.free_slot(&image)?;
            let incoming = Incoming::new(&self.place, name, &image, &index)?;
            (name, incoming, incoming.open()?)
        };
        let _lock = incoming.fill(&file, source)?;
        self.is_up_to_date()?;
        if self.free_slot(&image)? != name {
            return Err(Refusal::OtherSlotFree.into());
        }
        let (here, ..) = self.all()?;
        let said = self.complete(name, image.sha256.clone(), &here).await;
        if let Err(SlotError::Refused(why)) = &said {
            // Record the refusal so that the image is not downloaded over and over; its data is no
            // longer needed.
            self.note_unfit(&image, &why.to_string(), clock::wall())?;
            incoming.clear();
        }
        let said = said?;
        incoming.arrived()?;
        Ok(said)
    }

    /// Returns whether the image is in a slot that is running or may be booted on trial.
    pub fn has(&self, image: &SystemImage) -> Result<bool, SlotError> {
        let (_, standings, records) = self.all()?;
        Ok(standings.iter().zip(&records).any(|((_, standing), record)| {
            let good = !matches!(standing, SlotState::Bad(_) | SlotState::Empty);
            good && record.as_ref().is_some_and(|record| record.image == image.sha256)
        }))
    }

    /// Returns whether the image has failed a trial boot on this machine.
    pub fn was_bad(&self, image: &SystemImage) -> Result<bool, SlotError> {
        let (_, standings, records) = self.all()?;
        let bad = standings.iter().zip(&records).any(|((_, standing), record)| {
            let is_it = record.as_ref().is_some_and(|record| record.image == image.sha256);
            is_it && matches!(standing, SlotState::Bad(_))
        });
        Ok(bad || self.place.is_denied(&image.sha256)?)
    }

    /// Returns the percentage of a partially downloaded image that is on disk.
    #[must_use]
    pub fn percent(&self, image: &SystemImage) -> Option<u8> {
        Incoming::percent(&self.place, image)
    }

    fn free_slot(&self, image: &SystemImage) -> Result<Name, SlotError> {
        let (here, standings, records) = self.all()?;
        if standings.iter().any(|(_, standing)| *standing == SlotState::Trying) {
            return Err(Refusal::Unconfirmed.into());
        }
        if self.was_bad(image)? {
            return Err(Refusal::FailedHere.into());
        }
        self.vacant(&here, &standings, &records)
    }

    fn image_of(&self, id: &PlanId) -> Result<SystemImage, SlotError> {
        let plan = plans::load(&self.layout, id)?;
        let image = plan.image.map(|image| *image);
        image.ok_or(SlotError::Refused(Refusal::NotAnImagePlan))
    }

    fn index(&self) -> Result<Index, SlotError> {
        let path = index_file(&self.layout);
        let text = std::fs::read(&path);
        let text = text.map_err(SlotError::io(format!("read {}", path.display())))?;
        Index::parse(&text).map_err(|error| SlotError::Refused(Refusal::BadIndex(error)))
    }

    /// Records that an image cannot be used on this machine.
    fn note_unfit(&self, image: &SystemImage, why: &str, now: Timestamp) -> Result<(), SlotError> {
        let why = why.to_owned();
        let note = Unfit { schema: SCHEMA, image: image.clone(), why, seen: now };
        Ok(state_file::write(&self.unfit(), &note)?)
    }

    /// Refuses an image that was found unusable less than a day ago. An unreadable record is
    /// ignored.
    fn was_fit(&self, image: &SystemImage, now: Timestamp) -> Result<(), SlotError> {
        let note: Option<Unfit> = state_file::read(&self.unfit(), SCHEMA).unwrap_or_default();
        let Some(Unfit { why, seen, .. }) = note.filter(|note| note.image == *image) else {
            return Ok(());
        };
        let since = now.duration_since(seen);
        if since.is_negative() || since >= PAUSE {
            return Ok(());
        }
        let again = seen.checked_add(PAUSE).unwrap_or(seen);
        Err(Refusal::RecentlyUnfit { reason: why, until: again }.into())
    }

    fn unfit(&self) -> PathBuf {
        self.place.top().join(UNFIT)
    }
}

#[cfg(test)]
mod tests {
    use super::{super::lab::Lab, *};

    #[test]
    fn an_image_that_does_not_do_is_left_alone_for_a_day() {
        let lab = Lab::new();
        let slots = lab.slots();
        let image = SystemImage { version: "7".to_owned(), sha256: "ab".repeat(32), size: 1 };
        let other = SystemImage { sha256: "cd".repeat(32), ..image.clone() };
        let now = Timestamp::UNIX_EPOCH;
        slots.was_fit(&image, now).unwrap();
        slots.note_unfit(&image, "the image has no /sbin/init", now).unwrap();
        let said = slots.was_fit(&image, now).unwrap_err().to_string();
        let expected =
            "the image has no /sbin/init; it will not be downloaded again before 1970-01-02T00:00:00Z";
        assert_eq!(said, expected);
        slots.was_fit(&other, now).unwrap();
        slots.was_fit(&image, now + PAUSE).unwrap();
        // A record dated in the future, written while the clock was wrong, blocks nothing.
        slots.was_fit(&image, now - PAUSE).unwrap();
        slots.note_unfit(&other, "x", now).unwrap();
        slots.was_fit(&image, now).unwrap();
    }
}
