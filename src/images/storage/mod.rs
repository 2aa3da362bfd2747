//! Slots on disk: a folder each below `/.slots`, with everything that a try needs. All of that lies in the
//! machine's own root file system, unless another one is mounted at `/.slots` or at a slot's folder. What is
//! written here and what the initrd writes (`initramfs-script`) is read in one place.
//!
//! ```text
//! /.slots/adopted.json   the machine is ready for slots
//! /.slots/denied.json    images that were bad
//! /.slots/offered.json   the image that the update cycle is to try
//! /.slots/unfit.json     the image from a channel that did not do here last
//! /.slots/a/partial, old       not there yet, not there any more
//! /.slots/a/current/     what the slot has:
//!     slot.json          what was staged
//!     image.erofs, vmlinuz, initrd.img
//!     sums               SHA-256 of the latter two, for GRUB: there once it was armed
//!     rw/                what is written on top of the image
//!     share, deadline    for the initrd
//!     tried.json         in which boot its try was armed
//!     trail              what the initrd did, a line each
//!     good               it was confirmed
//! ```

pub(crate) mod image;
mod notes;
pub(crate) mod tree;

use std::{
    fs::{self, File},
    io,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

use rustix::{
    fs::{FlockOperation, flock, statvfs, syncfs},
    io::Errno,
    mount::{UnmountFlags, unmount},
};
use serde::{Deserialize, Serialize};

pub use self::notes::Adopted;
use lockkeeper_boot::{
    boot_loader::{
        self,
        choices::{Choice, Choices},
    },
    kexec,
};
use lockkeeper_core::{
    images::{Found, Here, Name, Record, Starter},
    time::BootId,
};
use lockkeeper_host::state_file::{self, StateFileError, sync_dir};

const SCHEMA: u32 = 1;
/// What the initrd leaves of this boot.
const RUN: &str = "run/lockkeeper-slots";
/// Where a slot sees the machine's own system.
pub(crate) const BASE: &str = "/run/lockkeeper-slots/base";

#[derive(Serialize, Deserialize)]
struct Tried {
    schema: u32,
    boot: BootId,
    #[serde(default)]
    starter: Starter,
}

/// Where slots, the boot loader's choices and the notes of this boot are.
#[derive(Clone, Debug)]
pub struct Place {
    base: PathBuf,
    top: PathBuf,
    choices: Choices,
    run: PathBuf,
    root: PathBuf,
}

/// Whether the system below a folder is a slot that was entered, and is not confirmed yet.
pub fn is_on_trial(root: &Path) -> io::Result<bool> {
    let run = root.join(RUN);
    Ok(run.join("entered").try_exists()? && !run.join("confirmed").try_exists()?)
}

impl Place {
    /// Those of the system below a folder. Where that is a slot, its `/boot` is not the one that GRUB reads.
    #[must_use]
    pub fn below(root: &Path) -> Self {
        let run = root.join(RUN);
        let is_slot = run.join("entered").exists();
        let base = if is_slot { run.join("base") } else { root.to_owned() };
        let choices = boot_loader::choices(root, &base);
        Self { top: root.join(".slots"), choices, base, run, root: root.to_owned() }
    }

    /// A path of the machine's own system (absolute), as it is reached from here.
    #[must_use]
    pub fn own(&self, path: &str) -> PathBuf {
        self.base.join(path.trim_start_matches('/'))
    }

    /// The folder of all slots.
    #[must_use]
    pub fn top(&self) -> &Path {
        &self.top
    }

    /// What the boot loader is told to start.
    #[must_use]
    pub(crate) fn choices(&self) -> &Choices {
        &self.choices
    }

    /// Where the loader's own partition is mounted, as long as something is written there.
    #[must_use]
    pub(crate) fn own_partition(&self) -> PathBuf {
        self.run.join("partition")
    }

    /// Where all of a slot is, whatever it has. That may be a file system of its own.
    #[must_use]
    pub fn home(&self, name: Name) -> PathBuf {
        self.top.join(name.word())
    }

    /// The folder with what a slot has.
    #[must_use]
    pub fn folder(&self, name: Name) -> PathBuf {
        self.home(name).join("current")
    }

    /// Where a slot is made, before it takes its name.
    #[must_use]
    pub fn partial(&self, name: Name) -> PathBuf {
        self.home(name).join("partial")
    }

    fn old(&self, name: Name) -> PathBuf {
        self.home(name).join("old")
    }

    /// Makes the places of both slots. Answers with the number of the file system that each is in (`statvfs(3)`).
    pub fn settle(&self) -> io::Result<[u64; 2]> {
        for name in Name::ALL {
            let home = self.home(name);
            fs::create_dir_all(&home)?;
            fs::set_permissions(&home, fs::Permissions::from_mode(0o700))?;
        }
        let [a, b] = Name::ALL;
        Ok([self.file_system(a)?, self.file_system(b)?])
    }

    /// The number of the file system that the place of a slot is in.
    pub(crate) fn file_system(&self, name: Name) -> io::Result<u64> {
        Ok(statvfs(self.home(name))?.f_fsid)
    }

    /// Held by whoever changes slots. An error where somebody does.
    pub fn lock(&self) -> io::Result<File> {
        let folder = File::open(&self.top)?;
        flock(&folder, FlockOperation::NonBlockingLockExclusive)?;
        Ok(folder)
    }

    /// The same, once whoever has it has ended.
    pub(crate) fn wait_for_lock(&self) -> io::Result<File> {
        let folder = File::open(&self.top)?;
        flock(&folder, FlockOperation::LockExclusive)?;
        Ok(folder)
    }

    /// A slot as it is.
    pub fn found(&self, name: Name) -> Result<Found, StateFileError> {
        let folder = self.folder(name);
        let record: Option<Record> = state_file::read(&folder.join("slot.json"), SCHEMA)?;
        let tried = self.tried(name)?;
        let trail = fs::read_to_string(folder.join("trail")).unwrap_or_default();
        Ok(Found {
            record,
            good: folder.join("good").exists(),
            starter: tried.as_ref().map(|tried| tried.starter).unwrap_or_default(),
            tried: tried.map(|tried| tried.boot),
            trail: trail.lines().map(str::to_owned).collect(),
        })
    }

    fn tried(&self, name: Name) -> Result<Option<Tried>, StateFileError> {
        state_file::read(&self.folder(name).join("tried.json"), SCHEMA)
    }

    /// The slot that a reboot by kexec is to try in the place of this boot, whether its kernel is loaded or
    /// not.
    pub(crate) fn meant_for_kexec(&self, boot: &str) -> Result<Option<Name>, StateFileError> {
        for name in Name::ALL {
            let tried = self.tried(name)?;
            let meant = |tried: Tried| tried.starter == Starter::Kexec && tried.boot.0 == boot;
            if tried.is_some_and(meant) && !self.folder(name).join("trail").exists() {
                return Ok(Some(name));
            }
        }
        Ok(None)
    }

    /// Whether a kernel is loaded that a reboot by kexec starts.
    #[must_use]
    pub(crate) fn is_kernel_loaded(&self) -> bool {
        kexec::is_loaded(&self.root)
    }

    /// Where the machine is, and where it is going.
    pub fn here(&self, boot: &str) -> io::Result<Here> {
        let entered = fs::read_to_string(self.run.join("entered")).unwrap_or_default();
        let named = |choice| -> io::Result<_> { Ok(Name::of_entry(&self.choices.get(choice)?)) };
        let by_kexec = if self.is_kernel_loaded() {
            self.meant_for_kexec(boot).map_err(io::Error::other)?
        } else {
            None
        };
        Ok(Here {
            running: Name::parse(entered.trim()),
            once: named(Choice::Once)?.or(by_kexec),
            default: named(Choice::Default)?,
            damaged: named(Choice::Damaged)?,
            boot: BootId(boot.to_owned()),
        })
    }

    /// Writes what GRUB goes by before it starts a slot. Without them it does not: the initrd moves them away
    /// where the machine's own system is to be started.
    pub(crate) fn write_sums(&self, name: Name, record: &Record) -> io::Result<()> {
        let text = format!("{}  vmlinuz\n{}  initrd.img\n", record.kernel, record.initrd);
        state_file::replace(&self.folder(name).join("sums"), text.as_bytes(), 0o600)
    }

    /// Writes down, before it is armed, that a slot is tried in the next boot; what the last try has left
    /// is forgotten.
    pub(crate) fn note_try(
        &self,
        name: Name,
        boot: &BootId,
        starter: Starter,
    ) -> Result<(), StateFileError> {
        let folder = self.folder(name);
        state_file::remove(&folder.join("trail"))?;
        let note = Tried { schema: SCHEMA, boot: boot.clone(), starter };
        state_file::write(&folder.join("tried.json"), &note)
    }

    /// Writes down that a slot is good.
    pub(crate) fn mark_good(&self, name: Name) -> io::Result<()> {
        state_file::replace(&self.folder(name).join("good"), b"", 0o600)
    }

    /// Removes that mark, durably.
    pub(crate) fn unmark_good(&self, name: Name) -> io::Result<()> {
        let mark = self.folder(name).join("good");
        match fs::remove_file(&mark) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            // Also where it was removed before: that may not have reached the disk.
            _ => sync_dir(&mark),
        }
    }

    /// Tells the timer of the initrd that all is well.
    pub(crate) fn stop_timer(&self) -> io::Result<()> {
        fs::write(self.run.join("confirmed"), "")
    }

    /// Forgets that a slot was tried.
    pub(crate) fn forget_try(&self, name: Name) -> Result<(), StateFileError> {
        let folder = self.folder(name);
        state_file::remove(&folder.join("tried.json"))?;
        state_file::remove(&folder.join("trail"))
    }

    /// Within so many seconds a slot is to be confirmed when it is tried.
    pub(crate) fn set_deadline(&self, name: Name, secs: u64) -> io::Result<()> {
        let path = self.folder(name).join("deadline");
        state_file::replace(&path, format!("{secs}\n").as_bytes(), 0o644)
    }

    /// Removes what earlier stagings have left of either slot, and makes an empty folder for the next one.
    pub fn begin(&self, name: Name) -> io::Result<PathBuf> {
        self.begin_with(name, &[])
    }

    /// The same, but for these files of the folder: they stay where they are.
    pub(crate) fn begin_with(&self, name: Name, kept: &[&str]) -> io::Result<PathBuf> {
        for known in Name::ALL {
            remove_folder(&self.old(known))?;
            if known != name {
                remove_folder(&self.partial(known))?;
            }
        }
        let partial = self.partial(name);
        remove_but(&partial, kept)?;
        for folder in
            [partial.clone(), partial.join("rw"), partial.join("rw/upper"), partial.join("rw/work")]
        {
            fs::create_dir_all(&folder)?;
            // The root of a system, whoever makes it.
            fs::set_permissions(&folder, fs::Permissions::from_mode(0o755))?;
        }
        Ok(partial)
    }

    /// Puts what was made in the slot's place: all of it is on the disk before it has that name.
    pub fn publish(&self, name: Name) -> io::Result<()> {
        let (folder, partial, old) = (self.folder(name), self.partial(name), self.old(name));
        syncfs(File::open(&partial)?)?;
        if folder.exists() {
            fs::rename(&folder, &old)?;
        }
        fs::rename(&partial, &folder)?;
        sync_dir(&folder)?;
        remove_folder(&old)
    }

    /// Removes all slots, and what was noted of them, but nothing else that lies in file systems of their own. What
    /// says that there is something to undo goes last.
    pub fn clear(&self) -> io::Result<()> {
        for name in Name::ALL {
            for folder in [self.partial(name), self.old(name), self.folder(name)] {
                remove_folder(&folder)?;
            }
            remove_unless_held(&self.home(name))?;
        }
        for note in ALL {
            state_file::remove(&self.top.join(note)).map_err(io::Error::other)?;
        }
        remove_unless_held(&self.top)
    }

    /// All that was written to slots and to the loader's choices is on the disk. GRUB reads it without the journal,
    /// and `/boot` may be a file system of its own.
    pub fn flush(&self) -> io::Result<()> {
        syncfs(File::open(&self.top)?)?;
        for name in Name::ALL {
            syncfs(File::open(self.home(name))?)?;
        }
        self.choices.flush()
    }
}

