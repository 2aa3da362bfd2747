//! The on-disk layout of the image slots: one directory per slot below `/.slots`, with everything
//! that a trial boot needs. The slots are on the base system's root file system, unless another
//! file system is mounted at `/.slots` or at a slot's directory. This module also reads the files
//! that the initrd (`initramfs-script`) writes.
//!
//! ```text
//! /.slots/adopted.json   the machine is set up for slots
//! /.slots/denied.json    images that failed their trial boot
//! /.slots/offered.json   the image offered to the update cycle
//! /.slots/unfit.json     the last downloaded image that was unusable here
//! /.slots/a/partial      the staging directory
//! /.slots/a/old          the previous contents, until they are deleted
//! /.slots/a/current/     the slot's contents:
//!     slot.json          describes the staged image
//!     image.erofs, vmlinuz, initrd.img
//!     sums               SHA-256 of kernel and initrd, for GRUB; written when the slot is armed
//!     rw/                the writable overlay on top of the image
//!     share, deadline    settings for the initrd
//!     tried.json         the boot during which the slot was armed
//!     trail              the initrd's log, one event per line
//!     good               exists once the slot is confirmed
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
/// The directory in which the initrd records the current boot's slot state.
const RUN: &str = "run/lockkeeper-slots";
/// The mount point of the base system, as seen from inside a slot.
pub(crate) const BASE: &str = "/run/lockkeeper-slots/base";

/// The contents of `tried.json`: when and how a slot was armed for a trial boot.
#[derive(Serialize, Deserialize)]
struct Tried {
    schema: u32,
    boot: BootId,
    #[serde(default)]
    starter: Starter,
}

/// Locates and accesses the image slots' files, the boot loader's variables, and the initrd's
/// runtime state.
#[derive(Clone, Debug)]
pub struct Place {
    base: PathBuf,
    top: PathBuf,
    choices: Choices,
    run: PathBuf,
    root: PathBuf,
}

/// Returns whether the system at `root` was booted from a slot that is not confirmed yet.
pub fn is_on_trial(root: &Path) -> io::Result<bool> {
    let run = root.join(RUN);
    Ok(run.join("entered").try_exists()? && !run.join("confirmed").try_exists()?)
}

impl Place {
    /// Locates the slot storage of the system at `root`. Inside a slot, GRUB's files are taken from
    /// the base system, because GRUB does not read the slot's `/boot`.
    #[must_use]
    pub fn below(root: &Path) -> Self {
        let run = root.join(RUN);
        let is_slot = run.join("entered").exists();
        let base = if is_slot { run.join("base") } else { root.to_owned() };
        let choices = boot_loader::choices(root, &base);
        Self { top: root.join(".slots"), choices, base, run, root: root.to_owned() }
    }

    /// Translates an absolute path of the base system into a path that is valid in the running
    /// system.
    #[must_use]
    pub fn own(&self, path: &str) -> PathBuf {
        self.base.join(path.trim_start_matches('/'))
    }

    /// Returns the directory that contains both slots (`/.slots`).
    #[must_use]
    pub fn top(&self) -> &Path {
        &self.top
    }

    /// Returns the boot loader variables that select the entry to boot.
    #[must_use]
    pub(crate) fn choices(&self) -> &Choices {
        &self.choices
    }

    /// Returns the temporary mount point for systemd-boot's partition.
    #[must_use]
    pub(crate) fn own_partition(&self) -> PathBuf {
        self.run.join("partition")
    }

    /// Returns a slot's top-level directory, such as `/.slots/a`. It may be a separate file system.
    #[must_use]
    pub fn home(&self, name: Name) -> PathBuf {
        self.top.join(name.word())
    }

    /// Returns the directory with a slot's published image, kernel and state.
    #[must_use]
    pub fn folder(&self, name: Name) -> PathBuf {
        self.home(name).join("current")
    }

    /// Returns the staging directory in which a slot's new contents are prepared.
    #[must_use]
    pub fn partial(&self, name: Name) -> PathBuf {
        self.home(name).join("partial")
    }

    fn old(&self, name: Name) -> PathBuf {
        self.home(name).join("old")
    }

    /// Creates the directories of both slots, and returns the file system id of each
    /// (`statvfs(3)`).
    pub fn settle(&self) -> io::Result<[u64; 2]> {
        for name in Name::ALL {
            let home = self.home(name);
            fs::create_dir_all(&home)?;
            fs::set_permissions(&home, fs::Permissions::from_mode(0o700))?;
        }
        let [a, b] = Name::ALL;
        Ok([self.file_system(a)?, self.file_system(b)?])
    }

    /// Returns the id of the file system that contains a slot's directory.
    pub(crate) fn file_system(&self, name: Name) -> io::Result<u64> {
        Ok(statvfs(self.home(name))?.f_fsid)
    }

    /// Takes the exclusive lock for modifying slots. Fails if another process holds it.
    pub fn lock(&self) -> io::Result<File> {
        let folder = File::open(&self.top)?;
        flock(&folder, FlockOperation::NonBlockingLockExclusive)?;
        Ok(folder)
    }

    /// Takes the exclusive lock for modifying slots, blocking until it is free.
    pub(crate) fn wait_for_lock(&self) -> io::Result<File> {
        let folder = File::open(&self.top)?;
        flock(&folder, FlockOperation::LockExclusive)?;
        Ok(folder)
    }

    /// Reads the facts that are stored on disk about a slot.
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

    /// Returns the slot that was armed for kexec during `boot` and has not been started yet,
    /// whether or not its kernel is loaded.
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

    /// Returns whether a kernel is loaded for kexec.
    #[must_use]
    pub(crate) fn is_kernel_loaded(&self) -> bool {
        kexec::is_loaded(&self.root)
    }

