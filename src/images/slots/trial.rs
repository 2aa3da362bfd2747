//! The slot operations that the update cycle uses to try, confirm and roll back an image. Each can
//! safely be repeated, because power may fail at any point.

use std::{fs, os::unix::fs::MetadataExt as _, path::Path, time::Duration};

use lockkeeper_boot::boot_loader::boot_variables::BootVariable;
use lockkeeper_core::images::{SlotName, SlotRecord, SlotState};
use lockkeeper_host::layout::EXECUTOR_STATE_DIR;
use lockkeeper_packages::plans::{self, Direction};

use super::{ImageSlotError, ImageSlotRefusal, ImageSlots};

/// The slot that holds a given image, and that slot's state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImageLocation {
    pub name: SlotName,
    pub state: SlotState,
    /// Whether the machine is running from this slot.
    pub is_running: bool,
    /// Whether the initrd started to boot this slot in its last trial.
    pub trial_started: bool,
}

impl ImageLocation {
    /// Returns whether the update cycle may boot this slot on trial. Only an administrator may
    /// retry a bad slot.
    fn may_be_tried(&self) -> bool {
        !self.is_running
            && matches!(self.state, SlotState::Staged | SlotState::Armed | SlotState::Good)
    }
}

impl ImageSlots {
    /// Finds the slot that holds `image`. If both do, prefers the running one, then an armed one,
    /// then a staged one.
    pub fn locate_image(&self, image: &str) -> Result<Option<ImageLocation>, ImageSlotError> {
        Ok(self.locate_image_with_record(image)?.map(|(location, _)| location))
    }

    fn locate_image_with_record(
        &self,
        image: &str,
    ) -> Result<Option<(ImageLocation, SlotRecord)>, ImageSlotError> {
        let (boot_state, states, records) = self.read_states()?;
        let mut found = Vec::new();
        for ((name, state), record) in states.into_iter().zip(records) {
            let Some(record) = record.filter(|record| record.image == image) else { continue };
            let slot = self.storage.read_slot(name)?;
            // The initrd log of a confirmed slot dates from before the confirmation, so ignore it.
            let trial_started = !slot.confirmed && !slot.initrd_log.is_empty();
            let is_running = boot_state.running == Some(name);
            found.push((ImageLocation { name, state, is_running, trial_started }, record));
        }
        found.sort_by_key(|(location, _)| match (location.is_running, &location.state) {
            (true, _) => 0,
            (_, SlotState::Armed) => 1,
            (_, SlotState::Staged) => 2,
            _ => 3,
        });
        Ok(found.into_iter().next())
    }

    /// Returns the reason why the update cycle cannot boot `image` on trial, if any. Changes
    /// nothing.
    pub fn trial_blocker(&self, image: &str) -> Result<Option<ImageSlotRefusal>, ImageSlotError> {
        if !self.is_ready()? {
            return Ok(Some(ImageSlotRefusal::NotReady));
        }
        let Some(location) = self.locate_image(image)? else {
            return Ok(Some(ImageSlotRefusal::NotInSlot));
        };
        if !location.may_be_tried() {
            return Ok(Some(ImageSlotRefusal::NotTriable {
                slot: location.name,
                state: location.state.name(),
            }));
        }
        let other_armed = self.read_boot_state()?.one_shot.filter(|other| *other != location.name);
        if let Some(other) = other_armed {
            return Ok(Some(ImageSlotRefusal::OtherSlotArmed(other)));
        }
        if !self.is_state_dir_shared()? {
            return Ok(Some(ImageSlotRefusal::StagedByOlderVersion));
        }
        match self.ensure_no_update_pending().and_then(|()| self.ensure_setup_is_current()) {
            Err(ImageSlotError::Refused(why)) => Ok(Some(why)),
            Err(error) => Err(error),
            Ok(()) => Ok(None),
        }
    }

    /// Takes the slots' lock, waiting for a manual `rebootctl slots` command to finish.
    fn wait_for_lock(&self) -> Result<std::fs::File, ImageSlotError> {
        self.storage.wait_for_lock().map_err(ImageSlotError::io("lock the image slots"))
    }

