//! The two image slots, each of which can hold a whole operating system beside the *base system*
//! (the ordinary installation, which messages call "the machine's own system"). This crate derives
//! a slot's state from its files and decides which operations are allowed; `lockkeeper-images` does
//! the I/O.
//!
//! A slot's state is never stored. It is derived from facts that are written before the action they
//! describe (a trial boot, a confirmation), so it is still correct after a power cut at any point.

pub mod accounts;
pub mod fstab;

use std::fmt;

use lockkeeper_core::time::BootId;
use serde::{Deserialize, Serialize};

/// Prefix of the slots' boot loader entry ids; the slot name follows.
const SLOT_BOOT_ENTRY_PREFIX: &str = "lockkeeper-slot-";

/// Identifies one of the two image slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ImageSlotName {
    A,
    B,
}

impl ImageSlotName {
    pub const ALL: [Self; 2] = [Self::A, Self::B];

    /// Parses a slot name (`a` or `b`).
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|name| name.as_str() == text)
    }

    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::A => "a",
            Self::B => "b",
        }
    }

    /// Returns the id of this slot's entry in the boot loader's menu.
    #[must_use]
    pub fn boot_entry_id(self) -> String {
        format!("{SLOT_BOOT_ENTRY_PREFIX}{}", self.as_str())
    }

    /// Returns the slot that a boot loader entry id refers to. systemd-boot uses the entry's file
    /// name, including `.conf`, as the id.
    #[must_use]
    pub fn from_boot_entry_id(id: &str) -> Option<Self> {
        let id = id.strip_suffix(".conf").unwrap_or(id);
        Self::parse(id.strip_prefix(SLOT_BOOT_ENTRY_PREFIX)?)
    }
}

impl fmt::Display for ImageSlotName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// How the machine boots into an image slot for a trial.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TrialBootMethod {
    /// Through a one-shot boot loader entry.
    #[default]
    BootLoader,
    /// By kexec from the running kernel, used if the boot loader cannot clear a one-shot entry.
    Kexec,
}

/// Describes the image staged in a slot (`slot.json`), as read back from disk at the end of
/// staging.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StagedImageRecord {
    /// Format version, currently 1.
    pub schema: u32,
    /// `IMAGE_VERSION` from the image's `os-release`, or else `VERSION_ID`; empty if it has
    /// neither.
    pub version: String,
    /// SHA-256 of the slot's image file, in hex.
    pub image: String,
    /// Size of the image in bytes.
    pub size: u64,
    /// Release of the slot's kernel (`6.1.0-50-cloud-amd64`); the image has modules for it.
    pub kernel_release: String,
    /// SHA-256 of the slot's copy of the kernel.
    pub kernel: String,
    /// SHA-256 of the slot's copy of the initrd.
    pub initrd: String,
}

/// The facts that are stored on disk about one image slot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ImageSlotOnDisk {
    /// The staged image; `None` if staging into this slot has never completed.
    pub record: Option<StagedImageRecord>,
    /// Whether the slot has been confirmed after a trial boot.
    pub confirmed: bool,
    /// The boot during which the slot was armed for a trial; `None` if it never was.
    pub armed_in_boot: Option<BootId>,
    /// The boot method that was in use when the slot was armed.
    pub boot_method: TrialBootMethod,
    /// The initrd's log of the last trial boot, one event per line: `begun`, `entered`, `refused
    /// WHY`, `deadline SECONDS`.
    pub initrd_log: Vec<String>,
}

/// Which image slot is running, and which ones the boot loader is set to start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImageSlotBootState {
    /// The running slot; `None` for the base system.
    pub running: Option<ImageSlotName>,
    /// The slot selected for the next boot only.
    pub one_shot: Option<ImageSlotName>,
    /// The boot loader's default slot; `None` for the base system.
    pub default: Option<ImageSlotName>,
    /// The slot that the boot loader refused to start because its kernel or initrd was damaged or
    /// had no checksums. Cleared when that slot is staged or armed again.
    pub damaged: Option<ImageSlotName>,
    pub boot_id: BootId,
}

/// Where an image slot is in its life cycle: staged, booted on trial, then confirmed or failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "state", content = "reason", rename_all = "lowercase")]
pub enum ImageSlotState {
    /// The slot holds no bootable image.
    Empty,
    /// The slot holds an image that may be booted once on trial.
    Staged,
    /// The next boot starts the slot on trial.
    Armed,
    /// The slot is running but not confirmed yet.
    Trying,
    /// The slot booted and was confirmed.
    Good,
    /// The slot's trial boot failed or was never confirmed. Holds a human-readable reason.
    Bad(String),
}

