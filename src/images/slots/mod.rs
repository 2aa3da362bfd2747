//! Images in slots: what `rebootctl slots` has root's program do, and the update cycle through it.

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

/// A verb that was not carried out.
#[derive(Debug, thiserror::Error)]
pub enum SlotError {
    /// Nothing was done, for this reason.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// A file or folder.
    #[error("cannot {what}")]
    Io {
        /// What was to be done.
        what: String,
        /// Why not.
        source: io::Error,
    },
    /// A program.
    #[error(transparent)]
    Command(#[from] CommandError),
    /// A document of ours.
    #[error(transparent)]
    Document(#[from] StateFileError),
    /// This boot.
    #[error(transparent)]
    Boot(#[from] BootIdError),
    /// The plans of package updates.
    #[error(transparent)]
    Package(#[from] PackageError),
}

impl SlotError {
    fn io(what: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { what: what.into(), source }
    }
}

/// The slots of this machine.
#[derive(Debug)]
pub struct Slots {
    place: Place,
    layout: Layout,
    settings: settings::Slots,
}

impl Slots {
    /// Those of the running system.
    #[must_use]
    pub fn new(settings: settings::Slots) -> Self {
        Self::of(Layout::system(Path::new(EXECUTOR_STATE)), settings)
    }

    /// Those of a system, by whoever changes nothing: what is configured does not matter then.
    #[must_use]
    pub fn to_look_at(layout: &Layout) -> Self {
        Self::of(layout.clone(), settings::Settings::default().slots)
    }

    /// Those of a system.
    #[must_use]
    pub fn of(layout: Layout, settings: settings::Slots) -> Self {
        Self { place: Place::below(layout.root()), layout, settings }
    }

    /// What there is. A machine that was not made ready has two empty slots.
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

    /// Has the boot loader start a slot in the next boot, and in that one only; or notes that a reboot by
    /// kexec is to, for [`load`](Self::load). Without a name: the one slot that was staged and not tried yet.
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
        Ok(format!("the next boot tries slot {name}; what is not confirmed there is left again"))
    }

    /// `deadline`: what is not confirmed by then is left.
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
        written.map_err(SlotError::io("write down how long the slot has"))?;
        let sums = self.place.write_sums(name, record);
        sums.map_err(SlotError::io("write the sums for GRUB"))?;
        self.give_to_loader(name, record)?;
        // Also one that was good once has a timer.
        let starter = self.starter()?;
        self.place.note_try(name, &here.boot, starter)?;
        self.unmark_good(name)?;
        self.undamaged(name, here)?;
        if starter == Starter::BootLoader {
            self.choose(&[(Choice::Once, &self.entry(name))])?;
        }
        if let Some(other) = here.once.filter(|other| *other != name) {
            // It was to be tried, and is not.
            self.forget_unbegun(other)?;
        }
        self.flush()
    }

    /// The slot that runs becomes the default, and its timer is stopped.
    pub fn confirm(&self) -> Result<String, SlotError> {
        let _lock = self.lock()?;
        self.free_of_trials()?;
        let here = self.here()?;
        let name = images::may_confirm(&here).map_err(Refusal::State)?;
        self.keep(name)?;
        self.flush()?;
        Ok(format!("slot {name} is good, and the default from now on"))
    }

    fn keep(&self, name: Name) -> Result<(), SlotError> {
        let default = self.here()?.default;
        if default != Some(name) {
            self.place.note_default_before(default)?;
        }
        // That stays, whatever comes of the rest: the choice may be written and not read back.
        self.place.mark_good(name).map_err(SlotError::io(format!("mark slot {name}")))?;
        self.choose(&[(Choice::Default, &*self.entry(name)), (Choice::Once, "")])?;
        self.place.stop_timer().map_err(SlotError::io("stop the timer"))?;
        match self.place.found(name)?.record {
            Some(record) => self.forget_offer(&record.image),
            None => Ok(()),
        }
    }

    /// The machine's own system becomes the default again. Also where an `adopt` was cut off that renews
    /// what an older package has put into place.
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
        Ok("the next boot starts the machine's own system, and so do all others".to_owned())
    }

    /// Who starts a slot that is tried.
    pub(crate) fn starter(&self) -> Result<Starter, SlotError> {
        Ok(self.place.adopted()?.map(|adopted| adopted.starter).unwrap_or_default())
    }

    /// Whether the machine is ready for slots.
    pub fn is_ready(&self) -> Result<bool, SlotError> {
        Ok(self.place.adopted()?.is_some_and(|adopted| adopted.complete))
    }

    fn here(&self) -> Result<Here, SlotError> {
        let here = self.place.here(&boot::boot_id()?);
        here.map_err(SlotError::io(format!("read {}", self.place.choices())))
    }

    #[allow(clippy::type_complexity, reason = "they are taken apart at once")]
    fn all(&self) -> Result<(Here, [(Name, SlotState); 2], [Option<Record>; 2]), SlotError> {
        let here = self.here()?;
        let [a, b] = Name::ALL;
        let (in_a, in_b) = (self.place.found(a)?, self.place.found(b)?);
        let standings = [(a, judge(a, &in_a, &here)), (b, judge(b, &in_b, &here))];
        Ok((here, standings, [in_a.record, in_b.record]))
    }

    /// Whoever changes anything has a machine that is ready, and is alone.
    fn lock(&self) -> Result<std::fs::File, SlotError> {
        if !self.is_ready()? {
            return Err(Refusal::NotReady.into());
        }
        self.alone()
    }

    /// The slot that the next image may be written to. The image of one that was bad is remembered before.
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
        self.place.lock().map_err(SlotError::io("be the only one who changes slots"))
    }

