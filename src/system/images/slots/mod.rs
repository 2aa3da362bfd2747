//! Operations on the image slots. They run as root in `lockkeeper-executor slots`, on behalf of
//! `rebootctl slots` or of the update cycle.

mod adopt;
mod by_kexec;
mod carry_over;
mod files;
#[cfg(test)]
pub(crate) mod fixture;
mod free_space;
pub mod incoming;
mod initrd;
mod kernel;
mod obstacles;
pub mod receive;
mod refusal;
mod stage;
mod systemd_boot;
mod trial;
mod write;

pub use self::{
    obstacles::SlotAdoptionObstacle, refusal::ImageSlotRefusal, trial::SlotHoldingImage,
};

use std::{io, path::Path, time::Duration};

use lockkeeper_boot::{
    boot_loader::boot_variables::{BootVariable, BootVariableStore},
    secure_boot::SignatureCheckError,
};
use lockkeeper_config::settings;
use lockkeeper_host::{
    boot::{self, BootIdError},
    command::CommandError,
    layout::{EXECUTOR_STATE_DIR, SystemPathLayout},
    state_file::StateFileError,
};
use lockkeeper_image_slots::{
    FailedImagePolicy, ImageSlotBootState, ImageSlotName, ImageSlotState, ImageSlotStateError,
    ImageSlotStatus, ImageSlotsReport, StagedImageRecord, TrialBootMethod, derive_image_slot_state,
};
use lockkeeper_packages::{PackageError, plans};
use lockkeeper_systemd::update_link::{self, SystemUpdateLinkOwner};

use crate::storage::{SlotAdoptionRecord, SlotStorage, verified_copy};

