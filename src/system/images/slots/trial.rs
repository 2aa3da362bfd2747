//! The slot operations that the update cycle uses to try, confirm and roll back an image. Each can
//! safely be repeated, because power may fail at any point.

use std::{fs, os::unix::fs::MetadataExt as _, path::Path, time::Duration};

use lockkeeper_boot::boot_loader::boot_variables::BootVariable;
use lockkeeper_host::layout::EXECUTOR_STATE_DIR;
use lockkeeper_image_slots::{ImageSlotName, ImageSlotState, ImageSlotStatus, StagedImageRecord};
use lockkeeper_packages::plans::{self, TransactionDirection};

use super::{ImageSlotError, ImageSlotRefusal, ImageSlots};

/// The slot that holds a given image, and that slot's state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotHoldingImage {
    pub name: ImageSlotName,
    pub state: ImageSlotState,
    /// Whether the machine is running from this slot.
    pub is_running: bool,
    /// Whether the initrd started to boot this slot in its last trial.
    pub trial_started: bool,
}

impl SlotHoldingImage {
    /// Returns whether the update cycle may boot this slot on trial. Only an administrator may
    /// retry a bad slot.
    fn may_be_tried(&self) -> bool {
        !self.is_running
            && matches!(
                self.state,
                ImageSlotState::Staged | ImageSlotState::Armed | ImageSlotState::Good
            )
    }
}

impl ImageSlots {
    /// Finds the slot that holds `image`. If both do, prefers the running one, then an armed one,
    /// then a staged one.
    pub fn locate_image(&self, image: &str) -> Result<Option<SlotHoldingImage>, ImageSlotError> {
        Ok(self.locate_image_with_record(image)?.map(|(location, _)| location))
    }

    /// Returns the digest of the image that runs, if it is confirmed.
    pub fn confirmed_running_image(&self) -> Result<Option<String>, ImageSlotError> {
        if !self.is_set_up()? {
            return Ok(None);
        }
        let (boot_state, slots) = self.read_boot_and_slot_states()?;
        let running = slots.into_iter().find(|slot| {
            boot_state.running == Some(slot.name) && slot.state == ImageSlotState::Good
        });
        Ok(running.and_then(|slot| slot.record).map(|record| record.image))
    }

    fn locate_image_with_record(
        &self,
        image: &str,
    ) -> Result<Option<(SlotHoldingImage, StagedImageRecord)>, ImageSlotError> {
        let (boot_state, slots) = self.read_boot_and_slot_states()?;
        let mut found = Vec::new();
        for ImageSlotStatus { name, state, record, .. } in slots {
            let Some(record) = record.filter(|record| record.image == image) else { continue };
            let slot = self.storage.read_slot(name)?;
            // The initrd log of a confirmed slot dates from before the confirmation, so ignore it.
            let trial_started = !slot.confirmed && !slot.initrd_log.is_empty();
            let is_running = boot_state.running == Some(name);
            found.push((SlotHoldingImage { name, state, is_running, trial_started }, record));
        }
        found.sort_by_key(|(location, _)| match (location.is_running, &location.state) {
            (true, _) => 0,
            (_, ImageSlotState::Armed) => 1,
            (_, ImageSlotState::Staged) => 2,
            _ => 3,
        });
        Ok(found.into_iter().next())
    }

