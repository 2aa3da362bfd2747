//! Pins GRUB to a kernel, through the variables that `units/usr/lib/lockkeeper/boot/grub-entries`
//! reads at boot.

use std::{fs, io, os::unix::fs::PermissionsExt as _, path::PathBuf};

use lockkeeper_core::reboot::kernel_trial::{DefaultKernel, OneShot, TrialObstacle};
use lockkeeper_host::{layout::SystemPathLayout, mounts};

use super::{
    boot_variables::BootVariableStore,
    grub,
    grub_env::{self, NEXT_ENTRY_VARIABLE, lookup_grub_variable},
    kernel_menu::{KernelEntry, KernelMenu, KernelPin},
    read_grub_files, was_probably_booted_by_grub,
};

const KEEP_VARIABLE: &str = "lockkeeper_keep";
const TRY_VARIABLE: &str = "lockkeeper_try";
const ARGUMENTS_VARIABLE: &str = "lockkeeper_args";
const GRUB_ENV_PATH: &str = "boot/grub/grubenv";
const GENERATOR_PATH: &str = "etc/grub.d/43_lockkeeper_kernel";
/// The file systems in which GRUB can overwrite its environment block.
const WRITABLE_FILE_SYSTEMS: [&str; 5] = ["ext2", "ext3", "ext4", "xfs", "vfat"];

pub(super) fn read_menu(layout: &SystemPathLayout, running: &str) -> Option<KernelMenu> {
    let (menu, variables) =
        read_grub_files(layout).filter(|_| was_probably_booted_by_grub(layout))?;
    let variable = |name| grub_env::get_grub_variable(&layout.path_under_root(GRUB_ENV_PATH), name);
    let pinned = Some(variable(KEEP_VARIABLE).ok()?).filter(|release| !release.is_empty());
    let is_set = |name| !lookup_grub_variable(&variables, name).is_empty();
    let one_shot = match (is_set(TRY_VARIABLE), is_set(NEXT_ENTRY_VARIABLE)) {
        (true, _) => OneShot::Trial,
        (false, true) => OneShot::Admin,
        (false, false) => OneShot::None,
    };
    let (default, entries) = grub::list_kernels(&menu, &variables)?;
    let entry = |(release, initrd): (String, Option<String>)| {
        let name = initrd.as_ref().and_then(|path| path.rsplit('/').next());
        KernelEntry { release, initrd: name.map(|name| layout.path_under_root("boot").join(name)) }
    };
    Some(KernelMenu {
        obstacle: find_obstacle(layout, &menu, &default, running),
        default,
        entries: entries.into_iter().map(entry).collect(),
        pinned,
        one_shot,
        directory: PathBuf::from("/boot/grub"),
    })
}

fn find_obstacle(
    layout: &SystemPathLayout,
    menu: &str,
    default: &DefaultKernel,
    running: &str,
) -> Option<TrialObstacle> {
    let has_entry = |release: &str| menu.contains(&format!("--id lockkeeper-{release} {{"));
    let generator = fs::metadata(layout.path_under_root(GENERATOR_PATH));
    let has_entries = match default {
        DefaultKernel::First(new) if new != running => has_entry(new) && has_entry(running),
        // A menu from before lockkeeper was installed is generated again with the next kernel.
        _ => has_entry(running) || !menu.contains(GENERATOR_PATH),
    };
    if !has_entries || !generator.is_ok_and(|file| file.permissions().mode() & 0o100 != 0) {
        return Some(TrialObstacle::NoGrubEntries);
    }
    find_unwritable_grub_storage(layout).map(TrialObstacle::GrubCannotWrite)
}

/// Returns the kind of file system or device under `/boot/grub`, if GRUB cannot write to it.
#[must_use]
pub fn find_unwritable_grub_storage(layout: &SystemPathLayout) -> Option<String> {
    let Ok(mount) = mounts::mount_containing(layout, "/boot/grub".as_ref()) else {
        return Some("an unknown file system".to_owned());
    };
    if !WRITABLE_FILE_SYSTEMS.contains(&&*mount.fs_type) {
        return Some(mount.fs_type);
    }
    // A partition's directory in sysfs lies in that of its device.
    let device = mount.sysfs_device_dir(layout)?;
    device.ancestors().take(2).find_map(|dir| {
        match (dir.join("dm").exists(), dir.join("md").exists()) {
            (true, _) => Some("LVM or another mapped device".to_owned()),
            (_, true) => Some("software RAID".to_owned()),
            _ => None,
        }
    })
}

/// Makes GRUB's variables match `pin`, and flushes them together with the menu: GRUB does not read
/// a file system's journal.
pub(super) fn write_pin(layout: &SystemPathLayout, pin: Option<&KernelPin<'_>>) -> io::Result<()> {
    let file = layout.path_under_root(GRUB_ENV_PATH);
    let (new, arguments) = pin.and_then(|pin| pin.one_shot).unwrap_or_default();
    let values = [
        (KEEP_VARIABLE, pin.map_or("", |pin| pin.kept)),
        (TRY_VARIABLE, new),
        (ARGUMENTS_VARIABLE, arguments),
    ];
    let current = fs::read_to_string(&file).unwrap_or_default();
    if values.iter().any(|(name, value)| lookup_grub_variable(&current, name) != *value) {
        grub_env::set_grub_variables(&file, &values)?;
    }
    BootVariableStore::Grub(file).sync_grub_env_to_disk()
}
