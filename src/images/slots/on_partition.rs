//! Boots image slots with systemd-boot. It reads only its own partition, so arming a slot copies
//! the kernel and initrd there and adds a boot entry for them.

use std::{
    fs::{self, File},
    io,
    path::PathBuf,
};

use lockkeeper_boot::boot_loader::{self, choices::Choices};
use lockkeeper_core::images::{Name, Record};
use lockkeeper_host::state_file;
use rustix::{
    fs::{statvfs, syncfs},
    mount::{MountFlags, UnmountFlags, mount, unmount},
};

use super::{Refusal, SlotError, Slots};
use crate::storage::image;

/// lockkeeper's directory on systemd-boot's partition.
const FOLDER: &str = "lockkeeper";
const ENTRIES: &str = "loader/entries";
/// Sorts after the keys that distributions use, so that a slot's entry is never first in the menu.
const KEY: &str = "zz-lockkeeper";
/// Space on the boot partition that is left free for the distribution's own updates, in bytes.
const SPARE: u64 = 8 * 1024 * 1024;

/// A temporary mount of systemd-boot's partition, unmounted on drop.
struct Partition(PathBuf);

impl Partition {
    fn flush(&self) -> io::Result<()> {
        Ok(syncfs(File::open(&self.0)?)?)
    }
}

impl Drop for Partition {
    fn drop(&mut self) {
        if unmount(&self.0, UnmountFlags::DETACH).is_ok() {
            let _ = fs::remove_dir(&self.0);
        }
    }
}

impl Slots {
    fn partition(&self) -> Result<Partition, SlotError> {
        let device = boot_loader::partition(&self.layout);
        let device = device.ok_or(Refusal::NoPartition)?;
        let place = self.place.own_partition();
        let failed = || SlotError::io(format!("mount {}", device.display()));
        fs::create_dir_all(&place).map_err(failed())?;
        let flags = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
        mount(&device, &place, "vfat", flags, None).map_err(|error| failed()(error.into()))?;
        Ok(Partition(place))
    }

    /// Copies a slot's kernel and initrd to systemd-boot's partition and adds a boot entry. Does
    /// nothing with GRUB, which reads the slot directly.
    pub(super) fn give_to_loader(&self, name: Name, record: &Record) -> Result<(), SlotError> {
        let Choices::SystemdBoot(_) = self.place.choices() else { return Ok(()) };
        let partition = self.partition()?;
        let (folder, slot) = (partition.0.join(FOLDER).join(name.word()), self.place.folder(name));
        let failed = |what: &str| SlotError::io(format!("{what} systemd-boot's partition"));
        remove(&folder).map_err(failed("write to"))?;
        let files = [("vmlinuz", &record.kernel), ("initrd.img", &record.initrd)];
        let mut needed = SPARE;
        for (file, _) in files {
            needed += super::kernel::length(&slot.join(file))?;
        }
        let free = statvfs(&partition.0).map(|stat| stat.f_bavail.saturating_mul(stat.f_frsize));
        let free = free.map_err(|error| failed("check the free space on")(error.into()))?;
        if free < needed {
            return Err(Refusal::PartitionFull { slot: name, need: needed, free }.into());
        }
        fs::create_dir_all(&folder).map_err(failed("write to"))?;
        for (file, digest) in files {
            if image::copy(&slot.join(file), &folder.join(file)).map_err(failed("write to"))?
                != *digest
            {
                return Err(Refusal::CopyChanged { file, slot: name }.into());
            }
        }
        let started = fs::read_to_string(self.layout.at("proc/cmdline"));
        let options = options(&started.map_err(SlotError::io("read the kernel's command line"))?);
        let text = format!(
            "title Slot {name} of lockkeeper\nsort-key {KEY}-{name}\nlinux /{FOLDER}/{name}/vmlinuz\n\
             initrd /{FOLDER}/{name}/initrd.img\noptions {options} panic=10 lockkeeper.slot={name}\n"
        );
        let (entries, entry) = (partition.0.join(ENTRIES), self.entry(name));
        state_file::replace(&entries.join(&entry), text.as_bytes(), 0o600)
            .map_err(failed("write to"))?;
        if boot_loader::first_entry(&entries).is_none_or(|first| Name::of_entry(&first).is_some()) {
            remove(&entries.join(&entry)).map_err(failed("write to"))?;
            return Err(Refusal::NotFirstInMenu.into());
        }
        partition.flush().map_err(failed("write to"))
    }

    /// Removes the slots' kernels, initrds and boot entries from systemd-boot's partition.
    pub(super) fn take_from_loader(&self) -> Result<(), SlotError> {
        let Choices::SystemdBoot(_) = self.place.choices() else { return Ok(()) };
        let partition = self.partition()?;
        let taken = || -> io::Result<()> {
            for name in Name::ALL {
                remove(&partition.0.join(ENTRIES).join(self.entry(name)))?;
            }
            remove(&partition.0.join(FOLDER))?;
            partition.flush()
        };
        taken().map_err(SlotError::io("write to systemd-boot's partition"))
    }
}

/// Removes a file or a directory tree, if it exists.
fn remove(path: &std::path::Path) -> io::Result<()> {
    let removed = if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
    match removed {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Returns the running kernel's command line without the options that are specific to its boot
/// entry.
fn options(started: &str) -> String {
    let others = ["initrd=", "BOOT_IMAGE=", "panic=", "lockkeeper."];
    let is_kept = |word: &&str| !others.iter().any(|other| word.starts_with(other));
    started.split_whitespace().filter(is_kept).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slot_is_started_as_the_running_system_was() {
        let own = "initrd=\\token\\6.1\\initrd.img root=UUID=x ro quiet\n";
        let expected = "root=UUID=x ro quiet";
        assert_eq!(options(own), expected);
        let in_a_slot =
            format!("initrd=\\lockkeeper\\a\\initrd.img {expected} panic=10 lockkeeper.slot=a\n");
        assert_eq!(options(&in_a_slot), expected);
    }
}
