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

pub(crate) mod mounted_image;
mod state_files;
pub(crate) mod verified_copy;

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

pub use self::state_files::SlotAdoptionRecord;
use lockkeeper_boot::{
    boot_loader::{
        self,
        boot_variables::{BootVariable, BootVariableStore},
    },
    kexec,
};
use lockkeeper_core::time::BootId;
use lockkeeper_host::{
    layout::SLOT_RUNTIME_DIR,
    state_file::{self, StateFileError, fsync_parent_dir},
};
use lockkeeper_image_slots::{
    ImageSlotBootState, ImageSlotName, ImageSlotOnDisk, StagedImageRecord, TrialBootMethod,
};

const SLOT_FILES_SCHEMA_VERSION: u32 = 1;
/// The mount point of the base system, as seen from inside a slot.
pub(crate) const BASE_SYSTEM_MOUNT: &str = "/run/lockkeeper-slots/base";

/// The contents of `tried.json`: when and how a slot was armed for a trial boot.
#[derive(Serialize, Deserialize)]
struct TrialBootRecord {
    schema: u32,
    boot: BootId,
    #[serde(default)]
    starter: TrialBootMethod,
}

/// Locates and accesses the image slots' files, the boot loader's variables, and the initrd's
/// runtime state.
#[derive(Clone, Debug)]
pub struct SlotStorage {
    base_system: PathBuf,
    slots_dir: PathBuf,
    boot_variables: BootVariableStore,
    runtime_dir: PathBuf,
    root: PathBuf,
}

/// Returns whether the system at `root` was booted from a slot that is not confirmed yet.
pub fn is_booted_from_unconfirmed_slot(root: &Path) -> io::Result<bool> {
    let run = root.join(SLOT_RUNTIME_DIR);
    Ok(run.join("entered").try_exists()? && !run.join("confirmed").try_exists()?)
}

impl SlotStorage {
    /// Locates the slot storage of the system at `root`. Inside a slot, GRUB's files are taken from
    /// the base system, because GRUB does not read the slot's `/boot`.
    #[must_use]
    pub fn at_root(root: &Path) -> Self {
        let runtime_dir = root.join(SLOT_RUNTIME_DIR);
        let is_slot = runtime_dir.join("entered").exists();
        let base_system = if is_slot { runtime_dir.join("base") } else { root.to_owned() };
        let boot_variables = boot_loader::detect_boot_variable_store(root, &base_system);
        Self {
            slots_dir: root.join(".slots"),
            boot_variables,
            base_system,
            runtime_dir,
            root: root.to_owned(),
        }
    }

    /// Translates an absolute path of the base system into a path that is valid in the running
    /// system.
    #[must_use]
    pub fn base_system_path(&self, path: &str) -> PathBuf {
        self.base_system.join(path.trim_start_matches('/'))
    }

    /// Returns the directory that contains both slots (`/.slots`).
    #[must_use]
    pub fn slots_dir(&self) -> &Path {
        &self.slots_dir
    }

    /// Returns the boot loader variables that select the entry to boot.
    #[must_use]
    pub(crate) fn boot_variables(&self) -> &BootVariableStore {
        &self.boot_variables
    }

    /// Returns the temporary mount point for systemd-boot's partition.
    #[must_use]
    pub(crate) fn boot_partition_mount_point(&self) -> PathBuf {
        self.runtime_dir.join("partition")
    }

    /// Returns a slot's top-level directory, such as `/.slots/a`. It may be a separate file system.
    #[must_use]
    pub fn slot_dir(&self, name: ImageSlotName) -> PathBuf {
        self.slots_dir.join(name.as_str())
    }

    /// Returns the directory with a slot's published image, kernel and state.
    #[must_use]
    pub fn published_contents_dir(&self, name: ImageSlotName) -> PathBuf {
        self.slot_dir(name).join("current")
    }

    /// Returns the staging directory in which a slot's new contents are prepared.
    #[must_use]
    pub fn staging_dir(&self, name: ImageSlotName) -> PathBuf {
        self.slot_dir(name).join("partial")
    }

    fn replaced_contents_dir(&self, name: ImageSlotName) -> PathBuf {
        self.slot_dir(name).join("old")
    }

