//! Checks whether a machine supports image slots, and how trial boots can be started on it.

use std::{fs, io, path::Path};

use lockkeeper_boot::{
    boot_loader::{self, LoaderError, choices::Choices},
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

/// Directories that must currently be on the root file system.
const INSIDE: [&str; 3] = ["/usr", "/var", "/etc"];
/// Supported `grub-probe` results for the directories that GRUB must read (`ext2` includes ext4).
const FILE_SYSTEMS: [&str; 2] = ["ext2", "btrfs"];
const ABSTRACTIONS: [&str; 2] = ["", "lvm"];
/// The directory of GRUB's environment block.
const VARIABLES: &str = "/boot/grub";
/// The only `grub-probe` result (file system, abstraction) with which GRUB can write its
/// environment block at boot.
const WRITTEN: (&str, &str) = ("ext2", "");
const PROGRAMS: [&str; 3] = ["/usr/sbin/update-initramfs", "/usr/bin/lsinitramfs", "/usr/bin/cp"];
const PROGRAMS_OF_GRUB: [&str; 2] = ["/usr/sbin/update-grub", "/usr/sbin/grub-probe"];

/// A reason why a machine cannot be set up for image slots. `Display` includes the cause.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum Obstacle {
    #[error("it is a container ({0})")]
    Container(String),
    #[error("Secure Boot is enabled, which slots do not support yet")]
    SecureBoot,
    #[error("{0}")]
    Firmware(LoaderError),
    #[error("{0} is not installed")]
    NoProgram(&'static str),
    #[error("{0} is on a separate file system")]
    SeparateFileSystem(&'static str),
    #[error("{0} is a separate file system, but is not in /etc/fstab")]
    NotInFstab(&'static str),
    #[error("{0} is in /etc/fstab, but is not mounted")]
    NotMounted(&'static str),
    #[error("systemd-boot did not report which partition it was loaded from")]
    NoPartition,
    #[error("it was booted by {0}, not by GRUB or systemd-boot")]
    OtherLoader(String),
    #[error("the GRUB module {0} is missing: run grub-install")]
    NoModule(String),
    #[error("{MENU} cannot be read: {0}")]
    MenuUnreadable(io::Error),
    #[error("GRUB's default entry is neither the first one nor the saved one")]
    OtherDefault,
    #[error("{0} exists but was not written by lockkeeper")]
    ForeignFile(&'static str),
    #[error("{path} is neither on ext4 nor on btrfs (grub-probe: {kind:?})")]
    FileSystem { path: &'static str, kind: String },
    #[error("{path} is neither on a partition nor on an LVM volume (grub-probe: {kind:?})")]
    Device { path: &'static str, kind: String },
    #[error("{0}")]
    Probe(CommandError),
    #[error(
        "GRUB cannot write to its environment block, and slots cannot be tried by kexec either: {0}"
    )]
    NoKexec(kexec::Obstacle),
}

/// Determines how slots can be booted on trial on this machine.
///
/// # Errors
/// Returns all obstacles if the machine does not support image slots.
pub(super) async fn starter(layout: &Layout) -> Result<Starter, Vec<Obstacle>> {
    let mut against = Vec::new();
    if let Some(kind) = boot::container() {
        against.push(Obstacle::Container(kind));
    }
    against.extend(of_firmware(layout));
    missing(layout, &PROGRAMS, &mut against);
    let root = mounts::holding(layout, Path::new("/")).ok();
    for folder in INSIDE {
        if mounts::holding(layout, Path::new(folder)).ok() != root {
            against.push(Obstacle::SeparateFileSystem(folder));
        }
    }
    against.extend(not_as_in_table(layout));
    if let Choices::SystemdBoot(_) = Place::below(layout.root()).choices() {
        // systemd-boot reads only its own partition, so the root's file system and device do not
        // matter.
        if boot_loader::partition(layout).is_none() {
            against.push(Obstacle::NoPartition);
        }
        return if against.is_empty() { Ok(Starter::BootLoader) } else { Err(against) };
    }
    missing(layout, &PROGRAMS_OF_GRUB, &mut against);
    against.extend(of_grub(layout));
    for path in ["/"].into_iter().chain(OF_SLOTS).filter(|path| layout.at(path).exists()) {
        match probe(path).await {
            Ok((kind, _)) if !FILE_SYSTEMS.contains(&&*kind) => {
                against.push(Obstacle::FileSystem { path, kind });
            }
            Ok((_, between)) if !ABSTRACTIONS.contains(&&*between) => {
                against.push(Obstacle::Device { path, kind: between });
            }
            Ok(_) => {}
            Err(error) => against.push(Obstacle::Probe(error)),
        }
    }
    let starter = match probe(VARIABLES).await {
        Ok((kind, between)) if (&*kind, &*between) == WRITTEN => Starter::BootLoader,
        Ok(_) => {
            against.extend(kexec::missing(layout).map(Obstacle::NoKexec));
            Starter::Kexec
        }
        Err(error) => {
            against.push(Obstacle::Probe(error));
            Starter::default()
        }
    };
    if against.is_empty() { Ok(starter) } else { Err(against) }
}

/// Returns the file system type of `path` and the abstraction below it (such as LVM), as reported
/// by `grub-probe`.
async fn probe(path: &str) -> Result<(String, String), CommandError> {
    let ask = async |target| -> Result<String, CommandError> {
        let said = Command::new("grub-probe").args(["--target", target, path]).output().await?;
        Ok(said.trim().to_owned())
    };
    Ok((ask("fs").await?, ask("abstraction").await?))
}

fn missing(layout: &Layout, programs: &[&'static str], against: &mut Vec<Obstacle>) {
    let missing = programs.iter().filter(|program| !layout.at(program).exists());
    against.extend(missing.map(|program| Obstacle::NoProgram(program)));
}

fn of_firmware(layout: &Layout) -> Option<Obstacle> {
    match boot_loader::is_secure_boot(layout) {
        Ok(false) => None,
        Ok(true) => Some(Obstacle::SecureBoot),
        Err(why) => Some(Obstacle::Firmware(why)),
    }
}

/// Checks that `/etc/fstab` lists exactly the slot file systems that are mounted, because the
/// initrd finds them through it.
fn not_as_in_table(layout: &Layout) -> Vec<Obstacle> {
    let table = fs::read_to_string(layout.at("etc/fstab")).unwrap_or_default();
    let why = |place: &'static str| {
        let folder = Path::new(place);
        let is_mounted = mounts::holding(layout, folder).is_ok_and(|mount| mount.place == folder);
        match (is_mounted, fstab::names(&table, place)) {
            (true, false) => Some(Obstacle::NotInFstab(place)),
            (false, true) => Some(Obstacle::NotMounted(place)),
            _ => None,
        }
    };
    OF_SLOTS.into_iter().filter_map(why).collect()
}

/// Checks GRUB's installation and menu.
fn of_grub(layout: &Layout) -> Vec<Obstacle> {
    let mut against = Vec::new();
    if let Some(loader) = boot_loader::other_than_grub(layout) {
        against.push(Obstacle::OtherLoader(loader));
    }
    // GRUB needs `hashsum.mod` to detect a damaged kernel or initrd; `grub-install` puts it here.
    let platform = if boot_loader::is_uefi(layout) { "x86_64-efi" } else { "i386-pc" };
    let module = format!("/boot/grub/{platform}/hashsum.mod");
    if !layout.at(&module).exists() {
        against.push(Obstacle::NoModule(module));
    }
    match fs::read_to_string(layout.at(MENU)) {
        Err(error) => against.push(Obstacle::MenuUnreadable(error)),
        Ok(menu) if matches!(default_of(&menu), Some("0" | SAVED_ENTRY)) => {}
        Ok(_) => against.push(Obstacle::OtherDefault),
    }
    for (_, path, _) in FILES {
        let text = fs::read_to_string(layout.at(path));
        if text.is_ok_and(|text| !text.contains("lockkeeper")) {
            against.push(Obstacle::ForeignFile(path));
        }
    }
    against
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(obstacles: impl IntoIterator<Item = Obstacle>) -> Vec<String> {
        obstacles.into_iter().map(|obstacle| obstacle.to_string()).collect()
    }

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
            texts(not_as_in_table(&layout)),
            ["/.slots/a is a separate file system, but is not in /etc/fstab"]
        );
        fs::write(layout.at("etc/fstab"), "/dev/sda2 /.slots/a ext4 defaults 0 2\n").unwrap();
        assert_eq!(texts(not_as_in_table(&layout)), [""; 0]);
        fs::write(layout.at("proc/self/mountinfo"), "").unwrap();
        assert_eq!(
            texts(not_as_in_table(&layout)),
            ["/.slots/a is in /etc/fstab, but is not mounted"]
        );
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
        let all = || texts(of_firmware(&layout).into_iter().chain(of_grub(&layout)));
        assert_eq!(all(), [""; 0]);
        let variable = "sys/firmware/efi/efivars/SecureBoot-8be4df61-93ca-11d2-aa0d-00e098032b8c";
        write(variable, &[6, 0, 0, 0, 0]);
        let [why] = &all()[..] else { panic!("expected only the missing EFI module") };
        assert!(why.contains("x86_64-efi/hashsum.mod"), "{why}");
        write("boot/grub/x86_64-efi/hashsum.mod", b"");
        assert_eq!(all(), [""; 0]);
        write(variable, &[6, 0, 0, 0, 1]);
        assert_eq!(all(), [Obstacle::SecureBoot.to_string()]);
        write(FILES[2].1, b"exec tail -n +3 $0\n");
        assert!(all()[1].ends_with("was not written by lockkeeper"));
    }
}