    fn unmark_good(&self, name: Name) -> Result<(), SlotError> {
        let marked = self.place.unmark_good(name);
        marked.map_err(SlotError::io(format!("mark slot {name}")))
    }

    /// The next boot is nobody's for updates, and no update has stopped halfway: a slot knows nothing of
    /// either.
    fn free_of_updates(&self) -> Result<(), SlotError> {
        let whose = update_link::look(self.layout.root(), self.layout.state());
        let whose = whose.map_err(SlotError::io("see whether the next boot is for updates"))?;
        if whose != Whose::Nobodys {
            return Err(Refusal::OfflineUpdatePending.into());
        }
        if plans::any_under_way(&self.layout)? {
            return Err(Refusal::UpdateUnderWay.into());
        }
        Ok(())
    }

    /// What the update cycle tries is its own to arm and to confirm.
    fn free_of_trials(&self) -> Result<(), SlotError> {
        match plans::system_under_way(&self.layout)? {
            None => Ok(()),
            Some(id) => Err(Refusal::TrialUnderWay(id).into()),
        }
    }

    fn flush(&self) -> Result<(), SlotError> {
        self.place.flush().map_err(SlotError::io("write all of it to the disk"))
    }

    fn choose(&self, values: &[(Choice, &str)]) -> Result<(), SlotError> {
        let chosen = self.place.choices().set(values);
        chosen.map_err(SlotError::io(format!("write {}", self.place.choices())))
    }

    /// The id of a slot's entry in the loader's menu: for systemd-boot the name of a file.
    fn entry(&self, name: Name) -> String {
        match self.place.choices() {
            Choices::Grub(_) => name.entry(),
            Choices::SystemdBoot(_) => name.entry() + ".conf",
        }
    }

    /// What the loader said of a slot is past.
    fn undamaged(&self, name: Name, here: &Here) -> Result<(), SlotError> {
        if here.damaged == Some(name) {
            self.choose(&[(Choice::Damaged, "")])?;
        }
        Ok(())
    }

    /// What is to be started is what was staged, byte for byte.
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