/// Bytes that are free where a folder is.
pub fn free(folder: &Path) -> io::Result<u64> {
    let stat = statvfs(folder)?;
    Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
}

/// Removes a folder, unless there is something in it, or a file system is mounted there.
fn remove_unless_held(path: &Path) -> io::Result<()> {
    use io::ErrorKind::{DirectoryNotEmpty, NotFound, ResourceBusy};
    match fs::remove_dir(path) {
        Err(error) if ![DirectoryNotEmpty, NotFound, ResourceBusy].contains(&error.kind()) => {
            Err(error)
        }
        _ => Ok(()),
    }
}

/// Removes a slot's folder, also where a staging that was killed has left its image mounted in it.
pub(crate) fn remove_folder(path: &Path) -> io::Result<()> {
    release(path)?;
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// The same, but for these files in it.
fn remove_but(path: &Path, kept: &[&str]) -> io::Result<()> {
    if kept.is_empty() || !path.is_dir() {
        return remove_folder(path);
    }
    release(path)?;
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        let is_folder = entry.file_type()?.is_dir();
        match entry.file_name().to_str() {
            Some(name) if !is_folder && kept.contains(&name) => {}
            _ if is_folder => fs::remove_dir_all(entry.path())?,
            _ => fs::remove_file(entry.path())?,
        }
    }
    Ok(())
}