    /// Creates the directories of both slots, and returns the file system id of each
    /// (`statvfs(3)`).
    pub fn create_slot_dirs(&self) -> io::Result<[u64; 2]> {
        for name in ImageSlotName::ALL {
            let dir = self.slot_dir(name);
            fs::create_dir_all(&dir)?;
            fs::set_permissions(&dir, fs::Permissions::from_mode(0o700))?;
        }
        let [a, b] = ImageSlotName::ALL;
        Ok([self.file_system_id(a)?, self.file_system_id(b)?])
    }

    /// Returns the id of the file system that contains a slot's directory.
    pub(crate) fn file_system_id(&self, name: ImageSlotName) -> io::Result<u64> {
        Ok(statvfs(self.slot_dir(name))?.f_fsid)
    }

    /// Takes the exclusive lock for modifying slots. Fails if another process holds it.
    pub fn try_lock_for_changes(&self) -> io::Result<File> {
        let dir = File::open(&self.slots_dir)?;
        flock(&dir, FlockOperation::NonBlockingLockExclusive)?;
        Ok(dir)
    }

    /// Takes the exclusive lock for modifying slots, blocking until it is free.
    pub(crate) fn wait_for_exclusive_lock(&self) -> io::Result<File> {
        let dir = File::open(&self.slots_dir)?;
        flock(&dir, FlockOperation::LockExclusive)?;
        Ok(dir)
    }

    /// Reads the facts that are stored on disk about a slot.
    pub fn read_slot(&self, name: ImageSlotName) -> Result<ImageSlotOnDisk, StateFileError> {
        let dir = self.published_contents_dir(name);
        let record: Option<StagedImageRecord> =
            state_file::read_state_file(&dir.join("slot.json"), SLOT_FILES_SCHEMA_VERSION)?;
        let tried = self.read_trial_file(name)?;
        let trail = fs::read_to_string(dir.join("trail")).unwrap_or_default();
        Ok(ImageSlotOnDisk {
            record,
            confirmed: dir.join("good").exists(),
            boot_method: tried.as_ref().map_or_default(|tried| tried.starter),
            armed_in_boot: tried.map(|tried| tried.boot),
            initrd_log: trail.lines().map(str::to_owned).collect(),
        })
    }

    fn read_trial_file(
        &self,
        name: ImageSlotName,
    ) -> Result<Option<TrialBootRecord>, StateFileError> {
        state_file::read_state_file(
            &self.published_contents_dir(name).join("tried.json"),
            SLOT_FILES_SCHEMA_VERSION,
        )
    }

    /// Returns the slot that was armed for kexec during `boot` and has not been started yet,
    /// whether or not its kernel is loaded.
    pub(crate) fn slot_armed_for_kexec(
        &self,
        boot: &str,
    ) -> Result<Option<ImageSlotName>, StateFileError> {
        for name in ImageSlotName::ALL {
            let tried = self.read_trial_file(name)?;
            let is_armed = |tried: TrialBootRecord| {
                tried.starter == TrialBootMethod::Kexec && tried.boot.0 == boot
            };
            if tried.is_some_and(is_armed)
                && !self.published_contents_dir(name).join("trail").exists()
            {
                return Ok(Some(name));
            }
        }
        Ok(None)
    }

    /// Returns whether a kernel is loaded for kexec.
    #[must_use]
    pub(crate) fn is_kexec_kernel_loaded(&self) -> bool {
        kexec::is_kexec_kernel_loaded(&self.root)
    }

    /// Reads which slot is running and which ones the boot loader is set to start.
    pub fn read_boot_state(&self, boot: &str) -> io::Result<ImageSlotBootState> {
        let entered = fs::read_to_string(self.runtime_dir.join("entered")).unwrap_or_default();
        let slot_in = |variable| -> io::Result<_> {
            Ok(ImageSlotName::from_boot_entry_id(&self.boot_variables.get(variable)?))
        };
        let by_kexec = if self.is_kexec_kernel_loaded() {
            self.slot_armed_for_kexec(boot).map_err(io::Error::other)?
        } else {
            None
        };
        Ok(ImageSlotBootState {
            running: ImageSlotName::parse(entered.trim()),
            one_shot: slot_in(BootVariable::OneShot)?.or(by_kexec),
            default: slot_in(BootVariable::Default)?,
            damaged: slot_in(BootVariable::Damaged)?,
            boot_id: BootId(boot.to_owned()),
        })
    }

