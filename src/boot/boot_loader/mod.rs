//! Determines what GRUB or systemd-boot will start next by parsing its files. Nothing is executed,
//! and a configuration that is not fully understood yields no result rather than a guess.

use std::{
    fs,
    path::{Component, Path, PathBuf},
};

use lockkeeper_host::{layout::Layout, mounts, trust::trusted_file};

pub use self::error::LoaderError;
use self::{
    choices::Choices,
    systemd_boot::Said,
    variables::{VENDOR, decoded},
};

pub mod choices;
mod error;
mod grub;
mod grub_entry;
pub(crate) mod grub_env;
mod grub_line;
mod systemd_boot;
mod variables;

/// The possible mount points of the EFI system partition or the boot loader's partition.
const PARTITIONS: [&str; 3] = ["efi", "boot", "boot/efi"];
/// The mount point of efivarfs.
const VARIABLES: &str = "sys/firmware/efi/efivars";
/// The vendor GUID of the global UEFI variables, such as `BootNext` and `SecureBoot`.
const FIRMWARE: &str = "8be4df61-93ca-11d2-aa0d-00e098032b8c";

/// The sysctl that identifies the boot loader that started the kernel (x86 only). The low four bits
/// are the loader's version.
pub(crate) const LOADER_TYPE: &str = "proc/sys/kernel/bootloader_type";
const SYSLINUX: u32 = 3;

/// The kernel, initrd and command line that the boot loader would start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Start {
    pub kernel: PathBuf,
    pub initrd: PathBuf,
    pub options: String,
}

/// Returns the kernel, initrd and command line of the next boot. Fails if users other than root can
/// modify the kernel or initrd.
pub fn next_start(layout: &Layout) -> Result<Start, LoaderError> {
    match variable(layout, "LoaderInfo") {
        Some(loader) if loader.starts_with("systemd-boot") => start_of_systemd_boot(layout),
        Some(loader) if !loader.starts_with("GRUB") => Err(LoaderError::UnknownLoader(loader)),
        None if !looks_like_grub(layout) => Err(LoaderError::NotGrub),
        _ => start_of_grub(layout),
    }
}

/// Returns whether the kernel was probably started by GRUB, which puts `BOOT_IMAGE=` first on the
/// command line. SYSLINUX does so too, but has its own loader type (the kernel's
/// `Documentation/arch/x86/boot.rst`).
fn looks_like_grub(layout: &Layout) -> bool {
    let read = |path: &str| fs::read_to_string(layout.at(path)).unwrap_or_default();
    let kind = read(LOADER_TYPE).trim().parse::<u32>().ok();
    read("proc/cmdline").starts_with("BOOT_IMAGE=") && kind.is_none_or(|kind| kind >> 4 != SYSLINUX)
}

fn start_of_grub(layout: &Layout) -> Result<Start, LoaderError> {
    if layout.at("boot/grub/custom.cfg").exists() {
        return Err(LoaderError::GrubCustomMenu);
    }
    let (menu, variables) = grub_files(layout).ok_or(LoaderError::GrubMenuUnreadable)?;
    let grub_entry::Start { kernel, initrd, options, file_system } =
        grub::start(&menu, &variables)?;
    let on = ("ID_FS_UUID", &*file_system);
    let file = |named: &str| locate(layout, Path::new("/boot"), on, named);
    Ok(Start { kernel: file(&kernel)?, initrd: file(&initrd)?, options })
}

fn start_of_systemd_boot(layout: &Layout) -> Result<Start, LoaderError> {
    let partition = variable(layout, "LoaderDevicePartUUID");
    let partition = partition.ok_or(LoaderError::NoPartition)?;
    let files = place_of_systemd_boot(layout)
        .and_then(|place| Some((place, systemd_boot_files(layout, place)?)));
    let (place, (entries, said)) = files.ok_or(LoaderError::EntriesUnreadable)?;
    let systemd_boot::Start { kernel, initrd, options } = systemd_boot::start(&entries, &said)?;
    let (partition, place) = (partition.to_lowercase(), Path::new("/").join(place));
    let on = ("ID_PART_ENTRY_UUID", &*partition);
    let file = |named: &str| locate(layout, &place, on, named);
    Ok(Start { kernel: file(&kernel)?, initrd: file(&initrd)?, options })
}

