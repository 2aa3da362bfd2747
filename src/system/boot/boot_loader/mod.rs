//! Determines what GRUB or systemd-boot will start next by parsing its files. Nothing is executed,
//! and a configuration that is not fully understood yields no result rather than a guess.
//! lockkeeper's own [`pin`] is left out of the result.

use std::{
    fs,
    path::{Component, Path, PathBuf},
};

use lockkeeper_host::{layout::SystemPathLayout, mounts, trust::resolve_trusted_file};

use self::{
    boot_variables::BootVariableStore,
    efi_variables::{LOADER_VENDOR_GUID, decode_efi_string},
    systemd_boot::SystemdBootSettings,
};
pub use self::{
    error::BootDetectionError, grub::without_kernel_pin_block,
    grub_pin::find_unwritable_grub_storage, systemd_boot::format_systemd_boot_entry,
};

pub mod boot_variables;
mod efi_variables;
mod error;
mod grub;
mod grub_entry;
pub(crate) mod grub_env;
mod grub_line;
mod grub_pin;
mod kernel_menu;
pub mod pin;
mod systemd_boot;
mod systemd_boot_pin;

/// The possible mount points of the EFI system partition or the boot loader's partition.
const BOOT_MOUNT_POINTS: [&str; 3] = ["efi", "boot", "boot/efi"];
/// The mount point of efivarfs.
pub(crate) const EFIVARS_DIR: &str = "sys/firmware/efi/efivars";
/// The vendor GUID of the global UEFI variables, such as `BootNext` and `SecureBoot`.
const EFI_GLOBAL_GUID: &str = "8be4df61-93ca-11d2-aa0d-00e098032b8c";

/// The sysctl that identifies the boot loader that started the kernel (x86 only). The low four bits
/// are the loader's version.
pub(crate) const LOADER_TYPE_SYSCTL: &str = "proc/sys/kernel/bootloader_type";
const LOADER_TYPE_SYSLINUX: u32 = 3;

/// The kernel, initrd and command line that the boot loader would start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KernelBootSpec {
    pub kernel: PathBuf,
    pub initrd: PathBuf,
    pub command_line: String,
}

/// Returns the kernel, initrd and command line of the next boot. Fails if users other than root can
/// modify the kernel or initrd.
pub fn next_boot_spec(layout: &SystemPathLayout) -> Result<KernelBootSpec, BootDetectionError> {
    match read_loader_efi_variable(layout, "LoaderInfo") {
        Some(loader) if loader.starts_with("systemd-boot") => systemd_boot_spec(layout),
        Some(loader) if !loader.starts_with("GRUB") => {
            Err(BootDetectionError::UnknownLoader(loader))
        }
        None if !was_probably_booted_by_grub(layout) => Err(BootDetectionError::NotGrub),
        _ => grub_boot_spec(layout),
    }
}

/// Returns whether the kernel was probably started by GRUB, which puts `BOOT_IMAGE=` first on the
/// command line. SYSLINUX does so too, but has its own loader type (the kernel's
/// `Documentation/arch/x86/boot.rst`).
fn was_probably_booted_by_grub(layout: &SystemPathLayout) -> bool {
    let read = |path: &str| fs::read_to_string(layout.path_under_root(path)).unwrap_or_default();
    let kind = read(LOADER_TYPE_SYSCTL).trim().parse::<u32>().ok();
    read("proc/cmdline").starts_with("BOOT_IMAGE=")
        && kind.is_none_or(|kind| kind >> 4 != LOADER_TYPE_SYSLINUX)
}

fn grub_boot_spec(layout: &SystemPathLayout) -> Result<KernelBootSpec, BootDetectionError> {
    if layout.path_under_root("boot/grub/custom.cfg").exists() {
        return Err(BootDetectionError::GrubCustomMenu);
    }
    let (menu, variables) =
        read_grub_files(layout).ok_or(BootDetectionError::GrubMenuUnreadable)?;
    let grub_entry::GrubBootEntry {
        kernel,
        initrd,
        command_line: options,
        file_system_uuid: file_system,
    } = grub::next_grub_boot_entry(&menu, &variables)?;
    let file_system_property = ("ID_FS_UUID", &*file_system);
    let file = |loader_path: &str| {
        resolve_loader_path(layout, Path::new("/boot"), file_system_property, loader_path)
    };
    Ok(KernelBootSpec { kernel: file(&kernel)?, initrd: file(&initrd)?, command_line: options })
}