/// An operation on the image slots failed or was refused.
#[derive(Debug, thiserror::Error)]
pub enum ImageSlotError {
    /// The operation was refused.
    #[error(transparent)]
    Refused(#[from] ImageSlotRefusal),
    /// An operation on a file or directory failed.
    #[error("cannot {action}")]
    Io {
        /// The failed action, phrased to follow "cannot".
        action: String,
        source: io::Error,
    },
    /// An external program failed.
    #[error(transparent)]
    Command(#[from] CommandError),
    /// A kernel's signature could not be checked.
    #[error(transparent)]
    SecureBoot(#[from] SignatureCheckError),
    /// One of lockkeeper's state files could not be read or written.
    #[error(transparent)]
    StateFile(#[from] StateFileError),
    /// The current boot id could not be read.
    #[error(transparent)]
    Boot(#[from] BootIdError),
    /// The files of an update plan could not be read or written.
    #[error(transparent)]
    Package(#[from] PackageError),
}

impl ImageSlotError {
    fn io(action: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { action: action.into(), source }
    }
}

/// The two image slots of a machine, with all operations on them.
#[derive(Debug)]
pub struct ImageSlots {
    storage: SlotStorage,
    layout: SystemPathLayout,
    settings: settings::ImageSlotSettings,
}

impl ImageSlots {
    /// Opens the image slots of the running system.
    #[must_use]
    pub fn new(settings: settings::ImageSlotSettings) -> Self {
        Self::with_layout(
            SystemPathLayout::for_running_system(Path::new(EXECUTOR_STATE_DIR)),
            settings,
        )
    }

    /// Opens the image slots for inspection only. Uses the default settings, which matter only for
    /// changes.
    #[must_use]
    pub fn for_inspection(layout: &SystemPathLayout) -> Self {
        Self::with_layout(layout.clone(), settings::Settings::default().slots)
    }

    /// Opens the image slots of the system that `layout` describes.
    #[must_use]
    pub fn with_layout(layout: SystemPathLayout, settings: settings::ImageSlotSettings) -> Self {
        Self { storage: SlotStorage::at_root(layout.root()), layout, settings }
    }

    /// Returns the status of both slots. A machine that is not set up for slots reports two empty
    /// ones.
    pub fn status_report(&self) -> Result<ImageSlotsReport, ImageSlotError> {
        let (ImageSlotBootState { running, default, .. }, slots) =
            self.read_boot_and_slot_states()?;
        let offered = self.offered_slot()?.map(|(name, _)| name);
        Ok(ImageSlotsReport { running, default, offered, slots: slots.into() })
    }

    /// Arms a slot: makes the boot loader start it on the next boot only, or records it for
    /// [`load_armed_kernel_for_kexec`](Self::load_armed_kernel_for_kexec) if trials use kexec. Without a name, arms the only
    /// staged, untried slot.
    pub fn arm_for_trial_boot(
        &self,
        name: Option<ImageSlotName>,
        retry: FailedImagePolicy,
    ) -> Result<String, ImageSlotError> {
        let _lock = self.lock_for_changes_if_set_up()?;
        let (boot_state, slots) = self.read_boot_and_slot_states()?;
        let staged = || {
            let mut all = slots.iter().filter(|slot| slot.state == ImageSlotState::Staged);
            all.next().filter(|_| all.next().is_none()).map(|slot| slot.name)
        };
        let name = name.or_else(staged).ok_or(ImageSlotRefusal::AmbiguousSlot)?;
        let selected = slots.iter().find(|slot| slot.name == name);
        let Some(ImageSlotStatus { state, record: Some(record), .. }) = selected else {
            return Err(ImageSlotRefusal::State(ImageSlotStateError::Empty(name)).into());
        };
        lockkeeper_image_slots::check_trial_boot_allowed(name, state, &boot_state, retry)
            .map_err(ImageSlotRefusal::State)?;
        self.ensure_no_trial_by_update_cycle()?;
        self.clear_image_plan_results(&record.image)?;
        self.verify_and_arm_slot(name, record, &boot_state, self.settings.deadline)?;
        Ok(format!(
            "the next boot tries slot {name}; unless it is confirmed there, the machine returns to the previous system"
        ))
    }

    /// Verifies a slot's files and arms it. The machine is reset if the slot is not confirmed
    /// within `deadline` after it boots.
    fn verify_and_arm_slot(
        &self,
        name: ImageSlotName,
        record: &StagedImageRecord,
        boot_state: &ImageSlotBootState,
        deadline: Duration,
    ) -> Result<(), ImageSlotError> {
        self.ensure_no_package_update_pending()?;
        self.ensure_setup_is_current()?;
        self.verify_digests(name, record)?;
        let written = self.storage.set_confirmation_deadline(name, deadline.as_secs());
        written.map_err(ImageSlotError::io("write the slot's confirmation deadline"))?;
        let sums = self.storage.write_grub_checksums(name, record);
        sums.map_err(ImageSlotError::io("write the checksums for GRUB"))?;
        self.install_systemd_boot_entry(name, record)?;
        // A previously confirmed slot loses its mark, so that the deadline timer applies to it too.
        let boot_method = self.trial_boot_method()?;
        self.storage.record_trial(name, &boot_state.boot_id, boot_method)?;
        self.unmark_confirmed(name)?;
        self.clear_damaged_boot_files_flag(name, boot_state)?;
        if boot_method == TrialBootMethod::BootLoader {
            self.set_boot_variables(&[(BootVariable::OneShot, &self.loader_entry_id(name))])?;
        }
        if let Some(other) = boot_state.one_shot.filter(|other| *other != name) {
            // The other slot was armed but will not boot now, so do not count that as a trial.
            self.clear_trial_record_if_never_booted(other)?;
        }
        self.sync_to_disk()
    }

    /// Makes the running slot the default and stops its deadline timer.
    pub fn confirm_running_slot(&self) -> Result<String, ImageSlotError> {
        let _lock = self.lock_for_changes_if_set_up()?;
        self.ensure_no_trial_by_update_cycle()?;
        let boot_state = self.read_boot_state()?;
        let name = lockkeeper_image_slots::confirmable_image_slot(&boot_state)
            .map_err(ImageSlotRefusal::State)?;
        self.confirm_slot(name)?;
        self.sync_to_disk()?;
        Ok(format!("slot {name} is confirmed and is now the default"))
    }

    fn confirm_slot(&self, name: ImageSlotName) -> Result<(), ImageSlotError> {
        let default = self.read_boot_state()?.default;
        if default != Some(name) {
            self.storage.set_previous_default_slot(default)?;
        }
        // The mark stays even if a later step fails, because the new default may have been written
        // although reading it back failed.
        self.storage
            .mark_confirmed(name)
            .map_err(ImageSlotError::io(format!("mark slot {name} as confirmed")))?;
        self.set_boot_variables(&[
            (BootVariable::Default, &*self.loader_entry_id(name)),
            (BootVariable::OneShot, ""),
        ])?;
        self.storage
            .stop_confirmation_deadline_timer()
            .map_err(ImageSlotError::io("stop the slot's deadline timer"))?;
        match self.storage.read_slot(name)?.record {
            Some(record) => self.clear_offer_of_image(&record.image),
            None => Ok(()),
        }
    }

    /// Makes the base system the default again. Also works after an interrupted `adopt` that was
    /// updating the files of an older package version.
    pub fn make_base_system_default(&self) -> Result<String, ImageSlotError> {
        let Some(SlotAdoptionRecord { saved_entry: base_entry, .. }) =
            self.storage.read_adoption_record()?
        else {
            return Err(ImageSlotRefusal::NotReady.into());
        };
        let _lock = self.try_lock_for_changes()?;
        let one_shot = self.read_boot_state()?.one_shot;
        self.set_boot_variables(&[
            (BootVariable::Default, &base_entry),
            (BootVariable::OneShot, ""),
        ])?;
        self.sync_to_disk()?;
        if let Some(name) = one_shot {
            self.clear_trial_record_if_never_booted(name)?;
        }
        Ok("the machine's own system is the default again, starting with the next boot".to_owned())
    }

    /// Returns how slots are booted on trial, as determined when the machine was adopted.
    pub(crate) fn trial_boot_method(&self) -> Result<TrialBootMethod, ImageSlotError> {
        Ok(self.storage.read_adoption_record()?.map_or_default(|adopted| adopted.starter))
    }

    /// Returns whether `adopt` has finished setting the machine up for image slots.
    pub fn is_set_up(&self) -> Result<bool, ImageSlotError> {
        Ok(self.storage.read_adoption_record()?.is_some_and(|adopted| adopted.complete))
    }

    fn read_boot_state(&self) -> Result<ImageSlotBootState, ImageSlotError> {
        let boot_state = self.storage.read_boot_state(&boot::boot_id()?);
        boot_state.map_err(ImageSlotError::io(format!("read {}", self.storage.boot_variables())))
    }

    /// Reads the boot state, and the state and record of both slots.
    fn read_boot_and_slot_states(
        &self,
    ) -> Result<(ImageSlotBootState, [ImageSlotStatus; 2]), ImageSlotError> {
        let boot_state = self.read_boot_state()?;
        let read_status = |name| -> Result<_, StateFileError> {
            let on_disk = self.storage.read_slot(name)?;
            let state = derive_image_slot_state(name, &on_disk, &boot_state);
            Ok(ImageSlotStatus {
                name,
                tries_left: state.tries_left(),
                state,
                record: on_disk.record,
            })
        };
        let slots = [read_status(ImageSlotName::A)?, read_status(ImageSlotName::B)?];
        Ok((boot_state, slots))
    }

    /// Takes the exclusive lock for modifying slots. Fails if the machine is not set up for slots.
    fn lock_for_changes_if_set_up(&self) -> Result<std::fs::File, ImageSlotError> {
        if !self.is_set_up()? {
            return Err(ImageSlotRefusal::NotReady.into());
        }
        self.try_lock_for_changes()
    }

    /// Selects the slot for the next image. Images in bad slots are added to the deny list first,
    /// so that their failure is remembered when the slot is overwritten.
    fn select_slot_for_next_image(
        &self,
        boot_state: &ImageSlotBootState,
        slots: &[ImageSlotStatus; 2],
    ) -> Result<ImageSlotName, ImageSlotError> {
        let name = lockkeeper_image_slots::select_writable_image_slot(slots, boot_state)
            .map_err(ImageSlotRefusal::State)?;
        for ImageSlotStatus { state, record, .. } in slots {
            if let (ImageSlotState::Bad(_), Some(record)) = (state, record) {
                self.storage.add_to_deny_list(&record.image)?;
            }
        }
        Ok(name)
    }

    fn try_lock_for_changes(&self) -> Result<std::fs::File, ImageSlotError> {
        self.storage.try_lock_for_changes().map_err(ImageSlotError::io("lock the image slots"))
    }

    fn unmark_confirmed(&self, name: ImageSlotName) -> Result<(), ImageSlotError> {
        let marked = self.storage.unmark_confirmed(name);
        marked.map_err(ImageSlotError::io(format!("mark slot {name} as unconfirmed")))
    }

    /// Fails if the next boot is reserved for an offline update or a package update is unfinished,
    /// because a system booted from a slot would know about neither.
    fn ensure_no_package_update_pending(&self) -> Result<(), ImageSlotError> {
        let owner =
            update_link::find_system_update_link_owner(self.layout.root(), self.layout.state_dir());
        let owner = owner.map_err(ImageSlotError::io("check for a pending offline update"))?;
        if owner != SystemUpdateLinkOwner::Absent {
            return Err(ImageSlotRefusal::OfflineUpdatePending.into());
        }
        if plans::any_transaction_under_way(&self.layout)? {
            return Err(ImageSlotRefusal::UpdateUnderWay.into());
        }
        Ok(())
    }

    /// Fails while the update cycle is trying an image: only the cycle may arm or confirm a slot
    /// then.
    fn ensure_no_trial_by_update_cycle(&self) -> Result<(), ImageSlotError> {
        match plans::image_plan_under_way(&self.layout)? {
            None => Ok(()),
            Some(id) => Err(ImageSlotRefusal::TrialUnderWay(id).into()),
        }
    }

    fn sync_to_disk(&self) -> Result<(), ImageSlotError> {
        self.storage.sync_to_disk().map_err(ImageSlotError::io("flush the image slots to disk"))
    }

    fn set_boot_variables(&self, values: &[(BootVariable, &str)]) -> Result<(), ImageSlotError> {
        let written = self.storage.boot_variables().set(values);
        written.map_err(ImageSlotError::io(format!("write {}", self.storage.boot_variables())))
    }

    /// Returns the id of a slot's entry in the boot loader's menu; for systemd-boot, this is a file
    /// name.
    fn loader_entry_id(&self, name: ImageSlotName) -> String {
        match self.storage.boot_variables() {
            BootVariableStore::Grub(_) => name.boot_entry_id(),
            BootVariableStore::SystemdBoot(_) => name.boot_entry_id() + ".conf",
        }
    }

    /// Clears the boot loader's report that this slot's kernel or initrd is damaged.
    fn clear_damaged_boot_files_flag(
        &self,
        name: ImageSlotName,
        boot_state: &ImageSlotBootState,
    ) -> Result<(), ImageSlotError> {
        if boot_state.damaged == Some(name) {
            self.set_boot_variables(&[(BootVariable::Damaged, "")])?;
        }
        Ok(())
    }

    /// Verifies that the slot's image, kernel and initrd still have the digests recorded at
    /// staging.
    fn verify_digests(
        &self,
        name: ImageSlotName,
        record: &StagedImageRecord,
    ) -> Result<(), ImageSlotError> {
        let files = [
            ("image.erofs", &record.image),
            ("vmlinuz", &record.kernel),
            ("initrd.img", &record.initrd),
        ];
        for (file, expected) in files {
            let path = self.storage.published_contents_dir(name).join(file);
            let digest = verified_copy::sha256_from_disk(&path);
            let digest = digest.map_err(ImageSlotError::io(format!("read {}", path.display())))?;
            if digest != *expected {
                return Err(ImageSlotRefusal::FileChanged(path).into());
            }
        }
        Ok(())
    }
}