/// Translates `loader_path`, a path as the boot loader sees it, into a file below `dir`.
/// `file_system_property` is a udev property and value that identify the file system from which the
/// loader reads.
fn locate(
    layout: &Layout,
    folder: &Path,
    on: (&str, &str),
    named: &str,
) -> Result<PathBuf, LoaderError> {
    let other = || LoaderError::Elsewhere { file: named.to_owned(), directory: folder.to_owned() };
    let mount = |path: &Path| mounts::holding(layout, path).map_err(LoaderError::MountTable);
    let held = mount(folder)?;
    let plain = |part: Component<'_>| matches!(part, Component::RootDir | Component::Normal(_));
    let rest = held.inside(folder).and_then(|inside| {
        Path::new(named).strip_prefix(inside).ok().filter(|rest| rest.components().all(plain))
    });
    let path = folder.join(rest.ok_or_else(other)?);
    if held.property(layout, on.0).as_deref() != Some(on.1) || mount(&path)? != held {
        return Err(other());
    }
    Ok(trusted_file(layout.root(), &path)?)
}

/// A pending request to the firmware, which a kexec would skip.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum FirmwareRequest {
    #[error("the firmware has a one-shot boot entry set (BootNext)")]
    BootNext,
    #[error("a firmware action is requested for the next boot (OsIndications)")]
    OsIndications,
}

/// Returns the request that the firmware is due to handle on the next boot, if any.
#[must_use]
pub(crate) fn asked_of_firmware(layout: &Layout) -> Option<FirmwareRequest> {
    let read = |name: &str| {
        let folder = layout.at(VARIABLES);
        fs::read(folder.join(format!("{name}-{FIRMWARE}"))).ok()
    };
    if read("BootNext").is_some() {
        return Some(FirmwareRequest::BootNext);
    }
    // An efivarfs file starts with four bytes of attributes.
    let wishes = read("OsIndications")?;
    let any = wishes.get(4..).is_none_or(|bits| bits.iter().any(|bits| *bits != 0));
    any.then_some(FirmwareRequest::OsIndications)
}

/// Returns whether the machine booted through UEFI rather than BIOS.
#[must_use]
pub fn is_uefi(layout: &Layout) -> bool {
    layout.at("sys/firmware/efi").exists()
}

/// Returns whether Secure Boot is enabled.
///
/// # Errors
/// If the machine uses UEFI but efivarfs is not mounted.
pub fn is_secure_boot(layout: &Layout) -> Result<bool, LoaderError> {
    let folder = layout.at(VARIABLES);
    let is_read = fs::read_dir(&folder).is_ok_and(|mut all| all.next().is_some());
    if is_uefi(layout) && !is_read {
        return Err(LoaderError::NoEfivars);
    }
    // The value follows four bytes of attributes. Firmware without this variable does not support
    // Secure Boot.
    let value = fs::read(folder.join(format!("SecureBoot-{FIRMWARE}")));
    Ok(value.is_ok_and(|value| value.get(4) != Some(&0)))
}

/// Returns the variable store of the boot loader that started the system at `root`. `base_system`
/// is the root directory that contains GRUB's files.
#[must_use]
pub fn choices(root: &Path, own: &Path) -> Choices {
    let loader = variable_below(root, "LoaderInfo");
    if loader.is_some_and(|loader| loader.starts_with("systemd-boot")) {
        Choices::SystemdBoot(root.join(VARIABLES))
    } else {
        Choices::Grub(own.join("boot/grub/grubenv"))
    }
}

/// Returns the udev device path of systemd-boot's partition, if systemd-boot has reported it.
#[must_use]
pub fn partition(layout: &Layout) -> Option<PathBuf> {
    let id = variable(layout, "LoaderDevicePartUUID")?.to_lowercase();
    let is_plain = id.chars().all(|letter| letter.is_ascii_hexdigit() || letter == '-');
    is_plain.then(|| Path::new("/dev/disk/by-partuuid").join(id))
}

/// Returns the file name of the first entry in systemd-boot's menu, which boots if no default is
/// set.
#[must_use]
pub fn first_entry(entries_folder: &Path) -> Option<String> {
    systemd_boot::first(&entries(entries_folder)?)
}

/// Returns the name that the boot loader reported in `LoaderInfo`, unless it is GRUB.
#[must_use]
pub fn other_than_grub(layout: &Layout) -> Option<String> {
    variable(layout, "LoaderInfo").filter(|loader| !loader.starts_with("GRUB"))
}