/// Unmounts an image that a staging which was killed has left mounted in its folder.
fn release(path: &Path) -> io::Result<()> {
    match unmount(path.join("look"), UnmountFlags::DETACH) {
        Ok(()) | Err(Errno::INVAL | Errno::NOENT | Errno::NOTDIR) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

pub(crate) const ADOPTED: &str = "adopted.json";

pub(crate) const DENIED: &str = "denied.json";

pub(crate) const OFFERED: &str = "offered.json";

pub(crate) const BEFORE: &str = "before.json";

/// The image from a channel that did not do here last.
pub(crate) const UNFIT: &str = "unfit.json";

/// All of them. The last one says that there is something to undo.
pub(crate) const ALL: [&str; 5] = [UNFIT, DENIED, OFFERED, BEFORE, ADOPTED];

#[cfg(test)]
mod tests {
    use lockkeeper_core::images::{SlotState, judge};

    use super::*;

    fn record(image: &str) -> Record {
        let text = String::new;
        Record {
            schema: 1,
            version: text(),
            image: image.to_owned(),
            size: 0,
            kernel_release: text(),
            kernel: text(),
            initrd: text(),
        }
    }

    fn place() -> (tempfile::TempDir, Place) {
        let dir = tempfile::tempdir().unwrap();
        let place = Place::below(dir.path());
        for folder in [&place.top, &place.run, &dir.path().join("boot/grub")] {
            fs::create_dir_all(folder).unwrap();
        }
        (dir, place)
    }

    fn stage(place: &Place, image: &str) {
        let partial = place.begin(Name::A).unwrap();
        state_file::write(&partial.join("slot.json"), &record(image)).unwrap();
        place.publish(Name::A).unwrap();
    }

    fn standing(place: &Place, boot: &str) -> SlotState {
        judge(Name::A, &place.found(Name::A).unwrap(), &place.here(boot).unwrap())
    }

    #[test]
    fn a_slot_is_there_with_one_rename_and_goes_through_its_states() {
        let (_dir, place) = place();
        place.begin(Name::A).unwrap();
        assert_eq!(standing(&place, "1"), SlotState::Empty, "what was cut off counts for nothing");
        stage(&place, "x");
        assert_eq!(standing(&place, "1"), SlotState::Staged);
        place.note_try(Name::A, &BootId("1".into()), Starter::BootLoader).unwrap();
        assert_eq!(standing(&place, "1"), SlotState::Staged, "the loader was not told");
        let entry = Name::A.entry();
        place.choices.set(&[(Choice::Once, &entry)]).unwrap();
        assert_eq!(standing(&place, "1"), SlotState::Armed);
        place.choices.set(&[(Choice::Once, "")]).unwrap();
        fs::write(place.folder(Name::A).join("trail"), "begun\nentered\n").unwrap();
        fs::write(place.run.join("entered"), "a\n").unwrap();
        assert_eq!(standing(&place, "2"), SlotState::Trying);
        place.mark_good(Name::A).unwrap();
        assert_eq!(standing(&place, "2"), SlotState::Good);
        place.unmark_good(Name::A).unwrap();
        place.unmark_good(Name::A).unwrap();
        fs::remove_file(place.run.join("entered")).unwrap();
        assert!(matches!(standing(&place, "3"), SlotState::Bad(_)));
        stage(&place, "y");
        assert_eq!(standing(&place, "3"), SlotState::Staged);
        assert_eq!(place.found(Name::A).unwrap().record.unwrap().image, "y");
        let names = fs::read_dir(&place.top).unwrap().count();
        assert_eq!(names, 1, "nothing is left beside it");
    }

    #[test]
    fn a_slot_that_the_kernel_is_to_start_is_armed_as_long_as_it_is_loaded() {
        let (_dir, place) = place();
        stage(&place, "x");
        place.note_try(Name::A, &BootId("1".into()), Starter::Kexec).unwrap();
        assert_eq!(standing(&place, "1"), SlotState::Staged, "it is not loaded");
        let kernel = place.root.join("sys/kernel");
        fs::create_dir_all(&kernel).unwrap();
        fs::write(kernel.join("kexec_loaded"), "1\n").unwrap();
        assert_eq!(standing(&place, "1"), SlotState::Armed);
        let SlotState::Bad(why) = standing(&place, "2") else { panic!("another kernel is loaded") };
        assert!(why.contains("was not rebooted by kexec"), "{why}");
        fs::write(place.folder(Name::A).join("trail"), "begun\n").unwrap();
        assert_eq!(place.meant_for_kexec("1").unwrap(), None);
    }

    #[test]
    fn what_was_cut_off_is_removed_of_both_slots_but_what_is_kept() {
        let (_dir, place) = place();
        let [a, b] = Name::ALL;
        let partial = place.begin(a).unwrap();
        for file in ["image.erofs", "vmlinuz", "rw/upper/x"] {
            fs::write(partial.join(file), "1").unwrap();
        }
        fs::create_dir_all(place.old(b).join("rw")).unwrap();
        place.begin_with(a, &["image.erofs"]).unwrap();
        assert!(!place.old(b).exists());
        assert_eq!(fs::read(partial.join("image.erofs")).unwrap(), b"1");
        assert!(!partial.join("vmlinuz").exists() && !partial.join("rw/upper/x").exists());
        assert!(partial.join("rw/work").is_dir());
        place.begin_with(b, &["image.erofs"]).unwrap();
        assert!(!partial.exists() && place.partial(b).join("rw/work").is_dir());
    }

    #[test]
    fn all_of_it_is_removed_and_nothing_else() {
        let (_dir, place) = place();
        let ready = || {
            let places = place.settle().unwrap();
            stage(&place, "x");
            place.adopt(&Adopted::begun("0".to_owned(), Starter::BootLoader, places)).unwrap();
            place.deny("y").unwrap();
        };
        ready();
        let found = place.home(Name::B).join("somebody's");
        fs::create_dir(&found).unwrap();
        place.clear().unwrap();
        assert!(found.exists() && !place.home(Name::A).exists());
        assert!(place.adopted().unwrap().is_none());
        fs::remove_dir(found).unwrap();
        ready();
        place.clear().unwrap();
        assert!(!place.top().exists());
    }

    #[test]
    fn in_a_slot_grubs_variables_are_those_of_the_machines_own_system() {
        let (dir, place) = place();
        assert_eq!(*place.choices(), Choices::Grub(dir.path().join("boot/grub/grubenv")));
        assert!(!is_on_trial(dir.path()).unwrap());
        fs::write(place.run.join("entered"), "a\n").unwrap();
        assert!(is_on_trial(dir.path()).unwrap());
        let place = Place::below(dir.path());
        assert_eq!(*place.choices(), Choices::Grub(place.run.join("base/boot/grub/grubenv")));
        assert_eq!(place.own("/etc/x"), place.run.join("base/etc/x"));
        place.stop_timer().unwrap();
        assert!(!is_on_trial(dir.path()).unwrap());
    }

    #[test]
    fn only_one_changes_slots_at_a_time() {
        let (_dir, place) = place();
        let held = place.lock().unwrap();
        assert!(place.lock().is_err());
        drop(held);
        assert!(place.lock().is_ok());
    }
}
