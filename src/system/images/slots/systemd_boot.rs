//! Boots image slots with systemd-boot. It reads only its own partition, so arming a slot copies
//! the kernel and initrd there and adds a boot entry for them.

use std::{
    fs::{self, File},
    io,
    path::PathBuf,
};

use lockkeeper_boot::{
    boot_loader::{self, boot_variables::BootVariableStore},
    trial_timer,
};
use lockkeeper_host::state_file;
use lockkeeper_image_slots::{ImageSlotName, StagedImageRecord};
use rustix::{
    fs::syncfs,
    mount::{MountFlags, UnmountFlags, mount, unmount},
};

use super::{ImageSlotError, ImageSlotRefusal, ImageSlots};
use crate::storage::{free_bytes, verified_copy};

/// lockkeeper's directory on systemd-boot's partition.
const BOOT_PARTITION_LOCKKEEPER_DIR: &str = "lockkeeper";
const SYSTEMD_BOOT_ENTRIES_DIR: &str = "loader/entries";
/// Sorts after the keys that distributions use, so that a slot's entry is never first in the menu.
const SLOT_BOOT_ENTRY_SORT_KEY: &str = "zz-lockkeeper";
/// Space on the boot partition that is left free for the distribution's own updates, in bytes.
const RESERVED_BOOT_PARTITION_BYTES: u64 = 8 * 1024 * 1024;

/// A temporary mount of systemd-boot's partition, unmounted on drop.
struct MountedBootPartition(PathBuf);

impl MountedBootPartition {
    fn flush(&self) -> io::Result<()> {
        Ok(syncfs(File::open(&self.0)?)?)
    }
}

impl Drop for MountedBootPartition {
    fn drop(&mut self) {
        if unmount(&self.0, UnmountFlags::DETACH).is_ok() {
            let _ = fs::remove_dir(&self.0);
        }
    }
}

impl ImageSlots {
    fn mount_boot_partition(&self) -> Result<MountedBootPartition, ImageSlotError> {
        let device = boot_loader::systemd_boot_partition(&self.layout);
        let device = device.ok_or(ImageSlotRefusal::NoPartition)?;
        let mount_point = self.storage.boot_partition_mount_point();
        let failed = || ImageSlotError::io(format!("mount {}", device.display()));
        fs::create_dir_all(&mount_point).map_err(failed())?;
        let flags = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
        mount(&device, &mount_point, "vfat", flags, None)
            .map_err(|error| failed()(error.into()))?;
        Ok(MountedBootPartition(mount_point))
    }

    /// Copies a slot's kernel and initrd to systemd-boot's partition and adds a boot entry. Does
    /// nothing with GRUB, which reads the slot directly.
    pub(super) fn install_systemd_boot_entry(
        &self,
        name: ImageSlotName,
        record: &StagedImageRecord,
    ) -> Result<(), ImageSlotError> {
        let BootVariableStore::SystemdBoot(_) = self.storage.boot_variables() else {
            return Ok(());
        };
        let partition = self.mount_boot_partition()?;
        let (target_dir, slot_dir) = (
            partition.0.join(BOOT_PARTITION_LOCKKEEPER_DIR).join(name.as_str()),
            self.storage.published_contents_dir(name),
        );
        let failed =
            |action: &str| ImageSlotError::io(format!("{action} systemd-boot's partition"));
        remove_if_exists(&target_dir).map_err(failed("write to"))?;
        let files = [("vmlinuz", &record.kernel), ("initrd.img", &record.initrd)];
        let mut needed = RESERVED_BOOT_PARTITION_BYTES;
        for (file, _) in files {
            needed += super::kernel::file_size(&slot_dir.join(file))?;
        }
        let free = free_bytes(&partition.0).map_err(failed("check the free space on"))?;
        if free < needed {
            return Err(ImageSlotRefusal::PartitionFull { slot: name, need: needed, free }.into());
        }
        fs::create_dir_all(&target_dir).map_err(failed("write to"))?;
        for (file, digest) in files {
            if verified_copy::copy_and_verify(&slot_dir.join(file), &target_dir.join(file))
                .map_err(failed("write to"))?
                != *digest
            {
                return Err(ImageSlotRefusal::CopyChanged { file, slot: name }.into());
            }
        }
        let cmdline = fs::read_to_string(self.layout.path_under_root("proc/cmdline"));
        let options = trial_timer::inheritable_arguments(
            &cmdline.map_err(ImageSlotError::io("read the kernel's command line"))?,
        );
        let dir = format!("/{BOOT_PARTITION_LOCKKEEPER_DIR}/{name}");
        let text = boot_loader::format_systemd_boot_entry(
            &format!("Slot {name} of lockkeeper"),
            &format!("{SLOT_BOOT_ENTRY_SORT_KEY}-{name}"),
            &format!("linux {dir}/vmlinuz\ninitrd {dir}/initrd.img"),
            &format!("{options} {} lockkeeper.slot={name}", trial_timer::slot_arguments()),
        );
        let (entries, entry) =
            (partition.0.join(SYSTEMD_BOOT_ENTRIES_DIR), self.loader_entry_id(name));
        state_file::replace_file_atomically(&entries.join(&entry), text.as_bytes(), 0o600)
            .map_err(failed("write to"))?;
        if boot_loader::first_systemd_boot_entry(&entries)
            .is_none_or(|first| ImageSlotName::from_boot_entry_id(&first).is_some())
        {
            remove_if_exists(&entries.join(&entry)).map_err(failed("write to"))?;
            return Err(ImageSlotRefusal::NotFirstInMenu.into());
        }
        partition.flush().map_err(failed("write to"))
    }

    /// Removes the slots' kernels, initrds and boot entries from systemd-boot's partition.
    pub(super) fn remove_systemd_boot_entries(&self) -> Result<(), ImageSlotError> {
        let BootVariableStore::SystemdBoot(_) = self.storage.boot_variables() else {
            return Ok(());
        };
        let partition = self.mount_boot_partition()?;
        let remove_all = || -> io::Result<()> {
            for name in ImageSlotName::ALL {
                remove_if_exists(
                    &partition.0.join(SYSTEMD_BOOT_ENTRIES_DIR).join(self.loader_entry_id(name)),
                )?;
            }
            remove_if_exists(&partition.0.join(BOOT_PARTITION_LOCKKEEPER_DIR))?;
            partition.flush()
        };
        remove_all().map_err(ImageSlotError::io("write to systemd-boot's partition"))
    }
}

/// Removes a file or a directory tree, if it exists.
fn remove_if_exists(path: &std::path::Path) -> io::Result<()> {
    let removed = if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
    match removed {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}