fn systemd_boot_spec(layout: &SystemPathLayout) -> Result<KernelBootSpec, BootDetectionError> {
    let partition = read_loader_efi_variable(layout, "LoaderDevicePartUUID");
    let partition = partition.ok_or(BootDetectionError::NoPartition)?;
    let files = systemd_boot_mount_point(layout)
        .and_then(|mount_point| Some((mount_point, read_systemd_boot_files(layout, mount_point)?)));
    let (mount_point, (mut entries, settings)) =
        files.ok_or(BootDetectionError::EntriesUnreadable)?;
    entries.retain(|entry| !systemd_boot::is_pin_entry(entry));
    let systemd_boot::SystemdBootEntry { kernel, initrd, command_line: options } =
        systemd_boot::next_systemd_boot_entry(&entries, &settings)?;
    let (partition, mount_point) = (partition.to_lowercase(), Path::new("/").join(mount_point));
    let file_system_property = ("ID_PART_ENTRY_UUID", &*partition);
    let file = |loader_path: &str| {
        resolve_loader_path(layout, &mount_point, file_system_property, loader_path)
    };
    Ok(KernelBootSpec { kernel: file(&kernel)?, initrd: file(&initrd)?, command_line: options })
}

/// Translates `loader_path`, a path as the boot loader sees it, into a file below `dir`.
/// `file_system_property` is a udev property and value that identify the file system from which the
/// loader reads.
fn resolve_loader_path(
    layout: &SystemPathLayout,
    dir: &Path,
    file_system_property: (&str, &str),
    loader_path: &str,
) -> Result<PathBuf, BootDetectionError> {
    let unresolved = || BootDetectionError::UnresolvedPath {
        file: loader_path.to_owned(),
        directory: dir.to_owned(),
    };
    let mount = |path: &Path| {
        mounts::mount_containing(layout, path).map_err(BootDetectionError::MountTable)
    };
    let dir_mount = mount(dir)?;
    let plain = |part: Component<'_>| matches!(part, Component::RootDir | Component::Normal(_));
    let rest = dir_mount.path_in_file_system(dir).and_then(|inside| {
        Path::new(loader_path).strip_prefix(inside).ok().filter(|rest| rest.components().all(plain))
    });
    let path = dir.join(rest.ok_or_else(unresolved)?);
    if dir_mount.udev_property(layout, file_system_property.0).as_deref()
        != Some(file_system_property.1)
        || mount(&path)? != dir_mount
    {
        return Err(unresolved());
    }
    Ok(resolve_trusted_file(layout.root(), &path)?)
}

/// A pending request to the firmware, which a kexec would skip.
#[derive(Debug, thiserror::Error)]
pub enum FirmwareRequest {
    #[error("the firmware has a one-shot boot entry set (BootNext)")]
    BootNext,
    #[error("a firmware action is requested for the next boot (OsIndications)")]
    OsIndications,
}

/// Returns the request that the firmware is due to handle on the next boot, if any.
#[must_use]
pub(crate) fn pending_firmware_request(layout: &SystemPathLayout) -> Option<FirmwareRequest> {
    let read = |name: &str| {
        let dir = layout.path_under_root(EFIVARS_DIR);
        fs::read(dir.join(format!("{name}-{EFI_GLOBAL_GUID}"))).ok()
    };
    if read("BootNext").is_some() {
        return Some(FirmwareRequest::BootNext);
    }
    // An efivarfs file starts with four bytes of attributes.
    let indications = read("OsIndications")?;
    let any = indications.get(4..).is_none_or(|bits| bits.iter().any(|bits| *bits != 0));
    any.then_some(FirmwareRequest::OsIndications)
}

/// Returns whether the machine booted through UEFI rather than BIOS.
#[must_use]
pub fn was_booted_by_uefi(layout: &SystemPathLayout) -> bool {
    layout.path_under_root("sys/firmware/efi").exists()
}

