//! Checks whether a machine supports image slots, and how trial boots can be started on it.

use std::{fs, io, path::Path};

use lockkeeper_boot::{
    boot_loader::{self, BootDetectionError, boot_variables::BootVariableStore},
    initrd_tool::InitrdTool,
    kexec, secure_boot,
};
use lockkeeper_host::{
    boot,
    command::{CommandError, HostCommand},
    layout::SystemPathLayout,
    mounts,
};
use lockkeeper_image_slots::{
    TrialBootMethod,
    fstab::{self, IMAGE_SLOT_MOUNT_POINTS},
};

use super::files::{
    GRUB_DEFAULT_SAVED_VALUE, GRUB_MENU_PATH, all_support_files, grub_default_entry,
};
use crate::storage::SlotStorage;

/// Directories that must currently be on the root file system.
const DIRS_REQUIRED_ON_ROOT_FS: [&str; 3] = ["/usr", "/var", "/etc"];
/// Supported `grub-probe` results for the directories that GRUB must read (`ext2` includes ext4).
const GRUB_READABLE_FILE_SYSTEMS: [&str; 2] = ["ext2", "btrfs"];
const SUPPORTED_GRUB_ABSTRACTIONS: [&str; 2] = ["", "lvm"];
const REQUIRED_GRUB_PROGRAMS: [&str; 2] = ["/usr/sbin/update-grub", "/usr/sbin/grub-probe"];

