//! The slot operations that the update cycle uses to try, confirm and roll back an image. Each can
//! safely be repeated, because power may fail at any point.

use std::{fs, os::unix::fs::MetadataExt as _, path::Path, time::Duration};

use lockkeeper_boot::boot_loader::choices::Choice;
use lockkeeper_core::images::{Name, Record, SlotState};
use lockkeeper_host::layout::EXECUTOR_STATE;
use lockkeeper_packages::plans::{self, Way};

use super::{Refusal, SlotError, Slots};

/// The slot that holds a given image, and that slot's state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Held {
    pub name: Name,
    pub standing: SlotState,
    /// Whether the machine is running from this slot.
    pub runs: bool,
    /// Whether the initrd started to boot this slot in its last trial.
    pub begun: bool,
}

impl Held {
    /// Returns whether the update cycle may boot this slot on trial. Only an administrator may
    /// retry a bad slot.
    fn may_be_tried(&self) -> bool {
        !self.runs
            && matches!(self.standing, SlotState::Staged | SlotState::Armed | SlotState::Good)
    }
}

impl Slots {
    /// Finds the slot that holds `image`. If both do, prefers the running one, then an armed one,
    /// then a staged one.
    pub fn held(&self, image: &str) -> Result<Option<Held>, SlotError> {
        Ok(self.with_record(image)?.map(|(held, _)| held))
    }

    fn with_record(&self, image: &str) -> Result<Option<(Held, Record)>, SlotError> {
        let (here, standings, records) = self.all()?;
        let mut found = Vec::new();
        for ((name, standing), record) in standings.into_iter().zip(records) {
            let Some(record) = record.filter(|record| record.image == image) else { continue };
            let slot = self.place.found(name)?;
            // The initrd log of a confirmed slot dates from before the confirmation, so ignore it.
            let begun = !slot.good && !slot.trail.is_empty();
            let runs = here.running == Some(name);
            found.push((Held { name, standing, runs, begun }, record));
        }
        found.sort_by_key(|(held, _)| match (held.runs, &held.standing) {
            (true, _) => 0,
            (_, SlotState::Armed) => 1,
            (_, SlotState::Staged) => 2,
            _ => 3,
        });
        Ok(found.into_iter().next())
    }

    /// Returns the reason why the update cycle cannot boot `image` on trial, if any. Changes
    /// nothing.
    pub fn against(&self, image: &str) -> Result<Option<Refusal>, SlotError> {
        if !self.is_ready()? {
            return Ok(Some(Refusal::NotReady));
        }
        let Some(held) = self.held(image)? else {
            return Ok(Some(Refusal::NotInSlot));
        };
        if !held.may_be_tried() {
            return Ok(Some(Refusal::NotTriable { slot: held.name, state: held.standing.word() }));
        }
        let once = self.here()?.once.filter(|other| *other != held.name);
        if let Some(other) = once {
            return Ok(Some(Refusal::OtherSlotArmed(other)));
        }
        if !self.remembers_for_all()? {
            return Ok(Some(Refusal::StagedByOlderVersion));
        }
        match self.free_of_updates().and_then(|()| self.is_up_to_date()) {
            Err(SlotError::Refused(why)) => Ok(Some(why)),
            Err(error) => Err(error),
            Ok(()) => Ok(None),
        }
    }

    /// Takes the slots' lock, waiting for a manual `rebootctl slots` command to finish.
    fn wait(&self) -> Result<std::fs::File, SlotError> {
        self.place.wait_for_lock().map_err(SlotError::io("lock the image slots"))
    }

    /// Returns whether the executor's state directory is the base system's, so that a system booted
    /// from another slot sees the same state.
    fn remembers_for_all(&self) -> Result<bool, SlotError> {
        let own = self.place.own(EXECUTOR_STATE);
        let look = |path: &Path| {
            let found = fs::metadata(path).map(|data| (data.dev(), data.ino()));
            found.map_err(SlotError::io(format!("inspect {}", path.display())))
        };
        Ok(look(self.layout.state())? == look(&own)?)
    }

    /// Returns the slot that is armed or running unconfirmed, with the name of its state.
    pub(crate) fn on_trial(&self) -> Result<Option<(Name, &'static str)>, SlotError> {
        if self.place.adopted()?.is_none() {
            return Ok(None);
        }
        let (_, standings, _) = self.all()?;
        let busy = |(_, standing): &&(Name, SlotState)| {
            matches!(standing, SlotState::Armed | SlotState::Trying)
        };
        let found = standings.iter().find(busy);
        Ok(found.map(|(name, standing)| (*name, standing.word())))
    }