    /// Returns whether the executor's state directory is the base system's, so that a system booted
    /// from another slot sees the same state.
    fn is_state_dir_shared(&self) -> Result<bool, ImageSlotError> {
        let base_state_dir = self.storage.base_system_path(EXECUTOR_STATE_DIR);
        let identity = |path: &Path| {
            let found = fs::metadata(path).map(|data| (data.dev(), data.ino()));
            found.map_err(ImageSlotError::io(format!("inspect {}", path.display())))
        };
        Ok(identity(self.layout.state_dir())? == identity(&base_state_dir)?)
    }

    /// Returns the slot that is armed or running unconfirmed, with the name of its state.
    pub(crate) fn slot_on_trial(&self) -> Result<Option<(SlotName, &'static str)>, ImageSlotError> {
        if self.storage.read_adoption()?.is_none() {
            return Ok(None);
        }
        let (_, states, _) = self.read_states()?;
        let busy = |(_, state): &&(SlotName, SlotState)| {
            matches!(state, SlotState::Armed | SlotState::Trying)
        };
        let found = states.iter().find(busy);
        Ok(found.map(|(name, state)| (*name, state.name())))
    }

    /// Offers a slot to the update cycle, which then tries it like any other update. Without a
    /// name, offers the only staged, untried slot.
    pub fn offer(&self, name: Option<SlotName>) -> Result<String, ImageSlotError> {
        let _lock = self.lock_if_ready()?;
        self.ensure_no_cycle_trial()?;
        let (_, states, records) = self.read_states()?;
        let staged: Vec<_> = states
            .iter()
            .zip(records)
            .filter(|((_, state), _)| *state == SlotState::Staged)
            .filter(|((known, _), _)| name.is_none_or(|name| name == *known))
            .collect();
        let [((name, _), Some(record))] = &staged[..] else {
            return Err(ImageSlotRefusal::NothingToOffer.into());
        };
        self.storage.set_offered_image(Some(&record.image))?;
        self.flush()?;
        Ok(format!(
            "version {} in slot {name} is offered to the update cycle and will be picked up by the next check (rebootctl check)",
            record.version
        ))
    }

    /// Withdraws the image that was offered to the update cycle.
    pub fn withdraw_offer(&self) -> Result<String, ImageSlotError> {
        let _lock = self.lock_if_ready()?;
        self.ensure_no_cycle_trial()?;
        self.storage.set_offered_image(None)?;
        Ok("no image is offered to the update cycle now".to_owned())
    }

    /// Returns the slot that is offered to the update cycle and has not been tried yet.
    pub fn offered_slot(&self) -> Result<Option<(SlotName, SlotRecord)>, ImageSlotError> {
        let Some(image) = self.storage.offered_image()? else { return Ok(None) };
        let found = self.locate_image_with_record(&image)?.filter(|(location, _)| {
            !location.is_running && matches!(location.state, SlotState::Staged | SlotState::Armed)
        });
        Ok(found.map(|(location, record)| (location.name, record)))
    }

    /// Returns whether an administrator has offered `image` to the update cycle.
    pub fn is_offered(&self, image: &str) -> Result<bool, ImageSlotError> {
        Ok(self.storage.offered_image()?.as_deref() == Some(image))
    }

    /// Arms the slot that holds `image`. `verify_time` is added to the slot's deadline to allow for
    /// the health checks after the boot.
    pub(crate) fn arm_image(
        &self,
        image: &str,
        verify_time: Duration,
    ) -> Result<String, ImageSlotError> {
        let _lock = self.wait_for_lock()?;
        if let Some(why) = self.trial_blocker(image)? {
            return Err(ImageSlotError::Refused(why));
        }
        let (location, record) =
            self.locate_image_with_record(image)?.ok_or(ImageSlotRefusal::NotInSlot)?;
        self.arm_slot(
            location.name,
            &record,
            &self.read_boot_state()?,
            self.settings.deadline + verify_time,
        )?;
        Ok(format!("the next boot tries slot {}", location.name))
    }