/// A reason why a machine cannot be set up for image slots. `Display` includes the cause.
#[derive(Debug, thiserror::Error)]
pub enum SlotAdoptionObstacle {
    #[error("it is a container ({0})")]
    Container(String),
    #[error("Secure Boot is enabled, and checking an image's kernel needs the package {0}")]
    NoSecureBootTool(&'static str),
    #[error("Secure Boot is enabled, which slots support with GRUB, but not with systemd-boot")]
    SecureBootWithoutGrub,
    #[error("{0}")]
    Firmware(BootDetectionError),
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
    #[error("{GRUB_MENU_PATH} cannot be read: {0}")]
    MenuUnreadable(io::Error),
    #[error("GRUB's default entry is neither the first one nor the saved one")]
    OtherDefault,
    #[error("{0} exists but was not written by lockkeeper")]
    ForeignFile(&'static str),
    #[error("{path} is neither on ext4 nor on btrfs (grub-probe: {kind:?})")]
    UnsupportedFileSystem { path: &'static str, kind: String },
    #[error("{path} is neither on a partition nor on an LVM volume (grub-probe: {kind:?})")]
    UnsupportedDevice { path: &'static str, kind: String },
    #[error("{0}")]
    Probe(CommandError),
    #[error(
        "GRUB cannot write to its environment block, and slots cannot be tried by kexec either: {0}"
    )]
    NoKexec(kexec::HostKexecObstacle),
}

/// Determines how slots can be booted on trial on this machine.
///
/// # Errors
/// Returns all obstacles if the machine does not support image slots.
pub(super) async fn detect_trial_boot_method(
    layout: &SystemPathLayout,
) -> Result<TrialBootMethod, Vec<SlotAdoptionObstacle>> {
    let mut obstacles = Vec::new();
    if let Some(kind) = boot::enclosing_container_type() {
        obstacles.push(SlotAdoptionObstacle::Container(kind));
    }
    obstacles.extend(firmware_obstacle(layout));
    add_missing_program_obstacles(
        layout,
        &InitrdTool::detect(layout.root()).programs(),
        &mut obstacles,
    );
    let root = mounts::mount_containing(layout, Path::new("/")).ok();
    for dir in DIRS_REQUIRED_ON_ROOT_FS {
        if mounts::mount_containing(layout, Path::new(dir)).ok() != root {
            obstacles.push(SlotAdoptionObstacle::SeparateFileSystem(dir));
        }
    }
    obstacles.extend(fstab_obstacles(layout));
    if let BootVariableStore::SystemdBoot(_) = SlotStorage::at_root(layout.root()).boot_variables()
    {
        // systemd-boot reads only its own partition, so the root's file system and device do not
        // matter.
        if boot_loader::systemd_boot_partition(layout).is_none() {
            obstacles.push(SlotAdoptionObstacle::NoPartition);
        }
        return if obstacles.is_empty() { Ok(TrialBootMethod::BootLoader) } else { Err(obstacles) };
    }
    add_missing_program_obstacles(layout, &REQUIRED_GRUB_PROGRAMS, &mut obstacles);
    obstacles.extend(grub_obstacles(layout));
    for path in ["/"]
        .into_iter()
        .chain(IMAGE_SLOT_MOUNT_POINTS)
        .filter(|path| layout.path_under_root(path).exists())
    {
        match grub_probe(path).await {
            Ok((kind, _)) if !GRUB_READABLE_FILE_SYSTEMS.contains(&&*kind) => {
                obstacles.push(SlotAdoptionObstacle::UnsupportedFileSystem { path, kind });
            }
            Ok((_, abstraction)) if !SUPPORTED_GRUB_ABSTRACTIONS.contains(&&*abstraction) => {
                obstacles.push(SlotAdoptionObstacle::UnsupportedDevice { path, kind: abstraction });
            }
            Ok(_) => {}
            Err(error) => obstacles.push(SlotAdoptionObstacle::Probe(error)),
        }
    }
    let boot_method = if boot_loader::find_unwritable_grub_storage(layout).is_none() {
        TrialBootMethod::BootLoader
    } else {
        obstacles
            .extend(kexec::missing_kexec_prerequisite(layout).map(SlotAdoptionObstacle::NoKexec));
        TrialBootMethod::Kexec
    };
    if obstacles.is_empty() { Ok(boot_method) } else { Err(obstacles) }
}

/// Returns the file system type of `path` and the abstraction below it (such as LVM), as reported
/// by `grub-probe`.
async fn grub_probe(path: &str) -> Result<(String, String), CommandError> {
    let query = async |target| -> Result<String, CommandError> {
        let output =
            HostCommand::new("grub-probe").args(["--target", target, path]).output().await?;
        Ok(output.trim().to_owned())
    };
    Ok((query("fs").await?, query("abstraction").await?))
}

fn add_missing_program_obstacles(
    layout: &SystemPathLayout,
    programs: &[&'static str],
    obstacles: &mut Vec<SlotAdoptionObstacle>,
) {
    let missing = programs.iter().filter(|program| !layout.path_under_root(program).exists());
    obstacles.extend(missing.map(|program| SlotAdoptionObstacle::NoProgram(program)));
}

fn firmware_obstacle(layout: &SystemPathLayout) -> Option<SlotAdoptionObstacle> {
    match boot_loader::is_secure_boot_enabled(layout) {
        Ok(false) => None,
        Ok(true) if boot_loader::non_grub_loader_name(layout).is_some() => {
            Some(SlotAdoptionObstacle::SecureBootWithoutGrub)
        }
        Ok(true) => {
            secure_boot::find_missing_package(layout).map(SlotAdoptionObstacle::NoSecureBootTool)
        }
        Err(why) => Some(SlotAdoptionObstacle::Firmware(why)),
    }
}

/// Checks that `/etc/fstab` lists exactly the slot file systems that are mounted, because the
/// initrd finds them through it.
fn fstab_obstacles(layout: &SystemPathLayout) -> Vec<SlotAdoptionObstacle> {
    let table = fs::read_to_string(layout.path_under_root("etc/fstab")).unwrap_or_default();
    let check = |mount_point: &'static str| {
        let dir = Path::new(mount_point);
        let is_mounted =
            mounts::mount_containing(layout, dir).is_ok_and(|mount| mount.mount_point == dir);
        match (is_mounted, fstab::fstab_has_mount_point(&table, mount_point)) {
            (true, false) => Some(SlotAdoptionObstacle::NotInFstab(mount_point)),
            (false, true) => Some(SlotAdoptionObstacle::NotMounted(mount_point)),
            _ => None,
        }
    };
    IMAGE_SLOT_MOUNT_POINTS.into_iter().filter_map(check).collect()
}

/// Checks GRUB's installation and menu.
fn grub_obstacles(layout: &SystemPathLayout) -> Vec<SlotAdoptionObstacle> {
    let mut obstacles = Vec::new();
    if let Some(loader) = boot_loader::non_grub_loader_name(layout) {
        obstacles.push(SlotAdoptionObstacle::OtherLoader(loader));
    }
    // GRUB needs `hashsum.mod` to detect a damaged kernel or initrd; `grub-install` puts it here.
    let efi = if cfg!(target_arch = "aarch64") { "arm64-efi" } else { "x86_64-efi" };
    let platform = if boot_loader::was_booted_by_uefi(layout) { efi } else { "i386-pc" };
    let module = format!("/boot/grub/{platform}/hashsum.mod");
    if !layout.path_under_root(&module).exists() {
        obstacles.push(SlotAdoptionObstacle::NoModule(module));
    }
    match fs::read_to_string(layout.path_under_root(GRUB_MENU_PATH)) {
        Err(error) => obstacles.push(SlotAdoptionObstacle::MenuUnreadable(error)),
        Ok(menu) if matches!(grub_default_entry(&menu), Some("0" | GRUB_DEFAULT_SAVED_VALUE)) => {}
        Ok(_) => obstacles.push(SlotAdoptionObstacle::OtherDefault),
    }
    for path in all_support_files().map(|file| file.path) {
        let text = fs::read_to_string(layout.path_under_root(path));
        if text.is_ok_and(|text| !text.contains("lockkeeper")) {
            obstacles.push(SlotAdoptionObstacle::ForeignFile(path));
        }
    }
    obstacles
}

#[cfg(test)]
mod tests {
    use super::*;

    fn obstacle_messages(obstacles: impl IntoIterator<Item = SlotAdoptionObstacle>) -> Vec<String> {
        obstacles.into_iter().map(|obstacle| obstacle.to_string()).collect()
    }

    #[test]
    fn slot_file_systems_must_be_mounted_and_in_fstab() {
        let dir = tempfile::tempdir().unwrap();
        let layout =
            SystemPathLayout::for_root_dir(dir.path(), dir.path(), Path::new("/nowhere/apt.conf"));
        fs::create_dir_all(layout.path_under_root("proc/self")).unwrap();
        fs::create_dir(layout.path_under_root("etc")).unwrap();
        let mounts =
            "1 0 8:1 / / rw - ext4 /dev/sda1 rw\n2 1 8:2 / /.slots/a rw - ext4 /dev/sda2 rw\n";
        fs::write(layout.path_under_root("proc/self/mountinfo"), mounts).unwrap();
        assert_eq!(
            obstacle_messages(fstab_obstacles(&layout)),
            ["/.slots/a is a separate file system, but is not in /etc/fstab"]
        );
        fs::write(layout.path_under_root("etc/fstab"), "/dev/sda2 /.slots/a ext4 defaults 0 2\n")
            .unwrap();
        assert_eq!(obstacle_messages(fstab_obstacles(&layout)), [""; 0]);
        fs::write(layout.path_under_root("proc/self/mountinfo"), "").unwrap();
        assert_eq!(
            obstacle_messages(fstab_obstacles(&layout)),
            ["/.slots/a is in /etc/fstab, but is not mounted"]
        );
    }

    #[test]
    fn missing_tools_missing_grub_module_and_foreign_files_are_obstacles() {
        let dir = tempfile::tempdir().unwrap();
        let layout =
            SystemPathLayout::for_root_dir(dir.path(), dir.path(), Path::new("/nowhere/apt.conf"));
        let write = |path: &str, content: &[u8]| {
            let path = layout.path_under_root(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
        };
        write(
            GRUB_MENU_PATH,
            include_bytes!("../../../../tests/fixtures/kernel/debian-12/grub.cfg"),
        );
        write("boot/grub/i386-pc/hashsum.mod", b"");
        let all = || {
            obstacle_messages(firmware_obstacle(&layout).into_iter().chain(grub_obstacles(&layout)))
        };
        assert_eq!(all(), [""; 0]);
        let variable = "sys/firmware/efi/efivars/SecureBoot-8be4df61-93ca-11d2-aa0d-00e098032b8c";
        write(variable, &[6, 0, 0, 0, 0]);
        let [why] = &all()[..] else { panic!("expected only the missing EFI module") };
        let module = match std::env::consts::ARCH {
            "aarch64" => "boot/grub/arm64-efi/hashsum.mod",
            _ => "boot/grub/x86_64-efi/hashsum.mod",
        };
        assert!(why.contains(module), "{why}");
        write(module, b"");
        assert_eq!(all(), [""; 0]);
        write(variable, &[6, 0, 0, 0, 1]);
        write("usr/bin/mokutil", b"");
        assert_eq!(all(), [SlotAdoptionObstacle::NoSecureBootTool("sbsigntool").to_string()]);
        write("usr/bin/sbverify", b"");
        write("etc/grub.d/42_lockkeeper_slots", b"exec tail -n +3 $0\n");
        assert!(all()[0].ends_with("was not written by lockkeeper"));
        let loader = "\x06\0\0\0s\0d\0-\0b\0o\0o\0t\0";
        write(
            "sys/firmware/efi/efivars/LoaderInfo-4a67b082-0a4c-41cf-b6c7-440b29bb8c4f",
            loader.as_bytes(),
        );
        assert_eq!(all()[0], SlotAdoptionObstacle::SecureBootWithoutGrub.to_string());
    }
}