    /// Offers a slot to the update cycle, which then tries it like any other update. Without a
    /// name, offers the only staged, untried slot.
    pub fn offer(&self, name: Option<Name>) -> Result<String, SlotError> {
        let _lock = self.lock()?;
        self.free_of_trials()?;
        let (_, standings, records) = self.all()?;
        let staged: Vec<_> = standings
            .iter()
            .zip(records)
            .filter(|((_, standing), _)| *standing == SlotState::Staged)
            .filter(|((known, _), _)| name.is_none_or(|name| name == *known))
            .collect();
        let [((name, _), Some(record))] = &staged[..] else {
            return Err(Refusal::NothingToOffer.into());
        };
        self.place.offer(Some(&record.image))?;
        self.flush()?;
        Ok(format!(
            "version {} in slot {name} is offered to the update cycle and will be picked up by the next check (rebootctl check)",
            record.version
        ))
    }

    /// Withdraws the image that was offered to the update cycle.
    pub fn withdraw(&self) -> Result<String, SlotError> {
        let _lock = self.lock()?;
        self.free_of_trials()?;
        self.place.offer(None)?;
        Ok("no image is offered to the update cycle now".to_owned())
    }

    /// Returns the slot that is offered to the update cycle and has not been tried yet.
    pub fn offered(&self) -> Result<Option<(Name, Record)>, SlotError> {
        let Some(image) = self.place.offered()? else { return Ok(None) };
        let found = self.with_record(&image)?.filter(|(held, _)| {
            !held.runs && matches!(held.standing, SlotState::Staged | SlotState::Armed)
        });
        Ok(found.map(|(held, record)| (held.name, record)))
    }

    /// Returns whether an administrator has offered `image` to the update cycle.
    pub fn is_offered(&self, image: &str) -> Result<bool, SlotError> {
        Ok(self.place.offered()?.as_deref() == Some(image))
    }

    /// Arms the slot that holds `image`. `verify_time` is added to the slot's deadline to allow for
    /// the health checks after the boot.
    pub(crate) fn try_image(&self, image: &str, more: Duration) -> Result<String, SlotError> {
        let _lock = self.wait()?;
        if let Some(why) = self.against(image)? {
            return Err(SlotError::Refused(why));
        }
        let (held, record) = self.with_record(image)?.ok_or(Refusal::NotInSlot)?;
        self.arm_slot(held.name, &record, &self.here()?, self.settings.deadline + more)?;
        Ok(format!("the next boot tries slot {}", held.name))
    }

    /// Disarms the slot that holds `image`. A trial that the initrd never started does not count as
    /// an attempt.
    pub fn take_back(&self, image: &str) -> Result<String, SlotError> {
        if self.place.adopted()?.is_none() {
            return Ok("there are no slots".to_owned());
        }
        let _lock = self.wait()?;
        self.disarm(image)?;
        self.flush()?;
        if let Some(held) = self.held(image)?
            && !held.runs
        {
            self.forget_unbegun(held.name)?;
        }
        Ok("the trial boot is cancelled".to_owned())
    }

    /// Clears the trial record of a slot that was armed but never booted. The caller must have
    /// disarmed the boot loader first.
    pub(super) fn forget_unbegun(&self, name: Name) -> Result<(), SlotError> {
        if self.place.found(name)?.trail.is_empty() {
            self.place.forget_try(name)?;
        }
        Ok(())
    }

    fn disarm(&self, image: &str) -> Result<(), SlotError> {
        let Some(once) = self.here()?.once else { return Ok(()) };
        let record = self.place.found(once)?.record;
        if record.is_none_or(|record| record.image == image) {
            self.choose(&[(Choice::Once, "")])?;
        }
        Ok(())
    }

    /// Confirms the running image and makes its slot the boot loader's default.
    pub(crate) fn keep_image(&self, image: &str) -> Result<String, SlotError> {
        let _lock = self.wait()?;
        let held = self.held(image)?.filter(|held| held.runs);
        let held = held.ok_or(Refusal::NotRunning)?;
        self.keep(held.name)?;
        self.flush()?;
        Ok(format!("slot {} is confirmed and is now the default", held.name))
    }