    /// Returns the reason why the update cycle cannot boot `image` on trial, if any. Changes
    /// nothing.
    pub fn find_trial_boot_refusal(
        &self,
        image: &str,
    ) -> Result<Option<ImageSlotRefusal>, ImageSlotError> {
        if !self.is_set_up()? {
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
        match self.ensure_no_package_update_pending().and_then(|()| self.ensure_setup_is_current())
        {
            Err(ImageSlotError::Refused(why)) => Ok(Some(why)),
            Err(error) => Err(error),
            Ok(()) => Ok(None),
        }
    }

    /// Takes the slots' lock, waiting for a manual `rebootctl slots` command to finish.
    fn wait_for_exclusive_lock(&self) -> Result<std::fs::File, ImageSlotError> {
        self.storage.wait_for_exclusive_lock().map_err(ImageSlotError::io("lock the image slots"))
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
    pub(crate) fn slot_on_trial(
        &self,
    ) -> Result<Option<(ImageSlotName, &'static str)>, ImageSlotError> {
        if self.storage.read_adoption_record()?.is_none() {
            return Ok(None);
        }
        let (_, slots) = self.read_boot_and_slot_states()?;
        let busy = slots
            .iter()
            .find(|slot| matches!(slot.state, ImageSlotState::Armed | ImageSlotState::Trying));
        Ok(busy.map(|slot| (slot.name, slot.state.name())))
    }

    /// Offers a slot to the update cycle, which then tries it like any other update. Without a
    /// name, offers the only staged, untried slot.
    pub fn offer_to_update_cycle(
        &self,
        name: Option<ImageSlotName>,
    ) -> Result<String, ImageSlotError> {
        let _lock = self.lock_for_changes_if_set_up()?;
        self.ensure_no_trial_by_update_cycle()?;
        let (_, slots) = self.read_boot_and_slot_states()?;
        let staged: Vec<_> = slots
            .iter()
            .filter(|slot| slot.state == ImageSlotState::Staged)
            .filter(|slot| name.is_none_or(|name| name == slot.name))
            .collect();
        let [ImageSlotStatus { name, record: Some(record), .. }] = &staged[..] else {
            return Err(ImageSlotRefusal::NothingToOffer.into());
        };
        self.storage.set_offered_image(Some(&record.image))?;
        self.sync_to_disk()?;
        Ok(format!(
            "version {} in slot {name} is offered to the update cycle and will be picked up by the next check (rebootctl check)",
            record.version
        ))
    }

    /// Withdraws the image that was offered to the update cycle.
    pub fn withdraw_offer(&self) -> Result<String, ImageSlotError> {
        let _lock = self.lock_for_changes_if_set_up()?;
        self.ensure_no_trial_by_update_cycle()?;
        self.storage.set_offered_image(None)?;
        Ok("no image is offered to the update cycle now".to_owned())
    }

    /// Returns the slot that is offered to the update cycle and has not been tried yet.
    pub fn offered_slot(
        &self,
    ) -> Result<Option<(ImageSlotName, StagedImageRecord)>, ImageSlotError> {
        let Some(image) = self.storage.offered_image()? else { return Ok(None) };
        let found = self.locate_image_with_record(&image)?.filter(|(location, _)| {
            !location.is_running
                && matches!(location.state, ImageSlotState::Staged | ImageSlotState::Armed)
        });
        Ok(found.map(|(location, record)| (location.name, record)))
    }

    /// Returns whether an administrator has offered `image` to the update cycle.
    pub fn is_offered_to_update_cycle(&self, image: &str) -> Result<bool, ImageSlotError> {
        Ok(self.storage.offered_image()?.as_deref() == Some(image))
    }

    /// Arms the slot that holds `image`. `verify_time` is added to the slot's deadline to allow for
    /// the health checks after the boot.
    pub(crate) fn arm_image_for_trial_boot(
        &self,
        image: &str,
        verify_time: Duration,
    ) -> Result<String, ImageSlotError> {
        let _lock = self.wait_for_exclusive_lock()?;
        if let Some(why) = self.find_trial_boot_refusal(image)? {
            return Err(ImageSlotError::Refused(why));
        }
        let (location, record) =
            self.locate_image_with_record(image)?.ok_or(ImageSlotRefusal::NotInSlot)?;
        self.verify_and_arm_slot(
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
        if self.storage.read_adoption_record()?.is_none() {
            return Ok("there are no slots".to_owned());
        }
        let _lock = self.wait_for_exclusive_lock()?;
        self.disarm_slot_holding_image(image)?;
        self.sync_to_disk()?;
        if let Some(location) = self.locate_image(image)?
            && !location.is_running
        {
            self.clear_trial_record_if_never_booted(location.name)?;
        }
        Ok("the trial boot is cancelled".to_owned())
    }

    /// Clears the trial record of a slot that was armed but never booted. The caller must have
    /// disarmed the boot loader first.
    pub(super) fn clear_trial_record_if_never_booted(
        &self,
        name: ImageSlotName,
    ) -> Result<(), ImageSlotError> {
        if self.storage.read_slot(name)?.initrd_log.is_empty() {
            self.storage.clear_trial(name)?;
        }
        Ok(())
    }

    fn disarm_slot_holding_image(&self, image: &str) -> Result<(), ImageSlotError> {
        let Some(armed) = self.read_boot_state()?.one_shot else { return Ok(()) };
        let record = self.storage.read_slot(armed)?.record;
        if record.is_none_or(|record| record.image == image) {
            self.set_boot_variables(&[(BootVariable::OneShot, "")])?;
        }
        Ok(())
    }

    /// Confirms the running image and makes its slot the boot loader's default.
    pub(crate) fn confirm_image(&self, image: &str) -> Result<String, ImageSlotError> {
        let _lock = self.wait_for_exclusive_lock()?;
        let location = self.locate_image(image)?.filter(|location| location.is_running);
        let location = location.ok_or(ImageSlotRefusal::NotRunning)?;
        self.confirm_slot(location.name)?;
        self.sync_to_disk()?;
        Ok(format!("slot {} is confirmed and is now the default", location.name))
    }

    /// Makes the next boot return to the previous system. The image's slot counts as bad from then
    /// on.
    pub fn roll_back_image(&self, image: &str) -> Result<String, ImageSlotError> {
        let Some(adopted) = self.storage.read_adoption_record()? else {
            return Ok("there are no slots".to_owned());
        };
        let _lock = self.wait_for_exclusive_lock()?;
        self.disarm_slot_holding_image(image)?;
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
        self.clear_offer_of_image(image)?;
        self.sync_to_disk()?;
        Ok("the next boot starts the previous system".to_owned())
    }

    /// Returns the slot that was the default before `name`, if it is still good.
    fn previous_good_slot(
        &self,
        name: ImageSlotName,
    ) -> Result<Option<ImageSlotName>, ImageSlotError> {
        let Some(before) = self.storage.previous_default_slot()?.filter(|before| *before != name)
        else {
            return Ok(None);
        };
        let (_, slots) = self.read_boot_and_slot_states()?;
        let is_good =
            slots.iter().any(|slot| slot.name == before && slot.state == ImageSlotState::Good);
        Ok(is_good.then_some(before))
    }

    /// Allows an image that failed its trial to be tried again.
    pub fn allow_retry_of_failed_image(&self, image: &str) -> Result<String, ImageSlotError> {
        if self.storage.read_adoption_record()?.is_none() {
            self.clear_image_plan_results(image)?;
            return Ok("there are no slots".to_owned());
        }
        let _lock = self.wait_for_exclusive_lock()?;
        self.storage.remove_from_deny_list(image)?;
        for name in ImageSlotName::ALL {
            let holds_image =
                self.storage.read_slot(name)?.record.is_some_and(|record| record.image == image);
            if holds_image && self.read_boot_state()?.running != Some(name) {
                self.storage.clear_trial(name)?;
            }
        }
        self.clear_image_plan_results(image)?;
        Ok("the image may be tried again".to_owned())
    }

    /// Clears the update cycle's recorded results for `image`, because an administrator has
    /// explicitly requested another trial.
    pub(super) fn clear_image_plan_results(&self, image: &str) -> Result<(), ImageSlotError> {
        for id in plans::list_image_plans(&self.layout)? {
            if plans::load_stored_plan(&self.layout, &id)?
                .image
                .is_some_and(|known| known.sha256 == image)
            {
                plans::clear_transaction_outcome(&self.layout, &id, TransactionDirection::Apply)?;
                plans::clear_transaction_outcome(
                    &self.layout,
                    &id,
                    TransactionDirection::Rollback,
                )?;
            }
        }
        Ok(())
    }

    pub(super) fn clear_offer_of_image(&self, image: &str) -> Result<(), ImageSlotError> {
        if self.storage.offered_image()?.as_deref() == Some(image) {
            self.storage.set_offered_image(None)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use lockkeeper_image_slots::{FailedImagePolicy, TrialBootMethod};

    use super::*;
    use crate::slots::fixture::{SlotTestMachine, assert_refused};

    const TEST_HEALTH_CHECK_TIME: Duration = Duration::from_secs(100);

    fn sample_machine_with_image() -> (SlotTestMachine, String) {
        let lab = SlotTestMachine::new();
        let image = lab.stage_fake_image(ImageSlotName::A, "a");
        (lab, image)
    }

    fn state_of_slot_holding_image(lab: &SlotTestMachine, image: &str) -> ImageSlotState {
        lab.slots().locate_image(image).unwrap().unwrap().state
    }

    #[test]
    fn offered_image_is_tried_and_confirmed() {
        let (lab, image_a) = sample_machine_with_image();
        assert_eq!(lab.slots().offered_slot().unwrap(), None);
        lab.slots().offer_to_update_cycle(None).unwrap();
        assert_eq!(lab.slots().offered_slot().unwrap().unwrap().1.image, image_a);
        assert_eq!(lab.slots().status_report().unwrap().offered, Some(ImageSlotName::A));
        for _ in 0..2 {
            lab.slots().arm_image_for_trial_boot(&image_a, TEST_HEALTH_CHECK_TIME).unwrap();
            assert_eq!(state_of_slot_holding_image(&lab, &image_a), ImageSlotState::Armed);
        }
        let deadline = std::fs::read_to_string(
            lab.storage().published_contents_dir(ImageSlotName::A).join("deadline"),
        );
        assert_eq!(deadline.unwrap(), "700\n");
        lab.boot_into(Some(ImageSlotName::A));
        assert_eq!(
            (state_of_slot_holding_image(&lab, &image_a), lab.slots().offered_slot().unwrap()),
            (ImageSlotState::Trying, None)
        );
        for _ in 0..2 {
            lab.slots().confirm_image(&image_a).unwrap();
            assert_eq!(state_of_slot_holding_image(&lab, &image_a), ImageSlotState::Good);
        }
        assert_eq!(lab.slots().status_report().unwrap().default, Some(ImageSlotName::A));
        assert_eq!(lab.storage().offered_image().unwrap(), None);
    }

    #[test]
    fn rolled_back_image_is_bad_until_it_is_allowed_again() {
        let (lab, image_a) = sample_machine_with_image();
        lab.slots().offer_to_update_cycle(Some(ImageSlotName::A)).unwrap();
        lab.slots().arm_image_for_trial_boot(&image_a, TEST_HEALTH_CHECK_TIME).unwrap();
        lab.boot_into(Some(ImageSlotName::A));
        // Simulate an interrupted confirmation.
        lab.storage().mark_confirmed(ImageSlotName::A).unwrap();
        lab.slots().confirm_image(&image_a).unwrap();
        lab.slots().roll_back_image(&image_a).unwrap();
        assert_eq!(lab.slots().status_report().unwrap().default, None);
        lab.boot_into(None);
        assert!(matches!(state_of_slot_holding_image(&lab, &image_a), ImageSlotState::Bad(_)));
        assert!(
            lab.slots().offer_to_update_cycle(None).is_err()
                && lab.slots().arm_image_for_trial_boot(&image_a, TEST_HEALTH_CHECK_TIME).is_err()
        );
        lab.storage().add_to_deny_list(&image_a).unwrap();
        lab.slots().allow_retry_of_failed_image(&image_a).unwrap();
        assert_eq!(state_of_slot_holding_image(&lab, &image_a), ImageSlotState::Staged);
        assert!(!lab.storage().is_image_denied(&image_a).unwrap());
    }

    #[test]
    fn cancelled_trial_does_not_count_as_an_attempt() {
        let (lab, image_a) = sample_machine_with_image();
        for cancel in [
            (|slots: &ImageSlots, image: &str| slots.cancel_trial(image))
                as fn(&ImageSlots, &str) -> _,
            |slots, _| slots.make_base_system_default(),
        ] {
            lab.slots().arm_image_for_trial_boot(&image_a, TEST_HEALTH_CHECK_TIME).unwrap();
            cancel(&lab.slots(), &image_a).unwrap();
            assert!(
                lab.storage().read_slot(ImageSlotName::A).unwrap().armed_in_boot.is_none(),
                "the trial record is removed"
            );
            assert_eq!(state_of_slot_holding_image(&lab, &image_a), ImageSlotState::Staged);
        }
        lab.slots().arm_image_for_trial_boot(&image_a, TEST_HEALTH_CHECK_TIME).unwrap();
        lab.boot_into(Some(ImageSlotName::A));
        lab.boot_into(None);
        lab.slots().cancel_trial(&image_a).unwrap();
        assert!(
            matches!(state_of_slot_holding_image(&lab, &image_a), ImageSlotState::Bad(_)),
            "a trial that has started cannot be cancelled"
        );
    }

    #[test]
    fn old_initrd_log_of_a_confirmed_slot_is_not_a_started_trial() {
        let (lab, image_a) = sample_machine_with_image();
        lab.slots().arm_image_for_trial_boot(&image_a, TEST_HEALTH_CHECK_TIME).unwrap();
        lab.boot_into(Some(ImageSlotName::A));
        lab.slots().confirm_image(&image_a).unwrap();
        lab.slots().make_base_system_default().unwrap();
        lab.boot_into(None);
        assert!(!lab.slots().locate_image(&image_a).unwrap().unwrap().trial_started);
    }

    #[test]
    fn rollback_returns_to_the_previous_default_slot() {
        let (lab, image_a) = sample_machine_with_image();
        let image_b = lab.stage_fake_image(ImageSlotName::B, "b");
        for (name, image) in [(ImageSlotName::A, &image_a), (ImageSlotName::B, &image_b)] {
            lab.slots().arm_image_for_trial_boot(image, TEST_HEALTH_CHECK_TIME).unwrap();
            lab.boot_into(Some(name));
            for _ in 0..2 {
                lab.slots().confirm_image(image).unwrap();
            }
        }
        lab.slots().roll_back_image(&image_b).unwrap();
        assert_eq!(lab.slots().status_report().unwrap().default, Some(ImageSlotName::A));
        lab.boot_into(Some(ImageSlotName::A));
        lab.slots().roll_back_image(&image_a).unwrap();
        assert_eq!(lab.slots().status_report().unwrap().default, None);
    }

    #[test]
    fn manual_confirmation_clears_the_offer() {
        let (lab, image_a) = sample_machine_with_image();
        lab.slots().offer_to_update_cycle(None).unwrap();
        assert!(lab.slots().is_offered_to_update_cycle(&image_a).unwrap());
        lab.slots().arm_for_trial_boot(None, FailedImagePolicy::Refuse).unwrap();
        lab.boot_into(Some(ImageSlotName::A));
        lab.slots().confirm_running_slot().unwrap();
        assert!(
            !lab.slots().is_offered_to_update_cycle(&image_a).unwrap(),
            "confirming manually ends the offer"
        );
        lab.slots().make_base_system_default().unwrap();
        lab.boot_into(None);
        assert_eq!(lab.slots().offered_slot().unwrap(), None);
    }

    #[test]
    fn arming_another_slot_cancels_the_first_trial() {
        let (lab, image_a) = sample_machine_with_image();
        lab.stage_fake_image(ImageSlotName::B, "b");
        lab.slots().arm_for_trial_boot(Some(ImageSlotName::A), FailedImagePolicy::Refuse).unwrap();
        lab.slots().arm_for_trial_boot(Some(ImageSlotName::B), FailedImagePolicy::Refuse).unwrap();
        assert_eq!(state_of_slot_holding_image(&lab, &image_a), ImageSlotState::Staged);
        lab.boot_into(Some(ImageSlotName::B));
        assert!(
            lab.storage().read_slot(ImageSlotName::A).unwrap().armed_in_boot.is_none(),
            "the trial record is removed"
        );
    }

    #[test]
    fn update_cycle_does_not_disarm_a_manually_armed_slot() {
        let (lab, image_a) = sample_machine_with_image();
        let image_b = lab.stage_fake_image(ImageSlotName::B, "b");
        let boot = lab.slots().read_boot_state().unwrap().boot_id;
        lab.storage().record_trial(ImageSlotName::B, &boot, TrialBootMethod::BootLoader).unwrap();
        lab.storage()
            .boot_variables()
            .set(&[(BootVariable::OneShot, &ImageSlotName::B.boot_entry_id())])
            .unwrap();
        assert_refused(
            lab.slots().find_trial_boot_refusal(&image_a).unwrap(),
            "slot b is already armed",
        );
        lab.slots().cancel_trial(&image_a).unwrap();
        assert_eq!(lab.slots().read_boot_state().unwrap().one_shot, Some(ImageSlotName::B));
        lab.slots().cancel_trial(&image_b).unwrap();
        assert_eq!(lab.slots().read_boot_state().unwrap().one_shot, None);
        assert!(lab.slots().find_trial_boot_refusal(&image_a).unwrap().is_none());
        assert_refused(lab.slots().find_trial_boot_refusal("cc").unwrap(), "not in any slot");
    }
}