impl ImageSlotState {
    /// Returns the state's name as shown by `rebootctl slots`.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Empty => "empty",
            Self::Staged => "staged",
            Self::Armed => "armed",
            Self::Trying => "trying",
            Self::Good => "good",
            Self::Bad(_) => "bad",
        }
    }

    /// Returns how many more times the slot may be booted without being confirmed.
    #[must_use]
    pub const fn tries_left(&self) -> u32 {
        match self {
            Self::Staged | Self::Armed => 1,
            Self::Empty | Self::Trying | Self::Good | Self::Bad(_) => 0,
        }
    }
}

/// The status of both image slots, as shown by `rebootctl slots`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageSlotsReport {
    /// The running slot; `None` for the base system.
    pub running: Option<ImageSlotName>,
    /// The boot loader's default slot; `None` for the base system.
    pub default: Option<ImageSlotName>,
    /// The slot that was offered to the update cycle and has not been tried yet.
    #[serde(default)]
    pub offered: Option<ImageSlotName>,
    pub slots: Vec<ImageSlotStatus>,
}

/// One image slot in an [`ImageSlotsReport`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageSlotStatus {
    pub name: ImageSlotName,
    #[serde(flatten)]
    pub state: ImageSlotState,
    /// How many more times the slot may be booted without being confirmed.
    pub tries_left: u32,
    /// The staged image; `None` if the slot is empty.
    pub record: Option<StagedImageRecord>,
}

/// Derives a slot's state from its files and the boot loader's settings.
#[must_use]
pub fn derive_image_slot_state(
    name: ImageSlotName,
    on_disk: &ImageSlotOnDisk,
    boot_state: &ImageSlotBootState,
) -> ImageSlotState {
    if on_disk.record.is_none() {
        return ImageSlotState::Empty;
    }
    if boot_state.running == Some(name) {
        return if on_disk.confirmed { ImageSlotState::Good } else { ImageSlotState::Trying };
    }
    // The initrd can refuse even a confirmed slot; it then makes the boot loader start another
    // system.
    let refused = on_disk.initrd_log.last().is_some_and(|line| line.starts_with("refused "));
    if on_disk.confirmed && refused {
        return ImageSlotState::Bad(describe_trial_failure(on_disk));
    }
    let no_unconfirmed_boot = on_disk.confirmed || on_disk.initrd_log.is_empty();
    if boot_state.damaged == Some(name) && on_disk.armed_in_boot.is_some() && no_unconfirmed_boot {
        let why = "the boot loader found its kernel or its initrd damaged, and did not start it";
        return ImageSlotState::Bad(why.to_owned());
    }
    if on_disk.confirmed {
        return ImageSlotState::Good;
    }
    if boot_state.one_shot == Some(name) && on_disk.initrd_log.is_empty() {
        return ImageSlotState::Armed;
    }
    match &on_disk.armed_in_boot {
        None => ImageSlotState::Staged,
        // The trial was recorded, but arming was interrupted before the boot loader was configured.
        Some(boot) if *boot == boot_state.boot_id && on_disk.initrd_log.is_empty() => {
            ImageSlotState::Staged
        }
        Some(_) => ImageSlotState::Bad(describe_trial_failure(on_disk)),
    }
}

/// Explains why a trial boot failed, based on the initrd's log.
fn describe_trial_failure(on_disk: &ImageSlotOnDisk) -> String {
    let log = &on_disk.initrd_log;
    let last_argument_of = |event: &str| {
        let mut lines = log.iter().rev();
        lines.find_map(|line| line.strip_prefix(event)?.strip_prefix(' '))
    };
    if let Some(why) = last_argument_of("refused") {
        return format!("the initrd refused it: {why}");
    }
    if let Some(secs) = last_argument_of("deadline") {
        return format!("it was not confirmed within {secs} s, so the machine was reset");
    }
    match log.last().map(String::as_str) {
        Some("entered") => "it booted, but the machine was reset before the slot was confirmed \
                            and before its deadline: a panic, a power failure, or a reboot"
            .to_owned(),
        Some(_) => "the initrd started to set up the slot but did not finish".to_owned(),
        None if on_disk.boot_method == TrialBootMethod::Kexec => {
            "it was not seen to start: the machine was not rebooted by kexec, or the slot's \
             kernel or initrd failed to boot"
                .to_owned()
        }
        None => "it was not seen to start: the boot loader did not select it, or its kernel or \
                 initrd failed to boot"
            .to_owned(),
    }
}