    /// Makes the next boot return to the previous system. The image's slot counts as bad from then
    /// on.
    pub fn give_up(&self, image: &str) -> Result<String, SlotError> {
        let Some(adopted) = self.place.adopted()? else {
            return Ok("there are no slots".to_owned());
        };
        let _lock = self.wait()?;
        self.disarm(image)?;
        if let Some(held) = self.held(image)? {
            // The slot is already the default if its confirmation was interrupted or failed late.
            if self.here()?.default == Some(held.name) {
                let before = self.good_before(held.name)?.map(|before| self.entry(before));
                let entry = before.unwrap_or(adopted.saved_entry);
                self.choose(&[(Choice::Default, &*entry)])?;
            }
            self.unmark_good(held.name)?;
        }
        self.forget_offer(image)?;
        self.flush()?;
        Ok("the next boot starts the previous system".to_owned())
    }

    /// Returns the slot that was the default before `name`, if it is still good.
    fn good_before(&self, name: Name) -> Result<Option<Name>, SlotError> {
        let Some(before) = self.place.default_before()?.filter(|before| *before != name) else {
            return Ok(None);
        };
        let (_, standings, _) = self.all()?;
        Ok(standings.contains(&(before, SlotState::Good)).then_some(before))
    }

    /// Allows an image that failed its trial to be tried again.
    pub fn forgive(&self, image: &str) -> Result<String, SlotError> {
        if self.place.adopted()?.is_none() {
            self.forget_plans(image)?;
            return Ok("there are no slots".to_owned());
        }
        let _lock = self.wait()?;
        self.place.forgive(image)?;
        for name in Name::ALL {
            let is_it = self.place.found(name)?.record.is_some_and(|record| record.image == image);
            if is_it && self.here()?.running != Some(name) {
                self.place.forget_try(name)?;
            }
        }
        self.forget_plans(image)?;
        Ok("the image may be tried again".to_owned())
    }

    /// Clears the update cycle's recorded results for `image`, because an administrator has
    /// explicitly requested another trial.
    pub(super) fn forget_plans(&self, image: &str) -> Result<(), SlotError> {
        for id in plans::systems(&self.layout)? {
            if plans::load(&self.layout, &id)?.image.is_some_and(|known| known.sha256 == image) {
                plans::forget_result(&self.layout, &id, Way::There)?;
                plans::forget_result(&self.layout, &id, Way::Back)?;
            }
        }
        Ok(())
    }