    /// Reads which slot is running and which ones the boot loader is set to start.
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

    /// Writes the checksums of kernel and initrd that GRUB verifies before it starts a slot. GRUB
    /// does not start a slot without them, so the initrd moves them away to force a fallback to the
    /// base system.
    pub(crate) fn write_sums(&self, name: Name, record: &Record) -> io::Result<()> {
        let text = format!("{}  vmlinuz\n{}  initrd.img\n", record.kernel, record.initrd);
        state_file::replace(&self.folder(name).join("sums"), text.as_bytes(), 0o600)
    }

    /// Records that the next boot will try a slot, and deletes the initrd's log of the previous
    /// trial. Must be called before the boot loader is configured.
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

    pub(crate) fn mark_good(&self, name: Name) -> io::Result<()> {
        state_file::replace(&self.folder(name).join("good"), b"", 0o600)
    }

    /// Durably removes a slot's confirmation mark.
    pub(crate) fn unmark_good(&self, name: Name) -> io::Result<()> {
        let mark = self.folder(name).join("good");
        match fs::remove_file(&mark) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            // Sync even if the file was already gone: its removal may not have reached the disk.
            _ => sync_dir(&mark),
        }
    }

    /// Tells the initrd's deadline timer that the slot is confirmed, so that it does not reset the
    /// machine.
    pub(crate) fn stop_timer(&self) -> io::Result<()> {
        fs::write(self.run.join("confirmed"), "")
    }

    /// Deletes a slot's trial record and initrd log, so that it counts as untried.
    pub(crate) fn forget_try(&self, name: Name) -> Result<(), StateFileError> {
        let folder = self.folder(name);
        state_file::remove(&folder.join("tried.json"))?;
        state_file::remove(&folder.join("trail"))
    }

    /// Sets the number of seconds within which a slot must be confirmed after a trial boot.
    pub(crate) fn set_deadline(&self, name: Name, secs: u64) -> io::Result<()> {
        let path = self.folder(name).join("deadline");
        state_file::replace(&path, format!("{secs}\n").as_bytes(), 0o644)
    }

    /// Removes the leftovers of interrupted staging from both slots, and creates an empty staging
    /// directory for slot `name`.
    pub fn begin(&self, name: Name) -> io::Result<PathBuf> {
        self.begin_with(name, &[])
    }

    /// Like [`begin_staging`](Self::begin_staging), but preserves the files `kept` in the staging
    /// directory.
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
            // This becomes a system's root directory, so its mode must not depend on the umask.
            fs::set_permissions(&folder, fs::Permissions::from_mode(0o755))?;
        }
        Ok(partial)
    }

    /// Replaces a slot's contents with its staging directory. All data is synced to disk before the
    /// rename.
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

    /// Removes both slots and their state files, but no unrelated files on their file systems.
    /// `adopted.json` is removed last, because it marks that there is something to revert.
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

    /// Syncs the slots and the boot loader's variables to disk. GRUB reads without replaying the
    /// journal, and `/boot` may be a separate file system.
    pub fn flush(&self) -> io::Result<()> {
        syncfs(File::open(&self.top)?)?;
        for name in Name::ALL {
            syncfs(File::open(self.home(name))?)?;
        }
        self.choices.flush()
    }
}

/// Returns the free space, in bytes, of the file system that contains `dir`.
pub fn free(folder: &Path) -> io::Result<u64> {
    let stat = statvfs(folder)?;
    Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
}

/// Removes a directory, unless it is not empty or is a mount point.
fn remove_unless_held(path: &Path) -> io::Result<()> {
    use io::ErrorKind::{DirectoryNotEmpty, NotFound, ResourceBusy};
    match fs::remove_dir(path) {
        Err(error) if ![DirectoryNotEmpty, NotFound, ResourceBusy].contains(&error.kind()) => {
            Err(error)
        }
        _ => Ok(()),
    }
}

/// Removes a slot's directory tree, even if an interrupted staging has left the image mounted in
/// it.
pub(crate) fn remove_folder(path: &Path) -> io::Result<()> {
    release(path)?;
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Like [`remove_slot_tree`], but preserves the files `kept`.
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

/// Unmounts an image that an interrupted staging has left mounted in the directory `path`.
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

/// The file that records the last downloaded image that was unusable on this machine.
pub(crate) const UNFIT: &str = "unfit.json";

/// All state files in `/.slots`, in the order of their removal. The last one marks the machine as
/// adopted.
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
        assert_eq!(standing(&place, "1"), SlotState::Empty, "interrupted staging leaves the slot empty");
        stage(&place, "x");
        assert_eq!(standing(&place, "1"), SlotState::Staged);
        place.note_try(Name::A, &BootId("1".into()), Starter::BootLoader).unwrap();
        assert_eq!(standing(&place, "1"), SlotState::Staged, "the boot loader is not configured yet");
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
        assert_eq!(names, 1, "no other files are left behind");
    }

    #[test]
    fn a_slot_that_the_kernel_is_to_start_is_armed_as_long_as_it_is_loaded() {
        let (_dir, place) = place();
        stage(&place, "x");
        place.note_try(Name::A, &BootId("1".into()), Starter::Kexec).unwrap();
        assert_eq!(standing(&place, "1"), SlotState::Staged, "the kernel is not loaded");
        let kernel = place.root.join("sys/kernel");
        fs::create_dir_all(&kernel).unwrap();
        fs::write(kernel.join("kexec_loaded"), "1\n").unwrap();
        assert_eq!(standing(&place, "1"), SlotState::Armed);
        let SlotState::Bad(why) = standing(&place, "2") else { panic!("a kernel loaded in a later boot does not arm the slot") };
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
        let found = place.home(Name::B).join("unrelated");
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
