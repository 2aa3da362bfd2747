//! The image of a plan, which somebody without privileges fetches piece by piece, into the slot that is
//! free. Both verbs may be cut off anywhere, and be asked for again.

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

/// Format of [`Answer`].
pub const SCHEMA: u32 = 1;

/// So long nobody fetches it for nothing. What was wrong may have been the machine's fault, and be fixed.
const PAUSE: SignedDuration = SignedDuration::from_hours(24);

/// The image that came whole last, and does not do here.
#[derive(Serialize, Deserialize)]
struct Unfit {
    schema: u32,
    image: SystemImage,
    why: String,
    seen: Timestamp,
}

/// What [`Slots::write_lacks`] has found, for the service.
#[derive(Serialize, Deserialize)]
pub struct Answer {
    schema: u32,
    /// Of which plan.
    pub plan: PlanId,
    /// What is missing.
    pub lacks: Lacks,
}

/// The index of the image that is under way, where the service has put it once it was believed.
#[must_use]
pub fn index_file(layout: &Layout) -> PathBuf {
    layout.state().join("image.index")
}

/// Where [`Answer`] is.
#[must_use]
pub fn answer_file(layout: &Layout) -> PathBuf {
    layout.state().join("image-lacks.json")
}

impl Slots {
    /// Finds out what must be fetched for the image of a plan, and writes it down. What the slots have of it
    /// is copied.
    pub fn write_lacks(&self, id: &PlanId) -> Result<String, SlotError> {
        let answer = Answer { schema: SCHEMA, plan: id.clone(), lacks: self.lacks(id)? };
        state_file::write(&answer_file(&self.layout), &answer)?;
        Ok("what is missing is known".to_owned())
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
        // A slot may be confirmed meanwhile: that must not wait. What is done goes into the file, wherever
        // somebody who takes the slot puts that.
        Ok(Lacks::Pieces(incoming.lacks(&file)?))
    }

    /// Takes in what was fetched, and makes the slot of it.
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
            // It need not lie here for that, and is not to come again and again either.
            self.note_unfit(&image, &why.to_string(), clock::wall())?;
            incoming.clear();
        }
        let said = said?;
        incoming.arrived()?;
        Ok(said)
    }

    /// Whether an image is in a slot that may be tried, or runs.
    pub fn has(&self, image: &SystemImage) -> Result<bool, SlotError> {
        let (_, standings, records) = self.all()?;
        Ok(standings.iter().zip(&records).any(|((_, standing), record)| {
            let good = !matches!(standing, SlotState::Bad(_) | SlotState::Empty);
            good && record.as_ref().is_some_and(|record| record.image == image.sha256)
        }))
    }

    /// Whether an image was tried here, and was bad.
    pub fn was_bad(&self, image: &SystemImage) -> Result<bool, SlotError> {
        let (_, standings, records) = self.all()?;
        let bad = standings.iter().zip(&records).any(|((_, standing), record)| {
            let is_it = record.as_ref().is_some_and(|record| record.image == image.sha256);
            is_it && matches!(standing, SlotState::Bad(_))
        });
        Ok(bad || self.place.is_denied(&image.sha256)?)
    }

    /// How much of an image that is under way is there, of a hundred.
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

    /// Writes down that an image does not do here.
    fn note_unfit(&self, image: &SystemImage, why: &str, now: Timestamp) -> Result<(), SlotError> {
        let why = why.to_owned();
        let note = Unfit { schema: SCHEMA, image: image.clone(), why, seen: now };
        Ok(state_file::write(&self.unfit(), &note)?)
    }

    /// Refuses an image that did not do here less than a day ago. A note that cannot be read refuses none.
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
            "the image has no /sbin/init; it is fetched again from 1970-01-02T00:00:00Z on";
        assert_eq!(said, expected);
        slots.was_fit(&other, now).unwrap();
        slots.was_fit(&image, now + PAUSE).unwrap();
        // A clock that was wrong when it was seen holds nothing up.
        slots.was_fit(&image, now - PAUSE).unwrap();
        slots.note_unfit(&other, "x", now).unwrap();
        slots.was_fit(&image, now).unwrap();
    }
}