/// An operation is not allowed in the current state of the image slots.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ImageSlotStateError {
    #[error(
        "neither slot is free: each is running, is the boot loader's default, or is armed for the next boot"
    )]
    NoneFree,
    /// The slot to be booted on trial is already running.
    #[error("slot {0} is already running")]
    Running(ImageSlotName),
    /// The slot to be booted on trial is already the boot loader's default.
    #[error("the next boot starts slot {0} anyway: it is the default")]
    Default(ImageSlotName),
    /// The slot to be booted on trial has no image.
    #[error("slot {0} is empty")]
    Empty(ImageSlotName),
    /// The slot's last trial boot failed.
    #[error("slot {name} was tried already and failed: {reason}; pass --again to try it anyway")]
    FailedBefore {
        name: ImageSlotName,
        /// Why the earlier trial boot failed.
        reason: String,
    },
    /// There is no slot to confirm, because the base system is running.
    #[error("the machine is running its own system, not an image slot")]
    NoSlotRunning,
    /// A slot that would be removed is running.
    #[error("the machine is running slot {0}: run `rebootctl slots leave` and reboot first")]
    StillRunning(ImageSlotName),
    /// A slot that would be removed is the boot loader's default.
    #[error("the boot loader starts slot {0} by default: run `rebootctl slots leave` first")]
    StillDefault(ImageSlotName),
}

/// Whether an image that has failed may be tried again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailedImagePolicy {
    /// A failed image is refused.
    Refuse,
    /// A failed image is accepted, because the administrator passed `--again`.
    Allow,
}

/// Selects the slot for the next image, never one that is running or that the boot loader is set to
/// start. Prefers an empty slot, then a bad one, then an untried one, then a good one.
pub fn select_writable_image_slot(
    slots: &[ImageSlotStatus; 2],
    boot_state: &ImageSlotBootState,
) -> Result<ImageSlotName, ImageSlotStateError> {
    let in_use = |name: &ImageSlotName| {
        [boot_state.running, boot_state.default, boot_state.one_shot].contains(&Some(*name))
    };
    let rank = |state: &ImageSlotState| match state {
        ImageSlotState::Empty => Some(0),
        ImageSlotState::Bad(_) => Some(1),
        ImageSlotState::Staged => Some(2),
        ImageSlotState::Good => Some(3),
        ImageSlotState::Armed | ImageSlotState::Trying => None,
    };
    let free = slots.iter().filter(|slot| !in_use(&slot.name));
    let ranked = free.filter_map(|slot| Some((rank(&slot.state)?, slot.name)));
    ranked.min().map(|(_, name)| name).ok_or(ImageSlotStateError::NoneFree)
}

/// Checks that a slot may be booted on trial.
pub fn check_trial_boot_allowed(
    name: ImageSlotName,
    state: &ImageSlotState,
    boot_state: &ImageSlotBootState,
    retry: FailedImagePolicy,
) -> Result<(), ImageSlotStateError> {
    if boot_state.running == Some(name) {
        return Err(ImageSlotStateError::Running(name));
    }
    if boot_state.default == Some(name) {
        return Err(ImageSlotStateError::Default(name));
    }
    match state {
        ImageSlotState::Empty => Err(ImageSlotStateError::Empty(name)),
        ImageSlotState::Bad(why) if retry == FailedImagePolicy::Refuse => {
            Err(ImageSlotStateError::FailedBefore { name, reason: why.clone() })
        }
        _ => Ok(()),
    }
}

/// Returns the running slot, which is the only one that may be confirmed as the default.
pub fn confirmable_image_slot(
    boot_state: &ImageSlotBootState,
) -> Result<ImageSlotName, ImageSlotStateError> {
    boot_state.running.ok_or(ImageSlotStateError::NoSlotRunning)
}

/// Checks that the slots may be removed: neither is running or the boot loader's default.
pub fn check_image_slots_removable(
    boot_state: &ImageSlotBootState,
) -> Result<(), ImageSlotStateError> {
    match (boot_state.running, boot_state.default) {
        (Some(name), _) => Err(ImageSlotStateError::StillRunning(name)),
        (None, Some(name)) => Err(ImageSlotStateError::StillDefault(name)),
        (None, None) => Ok(()),
    }
}

#[cfg(test)]
mod tests;
