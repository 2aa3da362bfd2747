//! Operations on the image slots. They run as root in `lockkeeper-executor slots`, on behalf of
//! `rebootctl slots` or of the update cycle.

mod adopt;
pub mod arrive;
mod by_kexec;
mod carry;
mod files;
pub mod incoming;
mod kernel;
#[cfg(test)]
pub(crate) mod lab;
mod obstacles;
mod on_partition;
mod refusal;
mod room;
mod stage;
mod trial;
mod write;

pub use self::{obstacles::Obstacle, refusal::Refusal, trial::Held};

use std::{io, path::Path, time::Duration};

use lockkeeper_boot::boot_loader::choices::{Choice, Choices};
use lockkeeper_config::settings;
use lockkeeper_core::images::{
    self, Here, Name, Record, Report, Retry, Shown, SlotRefusal, SlotState, Starter, judge,
};
use lockkeeper_host::{
    boot::{self, BootIdError},
    command::CommandError,
    layout::{EXECUTOR_STATE, Layout},
    state_file::StateFileError,
};
use lockkeeper_packages::{PackageError, plans};
use lockkeeper_systemd::update_link::{self, Whose};

use crate::storage::{Adopted, Place, image};

/// An operation on the image slots failed or was refused.
#[derive(Debug, thiserror::Error)]
pub enum SlotError {
    /// The operation was refused.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// An operation on a file or directory failed.
    #[error("cannot {what}")]
    Io {
        /// The failed action, phrased to follow "cannot".
        what: String,
        source: io::Error,
    },
    /// An external program failed.
    #[error(transparent)]
    Command(#[from] CommandError),
    /// One of lockkeeper's state files could not be read or written.
    #[error(transparent)]
    Document(#[from] StateFileError),
    /// The current boot id could not be read.
    #[error(transparent)]
    Boot(#[from] BootIdError),
    /// The files of an update plan could not be read or written.
    #[error(transparent)]
    Package(#[from] PackageError),
}

impl SlotError {
    fn io(what: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { what: what.into(), source }
    }
}

/// The two image slots of a machine, with all operations on them.
#[derive(Debug)]
pub struct Slots {
    place: Place,
    layout: Layout,
    settings: settings::Slots,
}

impl Slots {
    /// Opens the image slots of the running system.
    #[must_use]
    pub fn new(settings: settings::Slots) -> Self {
        Self::of(Layout::system(Path::new(EXECUTOR_STATE)), settings)
    }

    /// Opens the image slots for inspection only. Uses the default settings, which matter only for
    /// changes.
    #[must_use]
    pub fn to_look_at(layout: &Layout) -> Self {
        Self::of(layout.clone(), settings::Settings::default().slots)
    }

    /// Opens the image slots of the system that `layout` describes.
    #[must_use]
    pub fn of(layout: Layout, settings: settings::Slots) -> Self {
        Self { place: Place::below(layout.root()), layout, settings }
    }

    /// Returns the status of both slots. A machine that is not set up for slots reports two empty
    /// ones.
    pub fn look(&self) -> Result<Report, SlotError> {
        let (here, standings, records) = self.all()?;
        let shown = standings.into_iter().zip(records).map(|((name, standing), record)| Shown {
            name,
            tries_left: standing.tries_left(),
            standing,
            record,
        });
        let slots = shown.collect();
        let offered = self.offered()?.map(|(name, _)| name);
        Ok(Report { running: here.running, default: here.default, offered, slots })
    }

    /// Arms a slot: makes the boot loader start it on the next boot only, or records it for
    /// [`load_for_kexec`](Self::load_for_kexec) if trials use kexec. Without a name, arms the only
    /// staged, untried slot.
    pub fn arm(&self, name: Option<Name>, retry: Retry) -> Result<String, SlotError> {
        let _lock = self.lock()?;
        let (here, standings, records) = self.all()?;
        let staged = || {
            let mut all = standings.iter().filter(|(_, standing)| *standing == SlotState::Staged);
            all.next().filter(|_| all.next().is_none()).map(|(name, _)| *name)
        };
        let name = name.or_else(staged).ok_or(Refusal::WhichSlot)?;
        let both = standings.iter().zip(&records).find(|((known, _), _)| *known == name);
        let Some(((_, standing), Some(record))) = both else {
            return Err(Refusal::State(SlotRefusal::Empty(name)).into());
        };
        images::may_try(name, standing, &here, retry).map_err(Refusal::State)?;
        self.free_of_trials()?;
        self.forget_plans(&record.image)?;
        self.arm_slot(name, record, &here, self.settings.deadline)?;
        Ok(format!("the next boot tries slot {name}; unless it is confirmed there, the machine returns to the previous system"))
    }

    /// Verifies a slot's files and arms it. The machine is reset if the slot is not confirmed
    /// within `deadline` after it boots.
    fn arm_slot(
        &self,
        name: Name,
        record: &Record,
        here: &Here,
        deadline: Duration,
    ) -> Result<(), SlotError> {
        self.free_of_updates()?;
        self.is_up_to_date()?;
        self.read_back(name, record)?;
        let written = self.place.set_deadline(name, deadline.as_secs());
        written.map_err(SlotError::io("write the slot's confirmation deadline"))?;
        let sums = self.place.write_sums(name, record);
        sums.map_err(SlotError::io("write the checksums for GRUB"))?;
        self.give_to_loader(name, record)?;
        // A previously confirmed slot loses its mark, so that the deadline timer applies to it too.
        let starter = self.starter()?;
        self.place.note_try(name, &here.boot, starter)?;
        self.unmark_good(name)?;
        self.undamaged(name, here)?;
        if starter == Starter::BootLoader {
            self.choose(&[(Choice::Once, &self.entry(name))])?;
        }
        if let Some(other) = here.once.filter(|other| *other != name) {
            // The other slot was armed but will not boot now, so do not count that as a trial.
            self.forget_unbegun(other)?;
        }
        self.flush()
    }

    /// Makes the running slot the default and stops its deadline timer.
    pub fn confirm(&self) -> Result<String, SlotError> {
        let _lock = self.lock()?;
        self.free_of_trials()?;
        let here = self.here()?;
        let name = images::may_confirm(&here).map_err(Refusal::State)?;
        self.keep(name)?;
        self.flush()?;
        Ok(format!("slot {name} is confirmed and is now the default"))
    }

    fn keep(&self, name: Name) -> Result<(), SlotError> {
        let default = self.here()?.default;
        if default != Some(name) {
            self.place.note_default_before(default)?;
        }
        // The mark stays even if a later step fails, because the new default may have been written
        // although reading it back failed.
        self.place.mark_good(name).map_err(SlotError::io(format!("mark slot {name} as confirmed")))?;
        self.choose(&[(Choice::Default, &*self.entry(name)), (Choice::Once, "")])?;
        self.place.stop_timer().map_err(SlotError::io("stop the slot's deadline timer"))?;
        match self.place.found(name)?.record {
            Some(record) => self.forget_offer(&record.image),
            None => Ok(()),
        }
    }

    /// Makes the base system the default again. Also works after an interrupted `adopt` that was
    /// updating the files of an older package version.
    pub fn leave(&self) -> Result<String, SlotError> {
        let Some(Adopted { saved_entry: own, .. }) = self.place.adopted()? else {
            return Err(Refusal::NotReady.into());
        };
        let _lock = self.alone()?;
        let once = self.here()?.once;
        self.choose(&[(Choice::Default, &own), (Choice::Once, "")])?;
        self.flush()?;
        if let Some(name) = once {
            self.forget_unbegun(name)?;
        }
        Ok("the machine's own system is the default again, starting with the next boot".to_owned())
    }

    /// Returns how slots are booted on trial, as determined when the machine was adopted.
    pub(crate) fn starter(&self) -> Result<Starter, SlotError> {
        Ok(self.place.adopted()?.map(|adopted| adopted.starter).unwrap_or_default())
    }

    /// Returns whether `adopt` has finished setting the machine up for image slots.
    pub fn is_ready(&self) -> Result<bool, SlotError> {
        Ok(self.place.adopted()?.is_some_and(|adopted| adopted.complete))
    }

    fn here(&self) -> Result<Here, SlotError> {
        let here = self.place.here(&boot::boot_id()?);
        here.map_err(SlotError::io(format!("read {}", self.place.choices())))
    }

    /// Reads the boot state, and the state and record of both slots.
    #[allow(clippy::type_complexity, reason = "callers destructure the tuple immediately")]
    fn all(&self) -> Result<(Here, [(Name, SlotState); 2], [Option<Record>; 2]), SlotError> {
        let here = self.here()?;
        let [a, b] = Name::ALL;
        let (in_a, in_b) = (self.place.found(a)?, self.place.found(b)?);
        let standings = [(a, judge(a, &in_a, &here)), (b, judge(b, &in_b, &here))];
        Ok((here, standings, [in_a.record, in_b.record]))
    }

    /// Takes the exclusive lock for modifying slots. Fails if the machine is not set up for slots.
    fn lock(&self) -> Result<std::fs::File, SlotError> {
        if !self.is_ready()? {
            return Err(Refusal::NotReady.into());
        }
        self.alone()
    }

    /// Selects the slot for the next image. Images in bad slots are added to the deny list first,
    /// so that their failure is remembered when the slot is overwritten.
    fn vacant(
        &self,
        here: &Here,
        standings: &[(Name, SlotState); 2],
        records: &[Option<Record>; 2],
    ) -> Result<Name, SlotError> {
        let name = images::writable(standings, here).map_err(Refusal::State)?;
        for ((_, standing), record) in standings.iter().zip(records) {
            if let (SlotState::Bad(_), Some(record)) = (standing, record) {
                self.place.deny(&record.image)?;
            }
        }
        Ok(name)
    }

    fn alone(&self) -> Result<std::fs::File, SlotError> {
        self.place.lock().map_err(SlotError::io("lock the image slots"))
    }

    fn unmark_good(&self, name: Name) -> Result<(), SlotError> {
        let marked = self.place.unmark_good(name);
        marked.map_err(SlotError::io(format!("mark slot {name} as unconfirmed")))
    }

    /// Fails if the next boot is reserved for an offline update or a package update is unfinished,
    /// because a system booted from a slot would know about neither.
    fn free_of_updates(&self) -> Result<(), SlotError> {
        let whose = update_link::look(self.layout.root(), self.layout.state());
        let whose = whose.map_err(SlotError::io("check for a pending offline update"))?;
        if whose != Whose::Nobodys {
            return Err(Refusal::OfflineUpdatePending.into());
        }
        if plans::any_under_way(&self.layout)? {
            return Err(Refusal::UpdateUnderWay.into());
        }
        Ok(())
    }

    /// Fails while the update cycle is trying an image: only the cycle may arm or confirm a slot
    /// then.
    fn free_of_trials(&self) -> Result<(), SlotError> {
        match plans::system_under_way(&self.layout)? {
            None => Ok(()),
            Some(id) => Err(Refusal::TrialUnderWay(id).into()),
        }
    }

    fn flush(&self) -> Result<(), SlotError> {
        self.place.flush().map_err(SlotError::io("flush the image slots to disk"))
    }

    fn choose(&self, values: &[(Choice, &str)]) -> Result<(), SlotError> {
        let chosen = self.place.choices().set(values);
        chosen.map_err(SlotError::io(format!("write {}", self.place.choices())))
    }

    /// Returns the id of a slot's entry in the boot loader's menu; for systemd-boot, this is a file
    /// name.
    fn entry(&self, name: Name) -> String {
        match self.place.choices() {
            Choices::Grub(_) => name.entry(),
            Choices::SystemdBoot(_) => name.entry() + ".conf",
        }
    }

    /// Clears the boot loader's report that this slot's kernel or initrd is damaged.
    fn undamaged(&self, name: Name, here: &Here) -> Result<(), SlotError> {
        if here.damaged == Some(name) {
            self.choose(&[(Choice::Damaged, "")])?;
        }
        Ok(())
    }

    /// Verifies that the slot's image, kernel and initrd still have the digests recorded at
    /// staging.
    fn read_back(&self, name: Name, record: &Record) -> Result<(), SlotError> {
        let files = [
            ("image.erofs", &record.image),
            ("vmlinuz", &record.kernel),
            ("initrd.img", &record.initrd),
        ];
        for (file, expected) in files {
            let path = self.place.folder(name).join(file);
            let digest = image::sha256(&path);
            let digest = digest.map_err(SlotError::io(format!("read {}", path.display())))?;
            if digest != *expected {
                return Err(Refusal::FileChanged(path).into());
            }
        }
        Ok(())
    }
}