    /// Writes the checksums of kernel and initrd that GRUB verifies before it starts a slot. GRUB
    /// does not start a slot without them, so the initrd moves them away to force a fallback to the
    /// base system.
    pub(crate) fn write_grub_checksums(
        &self,
        name: ImageSlotName,
        record: &StagedImageRecord,
    ) -> io::Result<()> {
        let text = format!("{}  vmlinuz\n{}  initrd.img\n", record.kernel, record.initrd);
        state_file::replace_file_atomically(
            &self.published_contents_dir(name).join("sums"),
            text.as_bytes(),
            0o600,
        )
    }

    /// Records that the next boot will try a slot, and deletes the initrd's log of the previous
    /// trial. Must be called before the boot loader is configured.
    pub(crate) fn record_trial(
        &self,
        name: ImageSlotName,
        boot: &BootId,
        boot_method: TrialBootMethod,
    ) -> Result<(), StateFileError> {
        let dir = self.published_contents_dir(name);
        state_file::remove_state_file(&dir.join("trail"))?;
        let trial = TrialBootRecord {
            schema: SLOT_FILES_SCHEMA_VERSION,
            boot: boot.clone(),
            starter: boot_method,
        };
        state_file::write_state_file(&dir.join("tried.json"), &trial)
    }

    pub(crate) fn mark_confirmed(&self, name: ImageSlotName) -> io::Result<()> {
        state_file::replace_file_atomically(
            &self.published_contents_dir(name).join("good"),
            b"",
            0o600,
        )
    }

    /// Durably removes a slot's confirmation mark.
    pub(crate) fn unmark_confirmed(&self, name: ImageSlotName) -> io::Result<()> {
        let mark = self.published_contents_dir(name).join("good");
        match fs::remove_file(&mark) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            // Sync even if the file was already gone: its removal may not have reached the disk.
            _ => fsync_parent_dir(&mark),
        }
    }

    /// Tells the initrd's deadline timer that the slot is confirmed, so that it does not reset the
    /// machine.
    pub(crate) fn stop_confirmation_deadline_timer(&self) -> io::Result<()> {
        fs::write(self.runtime_dir.join("confirmed"), "")
    }

    /// Deletes a slot's trial record and initrd log, so that it counts as untried.
    pub(crate) fn clear_trial(&self, name: ImageSlotName) -> Result<(), StateFileError> {
        let dir = self.published_contents_dir(name);
        state_file::remove_state_file(&dir.join("tried.json"))?;
        state_file::remove_state_file(&dir.join("trail"))
    }

    /// Sets the number of seconds within which a slot must be confirmed after a trial boot.
    pub(crate) fn set_confirmation_deadline(
        &self,
        name: ImageSlotName,
        secs: u64,
    ) -> io::Result<()> {
        let path = self.published_contents_dir(name).join("deadline");
        state_file::replace_file_atomically(&path, format!("{secs}\n").as_bytes(), 0o644)
    }

    /// Removes the leftovers of interrupted staging from both slots, and creates an empty staging
    /// directory for slot `name`.
    pub fn begin_staging(&self, name: ImageSlotName) -> io::Result<PathBuf> {
        self.begin_staging_keeping_files(name, &[])
    }

    /// Like [`begin_staging`](Self::begin_staging), but preserves the files `kept` in the staging
    /// directory.
    pub(crate) fn begin_staging_keeping_files(
        &self,
        name: ImageSlotName,
        kept: &[&str],
    ) -> io::Result<PathBuf> {
        for known in ImageSlotName::ALL {
            remove_slot_tree(&self.replaced_contents_dir(known))?;
            if known != name {
                remove_slot_tree(&self.staging_dir(known))?;
            }
        }
        let partial = self.staging_dir(name);
        remove_slot_tree_except(&partial, kept)?;
        for dir in
            [partial.clone(), partial.join("rw"), partial.join("rw/upper"), partial.join("rw/work")]
        {
            fs::create_dir_all(&dir)?;
            // This becomes a system's root directory, so its mode must not depend on the umask.
            fs::set_permissions(&dir, fs::Permissions::from_mode(0o755))?;
        }
        Ok(partial)
    }

    /// Replaces a slot's contents with its staging directory. All data is synced to disk before the
    /// rename.
    pub fn publish_staging_dir(&self, name: ImageSlotName) -> io::Result<()> {
        let (current, partial, old) = (
            self.published_contents_dir(name),
            self.staging_dir(name),
            self.replaced_contents_dir(name),
        );
        syncfs(File::open(&partial)?)?;
        if current.exists() {
            fs::rename(&current, &old)?;
        }
        fs::rename(&partial, &current)?;
        fsync_parent_dir(&current)?;
        remove_slot_tree(&old)
    }

    /// Removes both slots and their state files, but no unrelated files on their file systems.
    /// `adopted.json` is removed last, because it marks that there is something to revert.
    pub fn remove_slots_and_state_files(&self) -> io::Result<()> {
        for name in ImageSlotName::ALL {
            for dir in [
                self.staging_dir(name),
                self.replaced_contents_dir(name),
                self.published_contents_dir(name),
            ] {
                remove_slot_tree(&dir)?;
            }
            remove_dir_if_unused(&self.slot_dir(name))?;
        }
        for file_name in SLOT_STATE_FILE_NAMES {
            state_file::remove_state_file(&self.slots_dir.join(file_name))
                .map_err(io::Error::other)?;
        }
        remove_dir_if_unused(&self.slots_dir)
    }

    /// Syncs the slots and the boot loader's variables to disk. GRUB reads without replaying the
    /// journal, and `/boot` may be a separate file system.
    pub fn sync_to_disk(&self) -> io::Result<()> {
        syncfs(File::open(&self.slots_dir)?)?;
        for name in ImageSlotName::ALL {
            syncfs(File::open(self.slot_dir(name))?)?;
        }
        self.boot_variables.sync_grub_env_to_disk()
    }
}