/// Returns the release of the kernel that the next boot will start, if it can be determined.
/// Supports systemd-boot with plain entries, and GRUB with a menu generated by `grub-mkconfig`.
#[must_use]
pub fn next_kernel(layout: &Layout) -> Option<String> {
    match variable(layout, "LoaderInfo") {
        Some(loader) if loader.starts_with("systemd-boot") => of_systemd_boot(layout),
        Some(loader) if !loader.starts_with("GRUB") => None,
        _ => of_grub(layout),
    }
}

fn of_grub(layout: &Layout) -> Option<String> {
    let (menu, variables) = grub_files(layout)?;
    let path = grub::kernel(&menu, &variables)?;
    path.rsplit('/').next()?.strip_prefix("vmlinuz-").map(str::to_owned)
}

/// Reads GRUB's menu and environment block.
fn grub_files(layout: &Layout) -> Option<(String, String)> {
    // A `loader` directory (Boot Loader Specification) suggests that another boot loader may be in
    // use.
    if PARTITIONS.iter().any(|place| layout.at(place).join("loader").exists()) {
        return None;
    }
    let read = |path: &str| fs::read_to_string(layout.at(path));
    let menu = read("boot/grub/grub.cfg").ok()?;
    // GRUB's environment block is optional.
    let variables = read("boot/grub/grubenv").unwrap_or_default();
    Some((menu, variables))
}

fn of_systemd_boot(layout: &Layout) -> Option<String> {
    let (entries, said) = systemd_boot_files(layout, place_of_systemd_boot(layout)?)?;
    systemd_boot::kernel(&entries, &said)
}

/// Returns the mount point of systemd-boot's partition. Returns `None` if there are entries in
/// several places or unified kernel images, because the files read here then do not determine the
/// menu order.
fn place_of_systemd_boot(layout: &Layout) -> Option<&'static str> {
    let has_entries = |place: &&str| layout.at(place).join("loader/entries").exists();
    let mut places = PARTITIONS.into_iter().filter(has_entries);
    let place = places.next().filter(|_| places.next().is_none())?;
    let mut images = fs::read_dir(layout.at(place).join("EFI/Linux")).into_iter().flatten();
    images.next().is_none().then_some(place)
}

/// Reads systemd-boot's entries as (file name, contents), and the settings that select among them.
fn systemd_boot_files(layout: &Layout, place: &str) -> Option<(Vec<(String, String)>, Said)> {
    let folder = layout.at(place);
    let said = Said {
        config: fs::read_to_string(folder.join("loader/loader.conf")).unwrap_or_default(),
        once: variable(layout, "LoaderEntryOneShot"),
        default: variable(layout, "LoaderEntryDefault"),
        last: variable(layout, "LoaderEntryLastBooted"),
    };
    Some((entries(&folder.join("loader/entries"))?, said))
}

/// Reads all boot entries in `dir` as (file name, contents); `None` if any is unreadable.
fn entries(folder: &Path) -> Option<Vec<(String, String)>> {
    let mut all = Vec::new();
    for entry in fs::read_dir(folder).ok()? {
        let entry = entry.ok()?;
        let name = entry.file_name().into_string().ok()?;
        // The Boot Loader Specification requires a lower-case `.conf` suffix.
        if entry.path().extension().is_some_and(|ending| ending == "conf") {
            all.push((name, fs::read_to_string(entry.path()).ok()?));
        }
    }
    Some(all)
}

/// Reads an EFI variable of the Boot Loader Interface.
fn variable(layout: &Layout, name: &str) -> Option<String> {
    variable_below(layout.root(), name)
}