    /// Disarms the slot that holds `image`. A trial that the initrd never started does not count as
    /// an attempt.
    pub fn cancel_trial(&self, image: &str) -> Result<String, ImageSlotError> {
        if self.storage.read_adoption()?.is_none() {
            return Ok("there are no slots".to_owned());
        }
        let _lock = self.wait_for_lock()?;
        self.disarm(image)?;
        self.flush()?;
        if let Some(location) = self.locate_image(image)?
            && !location.is_running
        {
            self.clear_unstarted_trial(location.name)?;
        }
        Ok("the trial boot is cancelled".to_owned())
    }

    /// Clears the trial record of a slot that was armed but never booted. The caller must have
    /// disarmed the boot loader first.
    pub(super) fn clear_unstarted_trial(&self, name: SlotName) -> Result<(), ImageSlotError> {
        if self.storage.read_slot(name)?.initrd_log.is_empty() {
            self.storage.clear_trial(name)?;
        }
        Ok(())
    }

    fn disarm(&self, image: &str) -> Result<(), ImageSlotError> {
        let Some(armed) = self.read_boot_state()?.one_shot else { return Ok(()) };
        let record = self.storage.read_slot(armed)?.record;
        if record.is_none_or(|record| record.image == image) {
            self.set_boot_variables(&[(BootVariable::OneShot, "")])?;
        }
        Ok(())
    }

    /// Confirms the running image and makes its slot the boot loader's default.
    pub(crate) fn confirm_image(&self, image: &str) -> Result<String, ImageSlotError> {
        let _lock = self.wait_for_lock()?;
        let location = self.locate_image(image)?.filter(|location| location.is_running);
        let location = location.ok_or(ImageSlotRefusal::NotRunning)?;
        self.confirm_slot(location.name)?;
        self.flush()?;
        Ok(format!("slot {} is confirmed and is now the default", location.name))
    }

    /// Makes the next boot return to the previous system. The image's slot counts as bad from then
    /// on.
    pub fn roll_back_image(&self, image: &str) -> Result<String, ImageSlotError> {
        let Some(adopted) = self.storage.read_adoption()? else {
            return Ok("there are no slots".to_owned());
        };
        let _lock = self.wait_for_lock()?;
        self.disarm(image)?;
        if let Some(location) = self.locate_image(image)? {
            // The slot is already the default if its confirmation was interrupted or failed late.
            if self.read_boot_state()?.default == Some(location.name) {
                let before = self
                    .previous_good_slot(location.name)?
                    .map(|before| self.loader_entry_id(before));
                let entry = before.unwrap_or(adopted.saved_entry);
                self.set_boot_variables(&[(BootVariable::Default, &*entry)])?;
            }
            self.unmark_confirmed(location.name)?;
        }
        self.clear_offer(image)?;
        self.flush()?;
        Ok("the next boot starts the previous system".to_owned())
    }

    /// Returns the slot that was the default before `name`, if it is still good.
    fn previous_good_slot(&self, name: SlotName) -> Result<Option<SlotName>, ImageSlotError> {
        let Some(before) = self.storage.previous_default()?.filter(|before| *before != name) else {
            return Ok(None);
        };
        let (_, states, _) = self.read_states()?;
        Ok(states.contains(&(before, SlotState::Good)).then_some(before))
    }

    /// Allows an image that failed its trial to be tried again.
    pub fn allow_image(&self, image: &str) -> Result<String, ImageSlotError> {
        if self.storage.read_adoption()?.is_none() {
            self.clear_plan_results(image)?;
            return Ok("there are no slots".to_owned());
        }
        let _lock = self.wait_for_lock()?;
        self.storage.allow(image)?;
        for name in SlotName::ALL {
            let holds_image =
                self.storage.read_slot(name)?.record.is_some_and(|record| record.image == image);
            if holds_image && self.read_boot_state()?.running != Some(name) {
                self.storage.clear_trial(name)?;
            }
        }
        self.clear_plan_results(image)?;
        Ok("the image may be tried again".to_owned())
    }

    /// Clears the update cycle's recorded results for `image`, because an administrator has
    /// explicitly requested another trial.
    pub(super) fn clear_plan_results(&self, image: &str) -> Result<(), ImageSlotError> {
        for id in plans::list_image_plans(&self.layout)? {
            if plans::load(&self.layout, &id)?.image.is_some_and(|known| known.sha256 == image) {
                plans::clear_result(&self.layout, &id, Direction::Apply)?;
                plans::clear_result(&self.layout, &id, Direction::Rollback)?;
            }
        }
        Ok(())
    }

