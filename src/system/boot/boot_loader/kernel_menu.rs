//! The boot menu and the pin, as a kernel trial sees them with any boot loader.

use std::path::PathBuf;

use lockkeeper_core::reboot::kernel_trial::{DefaultKernel, OneShot, TrialObstacle};

/// The boot menu without lockkeeper's own entries, and the state of the pin.
#[derive(Debug)]
pub struct KernelMenu {
    pub default: DefaultKernel,
    pub entries: Vec<KernelEntry>,
    pub pinned: Option<String>,
    pub one_shot: OneShot,
    /// The part of the boot loader's setup that rules out a trial.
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

impl KernelMenu {
    pub(super) fn unknown() -> Self {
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