    pub(super) fn forget_offer(&self, image: &str) -> Result<(), SlotError> {
        if self.place.offered()?.as_deref() == Some(image) {
            self.place.offer(None)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use lockkeeper_core::images::Retry;
    use lockkeeper_core::images::Starter;

    use super::{super::lab::Lab, *};

    const MORE: Duration = Duration::from_secs(100);

    fn lab() -> (Lab, String) {
        let lab = Lab::new();
        let image = lab.stage(Name::A, "a");
        (lab, image)
    }

    fn standing(lab: &Lab, image: &str) -> SlotState {
        lab.slots().held(image).unwrap().unwrap().standing
    }

    #[test]
    fn an_image_left_to_the_cycle_is_tried_and_kept() {
        let (lab, aa) = lab();
        assert_eq!(lab.slots().offered().unwrap(), None);
        lab.slots().offer(None).unwrap();
        assert_eq!(lab.slots().offered().unwrap().unwrap().1.image, aa);
        assert_eq!(lab.slots().look().unwrap().offered, Some(Name::A));
        for _ in 0..2 {
            lab.slots().try_image(&aa, MORE).unwrap();
            assert_eq!(standing(&lab, &aa), SlotState::Armed);
        }
        let deadline = std::fs::read_to_string(lab.place().folder(Name::A).join("deadline"));
        assert_eq!(deadline.unwrap(), "700\n");
        lab.boots(Some(Name::A));
        assert_eq!(
            (standing(&lab, &aa), lab.slots().offered().unwrap()),
            (SlotState::Trying, None)
        );
        for _ in 0..2 {
            lab.slots().keep_image(&aa).unwrap();
            assert_eq!(standing(&lab, &aa), SlotState::Good);
        }
        assert_eq!(lab.slots().look().unwrap().default, Some(Name::A));
        assert_eq!(lab.place().offered().unwrap(), None);
    }

    #[test]
    fn what_is_given_up_is_bad_until_it_is_forgiven() {
        let (lab, aa) = lab();
        lab.slots().offer(Some(Name::A)).unwrap();
        lab.slots().try_image(&aa, MORE).unwrap();
        lab.boots(Some(Name::A));
        // Simulate an interrupted confirmation.
        lab.place().mark_good(Name::A).unwrap();
        lab.slots().keep_image(&aa).unwrap();
        lab.slots().give_up(&aa).unwrap();
        assert_eq!(lab.slots().look().unwrap().default, None);
        lab.boots(None);
        assert!(matches!(standing(&lab, &aa), SlotState::Bad(_)));
        assert!(lab.slots().offer(None).is_err() && lab.slots().try_image(&aa, MORE).is_err());
        lab.place().deny(&aa).unwrap();
        lab.slots().forgive(&aa).unwrap();
        assert_eq!(standing(&lab, &aa), SlotState::Staged);
        assert!(!lab.place().is_denied(&aa).unwrap());
    }

    #[test]
    fn a_try_that_was_taken_back_costs_nothing() {
        let (lab, aa) = lab();
        for take_back in [
            (|slots: &Slots, image: &str| slots.take_back(image)) as fn(&Slots, &str) -> _,
            |slots, _| slots.leave(),
        ] {
            lab.slots().try_image(&aa, MORE).unwrap();
            take_back(&lab.slots(), &aa).unwrap();
            assert!(lab.place().found(Name::A).unwrap().tried.is_none(), "the trial record is removed");
            assert_eq!(standing(&lab, &aa), SlotState::Staged);
        }
        lab.slots().try_image(&aa, MORE).unwrap();
        lab.boots(Some(Name::A));
        lab.boots(None);
        lab.slots().take_back(&aa).unwrap();
        assert!(matches!(standing(&lab, &aa), SlotState::Bad(_)), "a trial that has started cannot be cancelled");
    }

    #[test]
    fn a_slot_that_was_good_and_is_not_started_was_not_tried() {
        let (lab, aa) = lab();
        lab.slots().try_image(&aa, MORE).unwrap();
        lab.boots(Some(Name::A));
        lab.slots().keep_image(&aa).unwrap();
        lab.slots().leave().unwrap();
        lab.boots(None);
        assert!(!lab.slots().held(&aa).unwrap().unwrap().begun);
    }

    #[test]
    fn the_way_back_leads_to_the_slot_from_before() {
        let (lab, aa) = lab();
        let bb = lab.stage(Name::B, "b");
        for (name, image) in [(Name::A, &aa), (Name::B, &bb)] {
            lab.slots().try_image(image, MORE).unwrap();
            lab.boots(Some(name));
            for _ in 0..2 {
                lab.slots().keep_image(image).unwrap();
            }
        }
        lab.slots().give_up(&bb).unwrap();
        assert_eq!(lab.slots().look().unwrap().default, Some(Name::A));
        lab.boots(Some(Name::A));
        lab.slots().give_up(&aa).unwrap();
        assert_eq!(lab.slots().look().unwrap().default, None);
    }

    #[test]
    fn what_was_left_to_the_cycle_is_its_own_until_somebody_decides_otherwise() {
        let (lab, aa) = lab();
        lab.slots().offer(None).unwrap();
        assert!(lab.slots().is_offered(&aa).unwrap());
        lab.slots().arm(None, Retry::Refuse).unwrap();
        lab.boots(Some(Name::A));
        lab.slots().confirm().unwrap();
        assert!(!lab.slots().is_offered(&aa).unwrap(), "confirming manually ends the offer");
        lab.slots().leave().unwrap();
        lab.boots(None);
        assert_eq!(lab.slots().offered().unwrap(), None);
    }

    #[test]
    fn a_slot_that_another_was_armed_after_was_not_tried() {
        let (lab, aa) = lab();
        lab.stage(Name::B, "b");
        lab.slots().arm(Some(Name::A), Retry::Refuse).unwrap();
        lab.slots().arm(Some(Name::B), Retry::Refuse).unwrap();
        assert_eq!(standing(&lab, &aa), SlotState::Staged);
        lab.boots(Some(Name::B));
        assert!(lab.place().found(Name::A).unwrap().tried.is_none(), "the trial record is removed");
    }

    #[test]
    fn what_was_armed_by_hand_is_left_alone() {
        let (lab, aa) = lab();
        let bb = lab.stage(Name::B, "b");
        let boot = lab.slots().here().unwrap().boot;
        lab.place().note_try(Name::B, &boot, Starter::BootLoader).unwrap();
        lab.place().choices().set(&[(Choice::Once, &Name::B.entry())]).unwrap();
        assert!(lab.slots().against(&aa).unwrap().unwrap().to_string().contains("slot b is already armed"));
        lab.slots().take_back(&aa).unwrap();
        assert_eq!(lab.slots().here().unwrap().once, Some(Name::B));
        lab.slots().take_back(&bb).unwrap();
        assert_eq!(lab.slots().here().unwrap().once, None);
        assert!(lab.slots().against(&aa).unwrap().is_none());
        assert!(lab.slots().against("cc").unwrap().unwrap().to_string().contains("not in any slot"));
    }
}
