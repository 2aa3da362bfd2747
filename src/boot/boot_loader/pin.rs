//! Reads the boot menu as a kernel trial needs it, and pins the boot loader to a kernel. The two
//! boot loaders' parts are in `grub_pin` and `systemd_boot_pin`.

use std::{io, path::PathBuf};

use lockkeeper_core::reboot::kernel_trial::{DefaultKernel, OneShot, TrialObstacle};
use lockkeeper_host::{layout::SystemPathLayout, mounts};

use super::{grub_pin, read_loader_efi_variable, systemd_boot_pin};

/// The boot menu without lockkeeper's own entries, and the state of the pin.
#[derive(Debug)]
pub struct KernelMenu {
    pub default: DefaultKernel,
    pub entries: Vec<KernelEntry>,
    pub pinned: Option<String>,
    pub one_shot: OneShot,
    /// What in the boot loader's setup rules out a trial.
    pub obstacle: Option<TrialObstacle>,
    /// The directory in which a pin is stored.
    pub(super) directory: PathBuf,
}

#[derive(Debug, PartialEq, Eq)]
pub struct KernelEntry {
    pub release: String,
    pub initrd: Option<PathBuf>,
}

/// The kernel to start in place of the menu's first entry.
#[derive(Clone, Copy, Debug)]
pub struct KernelPin<'a> {
    pub kept: &'a str,
    /// A kernel to start once before that, and its additional arguments.
    pub one_shot: Option<(&'a str, &'a str)>,
}

fn is_systemd_boot(layout: &SystemPathLayout) -> bool {
    read_loader_efi_variable(layout, "LoaderInfo")
        .is_some_and(|name| name.starts_with("systemd-boot"))
}

impl KernelMenu {
    /// Reads the menu of the boot loader that started the `running` kernel.
    #[must_use]
    pub fn read(layout: &SystemPathLayout, running: &str) -> Self {
        let menu = if is_systemd_boot(layout) {
            systemd_boot_pin::read_menu(layout, running)
        } else if super::non_grub_loader_name(layout).is_none() {
            grub_pin::read_menu(layout, running)
        } else {
            None
        };
        let Some(mut menu) = menu else { return Self::unknown() };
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

    fn unknown() -> Self {
        Self {
            default: DefaultKernel::Unknown,
            entries: Vec::new(),
            pinned: None,
            one_shot: OneShot::None,
            obstacle: Some(TrialObstacle::UnknownLoader),
            directory: PathBuf::new(),
        }
    }

    #[must_use]
    pub fn entry(&self, release: &str) -> Option<&KernelEntry> {
        self.entries.iter().find(|entry| entry.release == release)
    }
}

/// Durably sets the boot loader's pin, or removes it.
pub fn write_pin(layout: &SystemPathLayout, pin: Option<&KernelPin<'_>>) -> io::Result<()> {
    if is_systemd_boot(layout) {
        systemd_boot_pin::write_pin(layout, pin)
    } else {
        grub_pin::write_pin(layout, pin)
    }
}