/// Returns the free space, in bytes, of the file system that contains `dir`.
pub fn free_bytes(dir: &Path) -> io::Result<u64> {
    let stat = statvfs(dir)?;
    Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
}

/// Removes a directory, unless it is not empty or is a mount point.
fn remove_dir_if_unused(path: &Path) -> io::Result<()> {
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
pub(crate) fn remove_slot_tree(path: &Path) -> io::Result<()> {
    unmount_leftover_image(path)?;
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Like [`remove_slot_tree`], but preserves the files `kept`.
fn remove_slot_tree_except(path: &Path, kept: &[&str]) -> io::Result<()> {
    if kept.is_empty() || !path.is_dir() {
        return remove_slot_tree(path);
    }
    unmount_leftover_image(path)?;
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        let is_dir = entry.file_type()?.is_dir();
        match entry.file_name().to_str() {
            Some(name) if !is_dir && kept.contains(&name) => {}
            _ if is_dir => fs::remove_dir_all(entry.path())?,
            _ => fs::remove_file(entry.path())?,
        }
    }
    Ok(())
}

/// Unmounts an image that an interrupted staging has left mounted in the directory `path`.
fn unmount_leftover_image(path: &Path) -> io::Result<()> {
    match unmount(path.join("look"), UnmountFlags::DETACH) {
        Ok(()) | Err(Errno::INVAL | Errno::NOENT | Errno::NOTDIR) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

pub(crate) const ADOPTION_RECORD_FILE_NAME: &str = "adopted.json";

pub(crate) const DENIED_IMAGES_FILE_NAME: &str = "denied.json";

pub(crate) const OFFERED_IMAGE_RECORD_FILE_NAME: &str = "offered.json";

pub(crate) const PREVIOUS_DEFAULT_SLOT_FILE_NAME: &str = "before.json";

/// The file that records the last downloaded image that was unusable on this machine.
pub(crate) const UNUSABLE_IMAGE_RECORD_FILE_NAME: &str = "unfit.json";

/// All state files in `/.slots`, in the order of their removal. The last one marks the machine as
/// adopted.
pub(crate) const SLOT_STATE_FILE_NAMES: [&str; 5] = [
    UNUSABLE_IMAGE_RECORD_FILE_NAME,
    DENIED_IMAGES_FILE_NAME,
    OFFERED_IMAGE_RECORD_FILE_NAME,
    PREVIOUS_DEFAULT_SLOT_FILE_NAME,
    ADOPTION_RECORD_FILE_NAME,
];

#[cfg(test)]
mod tests;