    pub(super) fn clear_offer(&self, image: &str) -> Result<(), ImageSlotError> {
        if self.storage.offered_image()?.as_deref() == Some(image) {
            self.storage.set_offered_image(None)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use lockkeeper_core::images::FailedImagePolicy;
    use lockkeeper_core::images::TrialBootMethod;

    use super::{super::fixture::SlotTestMachine, *};

    const VERIFY_TIME: Duration = Duration::from_secs(100);

    fn machine_with_image() -> (SlotTestMachine, String) {
        let lab = SlotTestMachine::new();
        let image = lab.stage(SlotName::A, "a");
        (lab, image)
    }

    fn slot_state(lab: &SlotTestMachine, image: &str) -> SlotState {
        lab.slots().locate_image(image).unwrap().unwrap().state
    }

    #[test]
    fn offered_image_is_tried_and_confirmed() {
        let (lab, image_a) = machine_with_image();
        assert_eq!(lab.slots().offered_slot().unwrap(), None);
        lab.slots().offer(None).unwrap();
        assert_eq!(lab.slots().offered_slot().unwrap().unwrap().1.image, image_a);
        assert_eq!(lab.slots().report().unwrap().offered, Some(SlotName::A));
        for _ in 0..2 {
            lab.slots().arm_image(&image_a, VERIFY_TIME).unwrap();
            assert_eq!(slot_state(&lab, &image_a), SlotState::Armed);
        }
        let deadline =
            std::fs::read_to_string(lab.storage().current_dir(SlotName::A).join("deadline"));
        assert_eq!(deadline.unwrap(), "700\n");
        lab.boot_into(Some(SlotName::A));
        assert_eq!(
            (slot_state(&lab, &image_a), lab.slots().offered_slot().unwrap()),
            (SlotState::Trying, None)
        );
        for _ in 0..2 {
            lab.slots().confirm_image(&image_a).unwrap();
            assert_eq!(slot_state(&lab, &image_a), SlotState::Good);
        }
        assert_eq!(lab.slots().report().unwrap().default, Some(SlotName::A));
        assert_eq!(lab.storage().offered_image().unwrap(), None);
    }

    #[test]
    fn rolled_back_image_is_bad_until_it_is_allowed_again() {
        let (lab, image_a) = machine_with_image();
        lab.slots().offer(Some(SlotName::A)).unwrap();
        lab.slots().arm_image(&image_a, VERIFY_TIME).unwrap();
        lab.boot_into(Some(SlotName::A));
        // Simulate an interrupted confirmation.
        lab.storage().mark_confirmed(SlotName::A).unwrap();
        lab.slots().confirm_image(&image_a).unwrap();
        lab.slots().roll_back_image(&image_a).unwrap();
        assert_eq!(lab.slots().report().unwrap().default, None);
        lab.boot_into(None);
        assert!(matches!(slot_state(&lab, &image_a), SlotState::Bad(_)));
        assert!(
            lab.slots().offer(None).is_err()
                && lab.slots().arm_image(&image_a, VERIFY_TIME).is_err()
        );
        lab.storage().deny(&image_a).unwrap();
        lab.slots().allow_image(&image_a).unwrap();
        assert_eq!(slot_state(&lab, &image_a), SlotState::Staged);
        assert!(!lab.storage().is_denied(&image_a).unwrap());
    }

    #[test]
    fn cancelled_trial_does_not_count_as_an_attempt() {
        let (lab, image_a) = machine_with_image();
        for cancel in [
            (|slots: &ImageSlots, image: &str| slots.cancel_trial(image))
                as fn(&ImageSlots, &str) -> _,
            |slots, _| slots.leave(),
        ] {
            lab.slots().arm_image(&image_a, VERIFY_TIME).unwrap();
            cancel(&lab.slots(), &image_a).unwrap();
            assert!(
                lab.storage().read_slot(SlotName::A).unwrap().armed_in_boot.is_none(),
                "the trial record is removed"
            );
            assert_eq!(slot_state(&lab, &image_a), SlotState::Staged);
        }
        lab.slots().arm_image(&image_a, VERIFY_TIME).unwrap();
        lab.boot_into(Some(SlotName::A));
        lab.boot_into(None);
        lab.slots().cancel_trial(&image_a).unwrap();
        assert!(
            matches!(slot_state(&lab, &image_a), SlotState::Bad(_)),
            "a trial that has started cannot be cancelled"
        );
    }

    #[test]
    fn old_initrd_log_of_a_confirmed_slot_is_not_a_started_trial() {
        let (lab, image_a) = machine_with_image();
        lab.slots().arm_image(&image_a, VERIFY_TIME).unwrap();
        lab.boot_into(Some(SlotName::A));
        lab.slots().confirm_image(&image_a).unwrap();
        lab.slots().leave().unwrap();
        lab.boot_into(None);
        assert!(!lab.slots().locate_image(&image_a).unwrap().unwrap().trial_started);
    }

    #[test]
    fn rollback_returns_to_the_previous_default_slot() {
        let (lab, image_a) = machine_with_image();
        let image_b = lab.stage(SlotName::B, "b");
        for (name, image) in [(SlotName::A, &image_a), (SlotName::B, &image_b)] {
            lab.slots().arm_image(image, VERIFY_TIME).unwrap();
            lab.boot_into(Some(name));
            for _ in 0..2 {
                lab.slots().confirm_image(image).unwrap();
            }
        }
        lab.slots().roll_back_image(&image_b).unwrap();
        assert_eq!(lab.slots().report().unwrap().default, Some(SlotName::A));
        lab.boot_into(Some(SlotName::A));
        lab.slots().roll_back_image(&image_a).unwrap();
        assert_eq!(lab.slots().report().unwrap().default, None);
    }

    #[test]
    fn manual_confirmation_clears_the_offer() {
        let (lab, image_a) = machine_with_image();
        lab.slots().offer(None).unwrap();
        assert!(lab.slots().is_offered(&image_a).unwrap());
        lab.slots().arm(None, FailedImagePolicy::Refuse).unwrap();
        lab.boot_into(Some(SlotName::A));
        lab.slots().confirm().unwrap();
        assert!(!lab.slots().is_offered(&image_a).unwrap(), "confirming manually ends the offer");
        lab.slots().leave().unwrap();
        lab.boot_into(None);
        assert_eq!(lab.slots().offered_slot().unwrap(), None);
    }

    #[test]
    fn arming_another_slot_cancels_the_first_trial() {
        let (lab, image_a) = machine_with_image();
        lab.stage(SlotName::B, "b");
        lab.slots().arm(Some(SlotName::A), FailedImagePolicy::Refuse).unwrap();
        lab.slots().arm(Some(SlotName::B), FailedImagePolicy::Refuse).unwrap();
        assert_eq!(slot_state(&lab, &image_a), SlotState::Staged);
        lab.boot_into(Some(SlotName::B));
        assert!(
            lab.storage().read_slot(SlotName::A).unwrap().armed_in_boot.is_none(),
            "the trial record is removed"
        );
    }

    #[test]
    fn update_cycle_does_not_disarm_a_manually_armed_slot() {
        let (lab, image_a) = machine_with_image();
        let image_b = lab.stage(SlotName::B, "b");
        let boot = lab.slots().read_boot_state().unwrap().boot_id;
        lab.storage().record_trial(SlotName::B, &boot, TrialBootMethod::BootLoader).unwrap();
        lab.storage()
            .boot_variables()
            .set(&[(BootVariable::OneShot, &SlotName::B.boot_entry_id())])
            .unwrap();
        assert!(
            lab.slots()
                .trial_blocker(&image_a)
                .unwrap()
                .unwrap()
                .to_string()
                .contains("slot b is already armed")
        );
        lab.slots().cancel_trial(&image_a).unwrap();
        assert_eq!(lab.slots().read_boot_state().unwrap().one_shot, Some(SlotName::B));
        lab.slots().cancel_trial(&image_b).unwrap();
        assert_eq!(lab.slots().read_boot_state().unwrap().one_shot, None);
        assert!(lab.slots().trial_blocker(&image_a).unwrap().is_none());
        assert!(
            lab.slots()
                .trial_blocker("cc")
                .unwrap()
                .unwrap()
                .to_string()
                .contains("not in any slot")
        );
    }
}