/// Returns whether Secure Boot is enabled.
///
/// # Errors
/// If the machine uses UEFI but efivarfs is not mounted.
pub fn is_secure_boot_enabled(layout: &SystemPathLayout) -> Result<bool, BootDetectionError> {
    let dir = layout.path_under_root(EFIVARS_DIR);
    let has_variables = fs::read_dir(&dir).is_ok_and(|mut all| all.next().is_some());
    if was_booted_by_uefi(layout) && !has_variables {
        return Err(BootDetectionError::NoEfivars);
    }
    // The value follows four bytes of attributes. Firmware without this variable does not support
    // Secure Boot.
    let value = fs::read(dir.join(format!("SecureBoot-{EFI_GLOBAL_GUID}")));
    Ok(value.is_ok_and(|value| value.get(4) != Some(&0)))
}

/// Returns the variable store of the boot loader that started the system at `root`. `base_system`
/// is the root directory that contains GRUB's files.
#[must_use]
pub fn detect_boot_variable_store(root: &Path, base_system: &Path) -> BootVariableStore {
    let loader = read_loader_efi_variable_at(root, "LoaderInfo");
    if loader.is_some_and(|loader| loader.starts_with("systemd-boot")) {
        BootVariableStore::SystemdBoot(root.join(EFIVARS_DIR))
    } else {
        BootVariableStore::Grub(base_system.join("boot/grub/grubenv"))
    }
}

/// Returns the udev device path of systemd-boot's partition, if systemd-boot has reported it.
#[must_use]
pub fn systemd_boot_partition(layout: &SystemPathLayout) -> Option<PathBuf> {
    let id = read_loader_efi_variable(layout, "LoaderDevicePartUUID")?.to_lowercase();
    let is_plain = id.chars().all(|letter| letter.is_ascii_hexdigit() || letter == '-');
    is_plain.then(|| Path::new("/dev/disk/by-partuuid").join(id))
}

/// Returns the file name of the first entry in systemd-boot's menu, which boots if no default is
/// set.
#[must_use]
pub fn first_systemd_boot_entry(entries_dir: &Path) -> Option<String> {
    systemd_boot::first_boot_entry_file_name(&read_systemd_boot_entries(entries_dir)?)
}

/// Returns the name that the boot loader reported in `LoaderInfo`, unless it is GRUB.
#[must_use]
pub fn non_grub_loader_name(layout: &SystemPathLayout) -> Option<String> {
    read_loader_efi_variable(layout, "LoaderInfo").filter(|loader| !loader.starts_with("GRUB"))
}

/// Returns the release of the kernel that the next boot will start, if it can be determined.
/// Supports systemd-boot with plain entries, and GRUB with a menu generated by `grub-mkconfig`.
#[must_use]
pub fn next_boot_kernel_release(layout: &SystemPathLayout) -> Option<String> {
    match read_loader_efi_variable(layout, "LoaderInfo") {
        Some(loader) if loader.starts_with("systemd-boot") => next_systemd_boot_kernel(layout),
        Some(loader) if !loader.starts_with("GRUB") => None,
        _ => next_grub_kernel_release(layout),
    }
}

fn next_grub_kernel_release(layout: &SystemPathLayout) -> Option<String> {
    let (menu, variables) = read_grub_files(layout)?;
    grub::release_in_kernel_path(&grub::next_grub_kernel_path(&menu, &variables)?)
}

/// Reads GRUB's menu and environment block.
fn read_grub_files(layout: &SystemPathLayout) -> Option<(String, String)> {
    // A `loader` directory (Boot Loader Specification) suggests that another boot loader may be in
    // use.
    if BOOT_MOUNT_POINTS
        .iter()
        .any(|mount_point| layout.path_under_root(mount_point).join("loader").exists())
    {
        return None;
    }
    let read = |path: &str| fs::read_to_string(layout.path_under_root(path));
    let menu = read("boot/grub/grub.cfg").ok()?;
    // GRUB's environment block is optional.
    let variables = read("boot/grub/grubenv").unwrap_or_default();
    Some((menu, variables))
}

fn next_systemd_boot_kernel(layout: &SystemPathLayout) -> Option<String> {
    let (mut entries, settings) =
        read_systemd_boot_files(layout, systemd_boot_mount_point(layout)?)?;
    entries.retain(|entry| !systemd_boot::is_pin_entry(entry));
    systemd_boot::next_systemd_boot_kernel_release(&entries, &settings)
}