fn variable_below(root: &Path, name: &str) -> Option<String> {
    decoded(&fs::read(root.join(VARIABLES).join(format!("{name}-{VENDOR}"))).ok()?)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    /// A fake root file system in a temporary directory.
    struct System(tempfile::TempDir);

    impl System {
        fn new() -> (Self, Layout) {
            let dir = tempfile::tempdir().unwrap();
            let layout = Layout::rooted(dir.path(), dir.path(), &dir.path().join("apt.conf"));
            (Self(dir), layout)
        }

        fn write(&self, path: &str, content: &[u8]) {
            let path = self.0.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, content).unwrap();
            fs::set_permissions(path, fs::Permissions::from_mode(0o644)).unwrap();
        }

        fn set(&self, name: &str, text: &str) {
            let units = text.encode_utf16().chain([0]).flat_map(u16::to_le_bytes);
            let bytes: Vec<u8> = [6, 0, 0, 0].into_iter().chain(units).collect();
            self.write(&format!("sys/firmware/efi/efivars/{name}-{VENDOR}"), &bytes);
        }

        fn path(&self, path: &str) -> PathBuf {
            self.0.path().join(path)
        }
    }

    const MENU: &str = "set default=\"0\"\nmenuentry 'Debian' {\n\
                        \tsearch --fs-uuid --set=root ab-cd\n\
                        \tlinux /@/boot/vmlinuz-6.1 root=x ro\n\tinitrd /@/boot/initrd.img-6.1\n}\n";
    const TABLE: &str = "30 1 0:39 /@ / rw - btrfs /dev/sda2 rw\n";

    #[test]
    fn grubs_files_are_found_where_their_file_system_is_mounted() {
        let (system, layout) = System::new();
        let why = || next_start(&layout).unwrap_err().to_string();
        for (started, kind) in [("initrd=x root=x", "33"), ("BOOT_IMAGE=/vmlinuz root=x", "50")] {
            system.write("proc/cmdline", started.as_bytes());
            system.write(LOADER_TYPE, kind.as_bytes());
            assert_eq!(why(), "the running kernel was not started by GRUB");
        }
        system.write(LOADER_TYPE, b"114\n");
        assert!(why().contains("cannot be read"));
        system.write("boot/grub/grub.cfg", MENU.as_bytes());
        assert!(why().contains("mount table"));
        system.write("proc/self/mountinfo", TABLE.as_bytes());
        system.write("sys/class/block/sda2/dev", b"8:2\n");
        assert!(why().ends_with("is in /boot"));
        system.write("run/udev/data/b8:2", b"E:ID_FS_UUID=ab-cd\n");
        assert!(why().contains("cannot be looked at"));
        for file in ["boot/vmlinuz-6.1", "boot/initrd.img-6.1"] {
            system.write(file, b"");
        }
        let start = Start {
            kernel: system.path("boot/vmlinuz-6.1"),
            initrd: system.path("boot/initrd.img-6.1"),
            options: "BOOT_IMAGE=/@/boot/vmlinuz-6.1 root=x ro".to_owned(),
        };
        assert_eq!(next_start(&layout).unwrap(), start);
        // Three mismatches: a file system mounted over `/boot`, another subvolume, and another
        // disk.
        let over = format!("{TABLE}31 30 8:1 / /boot rw - ext4 /dev/sda1 rw\n");
        for (path, content) in [
            ("proc/self/mountinfo", &*over),
            ("proc/self/mountinfo", &TABLE.replace("/@ /", "/.lockkeeper/x/aside /")),
            ("run/udev/data/b8:2", "E:ID_FS_UUID=ef-01\n"),
        ] {
            let before = fs::read(system.path(path)).unwrap();
            system.write(path, content.as_bytes());
            assert!(why().ends_with("is in /boot"), "{content}");
            system.write(path, &before);
        }
        system.write("boot/grub/grub.cfg", MENU.replace("/boot/vm", "/boot/../boot/vm").as_bytes());
        assert!(why().ends_with("is in /boot"));
        system.write("boot/grub/grub.cfg", MENU.as_bytes());
        assert_eq!(next_start(&layout).unwrap(), start);
        let writable = fs::Permissions::from_mode(0o666);
        fs::set_permissions(system.path("boot/initrd.img-6.1"), writable).unwrap();
        assert!(why().contains("can be written by others"));
        system.write("boot/grub/custom.cfg", b"");
        assert!(why().contains("custom.cfg"));
    }

    #[test]
    fn systemd_boots_files_are_found_on_its_own_partition() {
        let (system, layout) = System::new();
        let why = || next_start(&layout).unwrap_err().to_string();
        system.set("LoaderInfo", "systemd-boot 257.9-1");
        assert!(why().contains("which partition"));
        system.set("LoaderDevicePartUUID", "AB-CD");
        assert!(why().contains("cannot be read"));
        let entry = "linux /token/6.1/linux\ninitrd /token/6.1/initrd\noptions root=x ro\n";
        system.write("efi/loader/entries/token-6.1.conf", entry.as_bytes());
        let table =
            "30 1 8:2 / / rw - ext4 /dev/sda2 rw\n31 30 8:1 / /efi rw - vfat /dev/sda1 rw\n";
        system.write("proc/self/mountinfo", table.as_bytes());
        for file in ["efi/token/6.1/linux", "efi/token/6.1/initrd"] {
            system.write(file, b"");
        }
        assert!(why().ends_with("is in /efi"));
        system.write("run/udev/data/b8:1", b"E:ID_PART_ENTRY_UUID=ab-cd\n");
        let start = Start {
            kernel: system.path("efi/token/6.1/linux"),
            initrd: system.path("efi/token/6.1/initrd"),
            options: "root=x ro".to_owned(),
        };
        assert_eq!(next_start(&layout).unwrap(), start);
        system.set("LoaderInfo", "rEFInd");
        assert_eq!(why(), "the boot loader rEFInd is not supported");
    }

    #[test]
    fn what_the_firmware_is_asked_for_is_seen() {
        let (system, layout) = System::new();
        let path = |name: &str| format!("sys/firmware/efi/efivars/{name}-{FIRMWARE}");
        assert!(asked_of_firmware(&layout).is_none());
        system.write(&path("OsIndications"), &[7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
        assert!(asked_of_firmware(&layout).is_none());
        system.write(&path("OsIndications"), &[7, 0, 0, 0, 4, 0, 0, 0, 0, 0, 0, 0]);
        assert!(asked_of_firmware(&layout).unwrap().to_string().contains("OsIndications"));
        system.write(&path("BootNext"), &[7, 0, 0, 0, 1, 0]);
        assert!(asked_of_firmware(&layout).unwrap().to_string().contains("BootNext"));
    }

    #[test]
    fn secure_boot_is_off_only_where_the_firmware_can_say_so() {
        let (system, layout) = System::new();
        assert_eq!((is_uefi(&layout), is_secure_boot(&layout).unwrap()), (false, false));
        fs::create_dir_all(system.path("sys/firmware/efi/efivars")).unwrap();
        assert!(
            is_uefi(&layout)
                && is_secure_boot(&layout).unwrap_err().to_string().contains("not mounted")
        );
        system.set("LoaderInfo", "GRUB 2.12");
        assert_eq!((other_than_grub(&layout), is_secure_boot(&layout).unwrap()), (None, false));
        for (value, expected) in [(0, false), (1, true)] {
            let path = format!("sys/firmware/efi/efivars/SecureBoot-{FIRMWARE}");
            system.write(&path, &[6, 0, 0, 0, value]);
            assert_eq!(is_secure_boot(&layout).unwrap(), expected);
        }
    }

    #[test]
    fn the_loader_that_has_started_this_boot_is_asked() {
        let (system, layout) = System::new();
        let write = |path: &str, content: &[u8]| system.write(path, content);
        let set = |name: &str, text: &str| system.set(name, text);
        assert_eq!(next_kernel(&layout), None);
        let menu =
            "set default=\"0\"\nmenuentry 'Debian' {\n\tlinux /vmlinuz-6.1.0-1-amd64 ro\n}\n";
        write("boot/grub/grub.cfg", menu.as_bytes());
        assert_eq!(next_kernel(&layout).as_deref(), Some("6.1.0-1-amd64"));
        let entry = |release| format!("version {release}\nlinux /token/{release}/linux\n");
        write("boot/efi/loader/entries/token-6.1.0-2.conf", entry("6.1.0-2").as_bytes());
        write("boot/efi/loader/entries/token-6.1.0-3.conf", entry("6.1.0-3").as_bytes());
        assert_eq!(next_kernel(&layout), None, "the active boot loader is ambiguous");
        assert_eq!(other_than_grub(&layout), None);
        set("LoaderInfo", "systemd-boot 252.39-1~deb12u1");
        assert!(other_than_grub(&layout).is_some());
        assert_eq!(next_kernel(&layout).as_deref(), Some("6.1.0-3"));
        set("LoaderEntryOneShot", "token-6.1.0-2.conf");
        assert_eq!(next_kernel(&layout).as_deref(), Some("6.1.0-2"));
        write("boot/efi/EFI/Linux/image.efi", b"");
        assert_eq!(next_kernel(&layout), None);
        set("LoaderInfo", "rEFInd");
        assert_eq!(next_kernel(&layout), None);
    }
}
