//! What speaks against slots on a machine.

use std::{fs, path::Path};

use lockkeeper_boot::{
    boot_loader::{self, choices::Choices},
    kexec,
};
use lockkeeper_core::images::{
    Starter,
    fstab::{self, OF_SLOTS},
};
use lockkeeper_host::{
    boot,
    command::{Command, CommandError},
    layout::Layout,
    mounts,
};

use super::files::{FILES, MENU, SAVED_ENTRY, default_of};
use crate::storage::Place;

/// All of it has to lie in the root file system for now.
const INSIDE: [&str; 3] = ["/usr", "/var", "/etc"];
/// Of what GRUB has to read, what `grub-probe` may say.
const FILE_SYSTEMS: [&str; 2] = ["ext2", "btrfs"];
const ABSTRACTIONS: [&str; 2] = ["", "lvm"];
/// Where GRUB's variables are. It writes them only on such a file system, with nothing in between.
const VARIABLES: &str = "/boot/grub";
const WRITTEN: (&str, &str) = ("ext2", "");
const SECURE_BOOT: &str = "Secure Boot is on, with which slots are not tried yet";
const PROGRAMS: [&str; 3] = ["/usr/sbin/update-initramfs", "/usr/bin/lsinitramfs", "/usr/bin/cp"];
const PROGRAMS_OF_GRUB: [&str; 2] = ["/usr/sbin/update-grub", "/usr/sbin/grub-probe"];

/// Who can start slots on a machine.
///
/// # Errors
/// With each obstacle, in words.
pub(super) async fn starter(layout: &Layout) -> Result<Starter, Vec<String>> {
    let mut against = Vec::new();
    if let Some(kind) = boot::container() {
        against.push(format!("it is a container ({kind})"));
    }
    against.extend(of_firmware(layout));
    missing(layout, &PROGRAMS, &mut against);
    let root = mounts::holding(layout, Path::new("/")).ok();
    for folder in INSIDE {
        if mounts::holding(layout, Path::new(folder)).ok() != root {
            against.push(format!("{folder} is a file system of its own"));
        }
    }
    against.extend(not_as_in_table(layout));
    if let Choices::SystemdBoot(_) = Place::below(layout.root()).choices() {
        // It reads its own partition only, so it does not matter to it what the root lies on.
        if boot_loader::partition(layout).is_none() {
            against.push("systemd-boot has not said which partition is its own".to_owned());
        }
        return if against.is_empty() { Ok(Starter::BootLoader) } else { Err(against) };
    }
    missing(layout, &PROGRAMS_OF_GRUB, &mut against);
    against.extend(of_grub(layout));
    for path in ["/"].into_iter().chain(OF_SLOTS).filter(|path| layout.at(path).exists()) {
        match probe(path).await {
            Ok((kind, _)) if !FILE_SYSTEMS.contains(&&*kind) => {
                against
                    .push(format!("{path} is neither on ext4 nor on btrfs (grub-probe: {kind:?})"));
            }
            Ok((_, between)) if !ABSTRACTIONS.contains(&&*between) => against.push(format!(
                "{path} is neither on a partition nor on a volume of LVM (grub-probe: {between:?})"
            )),
            Ok(_) => {}
            Err(error) => against.push(error.to_string()),
        }
    }
    let starter = match probe(VARIABLES).await {
        Ok((kind, between)) if (&*kind, &*between) == WRITTEN => Starter::BootLoader,
        Ok(_) => {
            let why = "GRUB writes nothing where its variables are, and slots are not to be tried by kexec";
            against.extend(kexec::missing(layout).map(|missing| format!("{why}: {missing}")));
            Starter::Kexec
        }
        Err(error) => {
            against.push(error.to_string());
            Starter::default()
        }
    };
    if against.is_empty() { Ok(starter) } else { Err(against) }
}

/// The kind of a folder's file system, and what lies between it and the disk, in GRUB's words.
async fn probe(path: &str) -> Result<(String, String), CommandError> {
    let ask = async |target| -> Result<String, CommandError> {
        let said = Command::new("grub-probe").args(["--target", target, path]).output().await?;
        Ok(said.trim().to_owned())
    };
    Ok((ask("fs").await?, ask("abstraction").await?))
}

fn missing(layout: &Layout, programs: &[&str], against: &mut Vec<String>) {
    let missing = programs.iter().filter(|program| !layout.at(program).exists());
    against.extend(missing.map(|program| format!("{program} is not there")));
}

fn of_firmware(layout: &Layout) -> Option<String> {
    match boot_loader::is_secure_boot(layout) {
        Ok(false) => None,
        Ok(true) => Some(SECURE_BOOT.to_owned()),
        Err(why) => Some(why),
    }
}