/// Returns the mount point of systemd-boot's partition. Returns `None` if there are entries in
/// several places or unified kernel images, because the files read here then do not determine the
/// menu order.
fn systemd_boot_mount_point(layout: &SystemPathLayout) -> Option<&'static str> {
    let has_entries =
        |mount_point: &&str| layout.path_under_root(mount_point).join("loader/entries").exists();
    let mut mount_points = BOOT_MOUNT_POINTS.into_iter().filter(has_entries);
    let mount_point = mount_points.next().filter(|_| mount_points.next().is_none())?;
    let mut images =
        fs::read_dir(layout.path_under_root(mount_point).join("EFI/Linux")).into_iter().flatten();
    images.next().is_none().then_some(mount_point)
}

/// Reads systemd-boot's entries as (file name, contents), and the settings that select among them.
fn read_systemd_boot_files(
    layout: &SystemPathLayout,
    mount_point: &str,
) -> Option<(Vec<(String, String)>, SystemdBootSettings)> {
    let dir = layout.path_under_root(mount_point);
    let settings = SystemdBootSettings {
        config: fs::read_to_string(dir.join("loader/loader.conf")).unwrap_or_default(),
        one_shot: read_loader_efi_variable(layout, "LoaderEntryOneShot"),
        default: read_loader_efi_variable(layout, "LoaderEntryDefault"),
        last_booted: read_loader_efi_variable(layout, "LoaderEntryLastBooted"),
    };
    Some((read_systemd_boot_entries(&dir.join("loader/entries"))?, settings))
}

