//! What speaks against slots on a machine.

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

/// All of it has to lie in the root file system for now.
const INSIDE: [&str; 3] = ["/usr", "/var", "/etc"];
/// Of what GRUB has to read, what `grub-probe` may say.
const FILE_SYSTEMS: [&str; 2] = ["ext2", "btrfs"];
const ABSTRACTIONS: [&str; 2] = ["", "lvm"];
/// Where GRUB's variables are. It writes them only on such a file system, with nothing in between.
const VARIABLES: &str = "/boot/grub";
const WRITTEN: (&str, &str) = ("ext2", "");
const PROGRAMS: [&str; 3] = ["/usr/sbin/update-initramfs", "/usr/bin/lsinitramfs", "/usr/bin/cp"];
const PROGRAMS_OF_GRUB: [&str; 2] = ["/usr/sbin/update-grub", "/usr/sbin/grub-probe"];

/// Why a machine cannot have slots. `Display` includes the cause.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum Obstacle {
    #[error("it is a container ({0})")]
    Container(String),
    #[error("Secure Boot is on, with which slots are not tried yet")]
    SecureBoot,
    #[error("{0}")]
    Firmware(LoaderError),
    #[error("{0} is not there")]
    NoProgram(&'static str),
    #[error("{0} is a file system of its own")]
    SeparateFileSystem(&'static str),
    #[error("{0} is a file system of its own, and not in /etc/fstab")]
    NotInFstab(&'static str),
    #[error("{0} is in /etc/fstab, and not mounted")]
    NotMounted(&'static str),
    #[error("systemd-boot has not said which partition is its own")]
    NoPartition,
    #[error("{0} has started it, neither GRUB nor systemd-boot")]
    OtherLoader(String),
    #[error("GRUB's module {0} is not there: grub-install puts it there")]
    NoModule(String),
    #[error("{MENU} cannot be read: {0}")]
    MenuUnreadable(io::Error),
    #[error("GRUB's default entry is neither the first one nor the saved one")]
    OtherDefault,
    #[error("{0} is not ours")]
    ForeignFile(&'static str),
    #[error("{path} is neither on ext4 nor on btrfs (grub-probe: {kind:?})")]
    FileSystem { path: &'static str, kind: String },
    #[error("{path} is neither on a partition nor on a volume of LVM (grub-probe: {kind:?})")]
    Device { path: &'static str, kind: String },
    #[error("{0}")]
    Probe(CommandError),
    #[error(
        "GRUB writes nothing where its variables are, and slots are not to be tried by kexec: {0}"
    )]
    NoKexec(kexec::Obstacle),
}

/// Who can start slots on a machine.
///
/// # Errors
/// With each obstacle.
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
        // It reads its own partition only, so it does not matter to it what the root lies on.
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

/// The kind of a folder's file system, and what lies between it and the disk, in GRUB's words.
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

/// The initrd finds the slots' own file systems by the machine's table: that has to have those that are mounted,
/// and no others.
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

/// What can be read of GRUB and its menu.
fn of_grub(layout: &Layout) -> Vec<Obstacle> {
    let mut against = Vec::new();
    if let Some(loader) = boot_loader::other_than_grub(layout) {
        against.push(Obstacle::OtherLoader(loader));
    }
    // GRUB's module that tells a damaged file, where `grub-install` puts it.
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
            ["/.slots/a is a file system of its own, and not in /etc/fstab"]
        );
        fs::write(layout.at("etc/fstab"), "/dev/sda2 /.slots/a ext4 defaults 0 2\n").unwrap();
        assert_eq!(texts(not_as_in_table(&layout)), [""; 0]);
        fs::write(layout.at("proc/self/mountinfo"), "").unwrap();
        assert_eq!(
            texts(not_as_in_table(&layout)),
            ["/.slots/a is in /etc/fstab, and not mounted"]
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
        let [why] = &all()[..] else { panic!("the other GRUB is not there") };
        assert!(why.contains("x86_64-efi/hashsum.mod"), "{why}");
        write("boot/grub/x86_64-efi/hashsum.mod", b"");
        assert_eq!(all(), [""; 0]);
        write(variable, &[6, 0, 0, 0, 1]);
        assert_eq!(all(), [Obstacle::SecureBoot.to_string()]);
        write(FILES[2].1, b"exec tail -n +3 $0\n");
        assert!(all()[1].ends_with("is not ours"));
    }
}