/// The initrd finds the slots' own file systems by the machine's table: that has to have those that are mounted,
/// and no others.
fn not_as_in_table(layout: &Layout) -> Vec<String> {
    let table = fs::read_to_string(layout.at("etc/fstab")).unwrap_or_default();
    let why = |place: &str| {
        let folder = Path::new(place);
        let is_mounted = mounts::holding(layout, folder).is_ok_and(|mount| mount.place == folder);
        match (is_mounted, fstab::names(&table, place)) {
            (true, false) => {
                Some(format!("{place} is a file system of its own, and not in /etc/fstab"))
            }
            (false, true) => Some(format!("{place} is in /etc/fstab, and not mounted")),
            _ => None,
        }
    };
    OF_SLOTS.into_iter().filter_map(why).collect()
}

/// What can be read of GRUB and its menu.
fn of_grub(layout: &Layout) -> Vec<String> {
    let mut against = Vec::new();
    if let Some(loader) = boot_loader::other_than_grub(layout) {
        against.push(format!("{loader} has started it, neither GRUB nor systemd-boot"));
    }
    // GRUB's module that tells a damaged file, where `grub-install` puts it.
    let platform = if boot_loader::is_uefi(layout) { "x86_64-efi" } else { "i386-pc" };
    let module = format!("/boot/grub/{platform}/hashsum.mod");
    if !layout.at(&module).exists() {
        against.push(format!("GRUB's module {module} is not there: grub-install puts it there"));
    }
    match fs::read_to_string(layout.at(MENU)) {
        Err(error) => against.push(format!("{MENU} cannot be read: {error}")),
        Ok(menu) if matches!(default_of(&menu), Some("0" | SAVED_ENTRY)) => {}
        Ok(_) => against
            .push("GRUB's default entry is neither the first one nor the saved one".to_owned()),
    }
    for (_, path, _) in FILES {
        let text = fs::read_to_string(layout.at(path));
        if text.is_ok_and(|text| !text.contains("lockkeeper")) {
            against.push(format!("{path} is not ours"));
        }
    }
    against
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_systems_of_slots_have_to_be_in_the_machines_table() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::rooted(dir.path(), dir.path(), Path::new("/nowhere/apt.conf"));
        fs::create_dir_all(layout.at("proc/self")).unwrap();
        fs::create_dir(layout.at("etc")).unwrap();
        let mounts =
            "1 0 8:1 / / rw - ext4 /dev/sda1 rw\n2 1 8:2 / /.slots/a rw - ext4 /dev/sda2 rw\n";
        fs::write(layout.at("proc/self/mountinfo"), mounts).unwrap();
        assert_eq!(
            not_as_in_table(&layout),
            ["/.slots/a is a file system of its own, and not in /etc/fstab"]
        );
        fs::write(layout.at("etc/fstab"), "/dev/sda2 /.slots/a ext4 defaults 0 2\n").unwrap();
        assert_eq!(not_as_in_table(&layout), [""; 0]);
        fs::write(layout.at("proc/self/mountinfo"), "").unwrap();
        assert_eq!(not_as_in_table(&layout), ["/.slots/a is in /etc/fstab, and not mounted"]);
    }

    #[test]
    fn firmware_loader_and_menu_are_looked_at() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::rooted(dir.path(), dir.path(), Path::new("/nowhere/apt.conf"));
        let write = |path: &str, content: &[u8]| {
            let path = layout.at(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
        };
        write(MENU, include_bytes!("../../../tests/fixtures/kernel/debian-12/grub.cfg"));
        write("boot/grub/i386-pc/hashsum.mod", b"");
        let all = || [of_firmware(&layout).into_iter().collect(), of_grub(&layout)].concat();
        assert_eq!(all(), [""; 0]);
        let variable = "sys/firmware/efi/efivars/SecureBoot-8be4df61-93ca-11d2-aa0d-00e098032b8c";
        write(variable, &[6, 0, 0, 0, 0]);
        let [why] = &all()[..] else { panic!("the other GRUB is not there") };
        assert!(why.contains("x86_64-efi/hashsum.mod"), "{why}");
        write("boot/grub/x86_64-efi/hashsum.mod", b"");
        assert_eq!(all(), [""; 0]);
        write(variable, &[6, 0, 0, 0, 1]);
        assert_eq!(all(), [SECURE_BOOT]);
        write(FILES[2].1, b"exec tail -n +3 $0\n");
        assert!(all()[1].ends_with("is not ours"));
    }
}