/// Reads all boot entries in `dir` as (file name, contents); `None` if any is unreadable.
fn read_systemd_boot_entries(dir: &Path) -> Option<Vec<(String, String)>> {
    let mut all = Vec::new();
    for entry in fs::read_dir(dir).ok()? {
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
fn read_loader_efi_variable(layout: &SystemPathLayout, name: &str) -> Option<String> {
    read_loader_efi_variable_at(layout.root(), name)
}

fn read_loader_efi_variable_at(root: &Path, name: &str) -> Option<String> {
    decode_efi_string(
        &fs::read(root.join(EFIVARS_DIR).join(format!("{name}-{LOADER_VENDOR_GUID}"))).ok()?,
    )
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    /// A fake root file system in a temporary directory.
    struct FakeBootRoot(tempfile::TempDir);

    impl FakeBootRoot {
        fn new() -> (Self, SystemPathLayout) {
            let dir = tempfile::tempdir().unwrap();
            let layout = SystemPathLayout::for_root_dir(
                dir.path(),
                dir.path(),
                &dir.path().join("apt.conf"),
            );
            (Self(dir), layout)
        }

        fn write_file(&self, path: &str, content: &[u8]) {
            let path = self.0.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, content).unwrap();
            fs::set_permissions(path, fs::Permissions::from_mode(0o644)).unwrap();
        }

        fn set_efi_variable(&self, name: &str, text: &str) {
            let units = text.encode_utf16().chain([0]).flat_map(u16::to_le_bytes);
            let bytes: Vec<u8> = [6, 0, 0, 0].into_iter().chain(units).collect();
            self.write_file(
                &format!("sys/firmware/efi/efivars/{name}-{LOADER_VENDOR_GUID}"),
                &bytes,
            );
        }

        fn path(&self, path: &str) -> PathBuf {
            self.0.path().join(path)
        }
    }

    const SAMPLE_GRUB_CFG: &str = "set default=\"0\"\nmenuentry 'Debian' {\n\
                        \tsearch --fs-uuid --set=root ab-cd\n\
                        \tlinux /@/boot/vmlinuz-6.1 root=x ro\n\tinitrd /@/boot/initrd.img-6.1\n}\n";
    const SAMPLE_MOUNTINFO: &str = "30 1 0:39 /@ / rw - btrfs /dev/sda2 rw\n";

    #[test]
    fn grub_paths_are_resolved_through_the_mount_table() {
        let (system, layout) = FakeBootRoot::new();
        let why = || next_boot_spec(&layout).unwrap_err().to_string();
        for (cmdline, kind) in [("initrd=x root=x", "33"), ("BOOT_IMAGE=/vmlinuz root=x", "50")] {
            system.write_file("proc/cmdline", cmdline.as_bytes());
            system.write_file(LOADER_TYPE_SYSCTL, kind.as_bytes());
            assert_eq!(why(), "the running kernel was not started by GRUB");
        }
        system.write_file(LOADER_TYPE_SYSCTL, b"114\n");
        assert!(why().contains("cannot be read"));
        system.write_file("boot/grub/grub.cfg", SAMPLE_GRUB_CFG.as_bytes());
        assert!(why().contains("mount table"));
        system.write_file("proc/self/mountinfo", SAMPLE_MOUNTINFO.as_bytes());
        system.write_file("sys/class/block/sda2/dev", b"8:2\n");
        assert!(why().ends_with("is in /boot"));
        system.write_file("run/udev/data/b8:2", b"E:ID_FS_UUID=ab-cd\n");
        assert!(why().contains("cannot inspect"));
        for file in ["boot/vmlinuz-6.1", "boot/initrd.img-6.1"] {
            system.write_file(file, b"");
        }
        let start = KernelBootSpec {
            kernel: system.path("boot/vmlinuz-6.1"),
            initrd: system.path("boot/initrd.img-6.1"),
            command_line: "BOOT_IMAGE=/@/boot/vmlinuz-6.1 root=x ro".to_owned(),
        };
        assert_eq!(next_boot_spec(&layout).unwrap(), start);
        // Three mismatches: a file system mounted over `/boot`, another subvolume, and another
        // disk.
        let over = format!("{SAMPLE_MOUNTINFO}31 30 8:1 / /boot rw - ext4 /dev/sda1 rw\n");
        for (path, content) in [
            ("proc/self/mountinfo", &*over),
            ("proc/self/mountinfo", &SAMPLE_MOUNTINFO.replace("/@ /", "/.lockkeeper/x/aside /")),
            ("run/udev/data/b8:2", "E:ID_FS_UUID=ef-01\n"),
        ] {
            let before = fs::read(system.path(path)).unwrap();
            system.write_file(path, content.as_bytes());
            assert!(why().ends_with("is in /boot"), "{content}");
            system.write_file(path, &before);
        }
        system.write_file(
            "boot/grub/grub.cfg",
            SAMPLE_GRUB_CFG.replace("/boot/vm", "/boot/../boot/vm").as_bytes(),
        );
        assert!(why().ends_with("is in /boot"));
        system.write_file("boot/grub/grub.cfg", SAMPLE_GRUB_CFG.as_bytes());
        assert_eq!(next_boot_spec(&layout).unwrap(), start);
        let writable = fs::Permissions::from_mode(0o666);
        fs::set_permissions(system.path("boot/initrd.img-6.1"), writable).unwrap();
        assert!(why().contains("can be written by others"));
        system.write_file("boot/grub/custom.cfg", b"");
        assert!(why().contains("custom.cfg"));
    }

    #[test]
    fn systemd_boot_paths_are_resolved_on_its_partition() {
        let (system, layout) = FakeBootRoot::new();
        let why = || next_boot_spec(&layout).unwrap_err().to_string();
        system.set_efi_variable("LoaderInfo", "systemd-boot 257.9-1");
        assert!(why().contains("which partition"));
        system.set_efi_variable("LoaderDevicePartUUID", "AB-CD");
        assert!(why().contains("cannot be read"));
        let entry = "linux /token/6.1/linux\ninitrd /token/6.1/initrd\noptions root=x ro\n";
        system.write_file("efi/loader/entries/token-6.1.conf", entry.as_bytes());
        let table =
            "30 1 8:2 / / rw - ext4 /dev/sda2 rw\n31 30 8:1 / /efi rw - vfat /dev/sda1 rw\n";
        system.write_file("proc/self/mountinfo", table.as_bytes());
        for file in ["efi/token/6.1/linux", "efi/token/6.1/initrd"] {
            system.write_file(file, b"");
        }
        assert!(why().ends_with("is in /efi"));
        system.write_file("run/udev/data/b8:1", b"E:ID_PART_ENTRY_UUID=ab-cd\n");
        let start = KernelBootSpec {
            kernel: system.path("efi/token/6.1/linux"),
            initrd: system.path("efi/token/6.1/initrd"),
            command_line: "root=x ro".to_owned(),
        };
        assert_eq!(next_boot_spec(&layout).unwrap(), start);
        system.set_efi_variable("LoaderInfo", "rEFInd");
        assert_eq!(why(), "the boot loader rEFInd is not supported");
    }

    #[test]
    fn pending_firmware_requests_are_detected() {
        let (system, layout) = FakeBootRoot::new();
        let path = |name: &str| format!("sys/firmware/efi/efivars/{name}-{EFI_GLOBAL_GUID}");
        assert!(pending_firmware_request(&layout).is_none());
        system.write_file(&path("OsIndications"), &[7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
        assert!(pending_firmware_request(&layout).is_none());
        system.write_file(&path("OsIndications"), &[7, 0, 0, 0, 4, 0, 0, 0, 0, 0, 0, 0]);
        assert!(pending_firmware_request(&layout).unwrap().to_string().contains("OsIndications"));
        system.write_file(&path("BootNext"), &[7, 0, 0, 0, 1, 0]);
        assert!(pending_firmware_request(&layout).unwrap().to_string().contains("BootNext"));
    }

    #[test]
    fn secure_boot_state_requires_efivarfs_on_uefi() {
        let (system, layout) = FakeBootRoot::new();
        assert_eq!(
            (was_booted_by_uefi(&layout), is_secure_boot_enabled(&layout).unwrap()),
            (false, false)
        );
        fs::create_dir_all(system.path("sys/firmware/efi/efivars")).unwrap();
        assert!(
            was_booted_by_uefi(&layout)
                && is_secure_boot_enabled(&layout).unwrap_err().to_string().contains("not mounted")
        );
        system.set_efi_variable("LoaderInfo", "GRUB 2.12");
        assert_eq!(
            (non_grub_loader_name(&layout), is_secure_boot_enabled(&layout).unwrap()),
            (None, false)
        );
        for (value, expected) in [(0, false), (1, true)] {
            let path = format!("sys/firmware/efi/efivars/SecureBoot-{EFI_GLOBAL_GUID}");
            system.write_file(&path, &[6, 0, 0, 0, value]);
            assert_eq!(is_secure_boot_enabled(&layout).unwrap(), expected);
        }
    }

    #[test]
    fn next_kernel_comes_from_the_loader_that_started_this_boot() {
        let (system, layout) = FakeBootRoot::new();
        let write = |path: &str, content: &[u8]| system.write_file(path, content);
        let set = |name: &str, text: &str| system.set_efi_variable(name, text);
        assert_eq!(next_boot_kernel_release(&layout), None);
        let menu =
            "set default=\"0\"\nmenuentry 'Debian' {\n\tlinux /vmlinuz-6.1.0-1-amd64 ro\n}\n";
        write("boot/grub/grub.cfg", menu.as_bytes());
        assert_eq!(next_boot_kernel_release(&layout).as_deref(), Some("6.1.0-1-amd64"));
        let entry = |release| format!("version {release}\nlinux /token/{release}/linux\n");
        write("boot/efi/loader/entries/token-6.1.0-2.conf", entry("6.1.0-2").as_bytes());
        write("boot/efi/loader/entries/token-6.1.0-3.conf", entry("6.1.0-3").as_bytes());
        assert_eq!(next_boot_kernel_release(&layout), None, "the active boot loader is ambiguous");
        assert_eq!(non_grub_loader_name(&layout), None);
        set("LoaderInfo", "systemd-boot 252.39-1~deb12u1");
        assert!(non_grub_loader_name(&layout).is_some());
        assert_eq!(next_boot_kernel_release(&layout).as_deref(), Some("6.1.0-3"));
        set("LoaderEntryOneShot", "token-6.1.0-2.conf");
        assert_eq!(next_boot_kernel_release(&layout).as_deref(), Some("6.1.0-2"));
        write("boot/efi/EFI/Linux/image.efi", b"");
        assert_eq!(next_boot_kernel_release(&layout), None);
        set("LoaderInfo", "rEFInd");
        assert_eq!(next_boot_kernel_release(&layout), None);
    }
}
