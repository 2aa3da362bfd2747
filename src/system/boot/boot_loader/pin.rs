//! Reads the boot menu as a kernel trial needs it, and pins the boot loader to a kernel. The two
//! boot loaders' parts are in `grub_pin` and `systemd_boot_pin`.

use std::io;

use lockkeeper_core::reboot::kernel_trial::{DefaultKernel, TrialObstacle};
use lockkeeper_host::{layout::SystemPathLayout, mounts};

pub use super::kernel_menu::{KernelEntry, KernelMenu, KernelPin};
use super::{grub_pin, read_loader_efi_variable, systemd_boot_pin};

fn is_systemd_boot(layout: &SystemPathLayout) -> bool {
    read_loader_efi_variable(layout, "LoaderInfo")
        .is_some_and(|name| name.starts_with("systemd-boot"))
}

/// Reads the menu of the boot loader that started the `running` kernel.
#[must_use]
pub fn read_kernel_menu(layout: &SystemPathLayout, running: &str) -> KernelMenu {
    let menu = if is_systemd_boot(layout) {
        systemd_boot_pin::read_menu(layout, running)
    } else if super::non_grub_loader_name(layout).is_none() {
        grub_pin::read_menu(layout, running)
    } else {
        None
    };
    let Some(mut menu) = menu else { return KernelMenu::unknown() };
    // These are the file system's own options, which the executor's sandbox does not change.
    let is_read_only = mounts::mount_containing(layout, &menu.directory)
        .is_ok_and(|mount| mount.options.split(',').any(|option| option == "ro"));
    if menu.default == DefaultKernel::Chosen {
        menu.obstacle = Some(TrialObstacle::ChosenDefault);
    } else if menu.entry(running).is_none() {
        menu.obstacle = Some(TrialObstacle::RunningKernelUnlisted);
    } else if is_read_only {
        menu.obstacle = Some(TrialObstacle::ReadOnlyFiles);
    }
    menu
}

/// Durably sets the boot loader's pin, or removes it.
pub fn write_pin(layout: &SystemPathLayout, pin: Option<&KernelPin<'_>>) -> io::Result<()> {
    if is_systemd_boot(layout) {
        systemd_boot_pin::write_pin(layout, pin)
    } else {
        grub_pin::write_pin(layout, pin)
    }
}
