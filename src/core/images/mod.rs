//! The two image slots, each of which can hold a whole operating system beside the *base system*
//! (the ordinary installation, which messages call "the machine's own system"). This module derives
//! a slot's state from its files and decides which operations are allowed; `lockkeeper-images` does
//! the I/O.
//!
//! A slot's state is never stored. It is derived from facts that are written before the action they
//! describe (a trial boot, a confirmation), so it is still correct after a power cut at any point.

pub mod accounts;
pub mod fstab;

use std::fmt;

use serde::{Deserialize, Serialize};

use super::time::BootId;

/// Prefix of the slots' boot loader entry ids; the slot name follows.
const ENTRY: &str = "lockkeeper-slot-";

/// Identifies one of the two image slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Name {
    A,
    B,
}

impl Name {
    pub const ALL: [Self; 2] = [Self::A, Self::B];

    /// Parses a slot name (`a` or `b`).
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|name| name.word() == text)
    }

    #[must_use]
    pub const fn word(self) -> &'static str {
        match self {
            Self::A => "a",
            Self::B => "b",
        }
    }

    /// Returns the id of this slot's entry in the boot loader's menu.
    #[must_use]
    pub fn entry(self) -> String {
        format!("{ENTRY}{}", self.word())
    }

    /// Returns the slot that a boot loader entry id refers to. systemd-boot uses the entry's file
    /// name, including `.conf`, as the id.
    #[must_use]
    pub fn of_entry(id: &str) -> Option<Self> {
        let id = id.strip_suffix(".conf").unwrap_or(id);
        Self::parse(id.strip_prefix(ENTRY)?)
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.word())
    }
}

/// How the machine boots into an image slot for a trial.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Starter {
    /// Through a one-shot boot loader entry.
    #[default]
    BootLoader,
    /// By kexec from the running kernel, used if the boot loader cannot clear a one-shot entry.
    Kexec,
}

/// Describes the image staged in a slot (`slot.json`), as read back from disk at the end of
/// staging.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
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
pub struct Found {
    /// The staged image; `None` if staging into this slot has never completed.
    pub record: Option<Record>,
    /// Whether the slot has been confirmed after a trial boot.
    pub good: bool,
    /// The boot during which the slot was armed for a trial; `None` if it never was.
    pub tried: Option<BootId>,
    /// The boot method that was in use when the slot was armed.
    pub starter: Starter,
    /// The initrd's log of the last trial boot, one event per line: `begun`, `entered`, `refused
    /// WHY`, `deadline SECONDS`.
    pub trail: Vec<String>,
}

/// Which image slot is running, and which ones the boot loader is set to start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Here {
    /// The running slot; `None` for the base system.
    pub running: Option<Name>,
    /// The slot selected for the next boot only.
    pub once: Option<Name>,
    /// The boot loader's default slot; `None` for the base system.
    pub default: Option<Name>,
    /// The slot that the boot loader refused to start because its kernel or initrd was damaged or
    /// had no checksums. Cleared when that slot is staged or armed again.
    pub damaged: Option<Name>,
    pub boot: BootId,
}

/// Where an image slot is in its life cycle: staged, booted on trial, then confirmed or failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "state", content = "reason", rename_all = "lowercase")]
pub enum SlotState {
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

impl SlotState {
    /// Returns the state's name as shown by `rebootctl slots`.
    #[must_use]
    pub const fn word(&self) -> &'static str {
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
pub struct Report {
    /// The running slot; `None` for the base system.
    pub running: Option<Name>,
    /// The boot loader's default slot; `None` for the base system.
    pub default: Option<Name>,
    /// The slot that was offered to the update cycle and has not been tried yet.
    #[serde(default)]
    pub offered: Option<Name>,
    pub slots: Vec<Shown>,
}

/// One image slot in an [`ImageSlotsReport`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shown {
    pub name: Name,
    #[serde(flatten)]
    pub standing: SlotState,
    /// How many more times the slot may be booted without being confirmed.
    pub tries_left: u32,
    /// The staged image; `None` if the slot is empty.
    pub record: Option<Record>,
}

/// Derives a slot's state from its files and the boot loader's settings.
#[must_use]
pub fn judge(name: Name, found: &Found, here: &Here) -> SlotState {
    if found.record.is_none() {
        return SlotState::Empty;
    }
    if here.running == Some(name) {
        return if found.good { SlotState::Good } else { SlotState::Trying };
    }
    // The initrd can refuse even a confirmed slot; it then makes the boot loader start another
    // system.
    let refused = found.trail.last().is_some_and(|line| line.starts_with("refused "));
    if found.good && refused {
        return SlotState::Bad(failure(found));
    }
    let unseen = found.good || found.trail.is_empty();
    if here.damaged == Some(name) && found.tried.is_some() && unseen {
        let why = "the boot loader found its kernel or its initrd damaged, and did not start it";
        return SlotState::Bad(why.to_owned());
    }
    if found.good {
        return SlotState::Good;
    }
    if here.once == Some(name) && found.trail.is_empty() {
        return SlotState::Armed;
    }
    match &found.tried {
        None => SlotState::Staged,
        // The trial was recorded, but arming was interrupted before the boot loader was configured.
        Some(boot) if *boot == here.boot && found.trail.is_empty() => SlotState::Staged,
        Some(_) => SlotState::Bad(failure(found)),
    }
}

/// Explains why a trial boot failed, based on the initrd's log.
fn failure(found: &Found) -> String {
    let trail = &found.trail;
    let after = |word: &str| {
        let mut lines = trail.iter().rev();
        lines.find_map(|line| line.strip_prefix(word)?.strip_prefix(' '))
    };
    if let Some(why) = after("refused") {
        return format!("the initrd refused it: {why}");
    }
    if let Some(secs) = after("deadline") {
        return format!("it was not confirmed within {secs} s, so the machine was reset");
    }
    match trail.last().map(String::as_str) {
        Some("entered") => "it booted, but the machine was reset before the slot was confirmed and before its deadline: a panic, \
            a power failure, or a reboot"
            .to_owned(),
        Some(_) => "the initrd started to set up the slot but did not finish".to_owned(),
        None if found.starter == Starter::Kexec => {
            "it was not seen to start: the machine was not rebooted by kexec, or the slot's kernel or initrd failed to boot"
                .to_owned()
        }
        None => "it was not seen to start: the boot loader did not select it, or its kernel or initrd failed to boot"
            .to_owned(),
    }
}

/// An operation is not allowed in the current state of the image slots.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum SlotRefusal {
    #[error("neither slot is free: each is running, is the boot loader's default, or is armed for the next boot")]
    NoneFree,
    /// The slot to be booted on trial is already running.
    #[error("slot {0} is already running")]
    Running(Name),
    /// The slot to be booted on trial is already the boot loader's default.
    #[error("the next boot starts slot {0} anyway: it is the default")]
    Default(Name),
    /// The slot to be booted on trial has no image.
    #[error("slot {0} is empty")]
    Empty(Name),
    /// The slot's last trial boot failed.
    #[error("slot {name} was tried already and failed: {reason}; pass --again to try it anyway")]
    FailedBefore {
        name: Name,
        /// Why the earlier trial boot failed.
        reason: String,
    },
    /// There is no slot to confirm, because the base system is running.
    #[error("the machine is running its own system, not an image slot")]
    NoSlotRuns,
    /// A slot that would be removed is running.
    #[error("the machine is running slot {0}: run `rebootctl slots leave` and reboot first")]
    StillRunning(Name),
    /// A slot that would be removed is the boot loader's default.
    #[error("the boot loader starts slot {0} by default: run `rebootctl slots leave` first")]
    StillDefault(Name),
}

/// Whether an image that has failed may be tried again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retry {
    /// A failed image is refused.
    Refuse,
    /// A failed image is accepted, because the administrator passed `--again`.
    Allow,
}

/// Selects the slot for the next image, never one that is running or that the boot loader is set to
/// start. Prefers an empty slot, then a bad one, then an untried one, then a good one.
pub fn writable(standings: &[(Name, SlotState); 2], here: &Here) -> Result<Name, SlotRefusal> {
    let in_use = |name: &Name| [here.running, here.default, here.once].contains(&Some(*name));
    let rank = |standing: &SlotState| match standing {
        SlotState::Empty => Some(0),
        SlotState::Bad(_) => Some(1),
        SlotState::Staged => Some(2),
        SlotState::Good => Some(3),
        SlotState::Armed | SlotState::Trying => None,
    };
    let free = standings.iter().filter(|(name, _)| !in_use(name));
    let ranked = free.filter_map(|(name, standing)| Some((rank(standing)?, *name)));
    ranked.min().map(|(_, name)| name).ok_or(SlotRefusal::NoneFree)
}

/// Checks that a slot may be booted on trial.
pub fn may_try(
    name: Name,
    standing: &SlotState,
    here: &Here,
    retry: Retry,
) -> Result<(), SlotRefusal> {
    if here.running == Some(name) {
        return Err(SlotRefusal::Running(name));
    }
    if here.default == Some(name) {
        return Err(SlotRefusal::Default(name));
    }
    match standing {
        SlotState::Empty => Err(SlotRefusal::Empty(name)),
        SlotState::Bad(why) if retry == Retry::Refuse => {
            Err(SlotRefusal::FailedBefore { name, reason: why.clone() })
        }
        _ => Ok(()),
    }
}

/// Returns the running slot, which is the only one that may be confirmed as the default.
pub fn may_confirm(here: &Here) -> Result<Name, SlotRefusal> {
    here.running.ok_or(SlotRefusal::NoSlotRuns)
}

/// Checks that the slots may be removed: neither is running or the boot loader's default.
pub fn may_abandon(here: &Here) -> Result<(), SlotRefusal> {
    match (here.running, here.default) {
        (Some(name), _) => Err(SlotRefusal::StillRunning(name)),
        (None, Some(name)) => Err(SlotRefusal::StillDefault(name)),
        (None, None) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn boot(id: &str) -> BootId {
        BootId(id.to_owned())
    }

    fn own(id: &str) -> Here {
        Here { running: None, once: None, default: None, damaged: None, boot: boot(id) }
    }

    fn staged() -> Found {
        let text = String::new;
        let record = Record {
            schema: 1,
            version: text(),
            image: text(),
            size: 1,
            kernel_release: text(),
            kernel: text(),
            initrd: text(),
        };
        Found { record: Some(record), ..Found::default() }
    }

    fn tried(trail: &[&str]) -> Found {
        let trail = trail.iter().map(|line| (*line).to_owned()).collect();
        Found { tried: Some(boot("1")), trail, ..staged() }
    }

    #[test]
    fn a_slot_goes_from_staged_to_good_or_bad() {
        let armed = Here { once: Some(Name::A), ..own("1") };
        let in_it = Here { running: Some(Name::A), ..own("2") };
        assert_eq!(judge(Name::A, &Found::default(), &own("1")), SlotState::Empty);
        assert_eq!(judge(Name::A, &staged(), &own("1")), SlotState::Staged);
        assert_eq!(judge(Name::A, &tried(&[]), &armed), SlotState::Armed);
        let later = Here { boot: boot("2"), ..armed.clone() };
        assert_eq!(judge(Name::A, &tried(&[]), &later), SlotState::Armed, "still armed after a power cut");
        let kept = judge(Name::A, &tried(&["begun", "entered"]), &later);
        assert!(matches!(kept, SlotState::Bad(_)), "GRUB could not clear its one-shot entry");
        assert_eq!(judge(Name::A, &tried(&["begun", "entered"]), &in_it), SlotState::Trying);
        let good = Found { good: true, ..tried(&["begun", "entered"]) };
        for here in [&in_it, &own("3"), &armed] {
            assert_eq!(judge(Name::A, &good, here), SlotState::Good);
        }
        assert_eq!(judge(Name::A, &good, &own("1")).tries_left(), 0);
    }

    #[test]
    fn an_arming_that_was_cut_off_costs_no_try() {
        assert_eq!(judge(Name::A, &tried(&[]), &own("1")), SlotState::Staged);
    }

    #[test]
    fn a_try_that_nobody_confirmed_is_bad_in_the_next_boot_and_says_why() {
        for (trail, part) in [
            (&[][..], "not seen to start"),
            (&["begun"], "did not finish"),
            (&["begun", "entered"], "a panic"),
            (&["begun", "entered", "deadline 120"], "within 120 s"),
            (&["begun", "refused it has no /sbin/init"], "refused it: it has no /sbin/init"),
        ] {
            let SlotState::Bad(why) = judge(Name::A, &tried(trail), &own("2")) else {
                panic!("{trail:?}");
            };
            assert!(why.contains(part), "{why}");
        }
    }

    #[test]
    fn what_the_boot_loader_did_not_start_is_bad_by_its_word() {
        let here = Here { damaged: Some(Name::A), ..own("2") };
        let why = |found: &Found| match judge(Name::A, found, &here) {
            SlotState::Bad(why) => why,
            other => panic!("{other:?}"),
        };
        assert!(why(&tried(&[])).contains("damaged"));
        assert!(why(&tried(&["begun", "entered"])).contains("a panic"), "it was started after all");
        let good = |trail| Found { good: true, ..tried(trail) };
        assert!(why(&good(&["begun", "entered"])).contains("damaged"));
        let refused = good(&["begun", "entered", "begun", "refused x"]);
        assert!(why(&refused).contains("it: x"));
        let forgotten = judge(Name::A, &refused, &own("2"));
        assert!(matches!(forgotten, SlotState::Bad(_)), "stays bad after the default entry has changed");
        assert_eq!(judge(Name::A, &staged(), &here), SlotState::Staged, "the damage report was for an earlier image");
        let inside = Here { running: Some(Name::A), ..here };
        assert_eq!(judge(Name::A, &good(&["begun", "entered"]), &inside), SlotState::Good);
    }

    #[test]
    fn what_runs_or_is_started_is_never_written() {
        let each = |a: SlotState, b: SlotState| [(Name::A, a), (Name::B, b)];
        let bad = || SlotState::Bad(String::new());
        let here = own("1");
        assert_eq!(writable(&each(SlotState::Empty, SlotState::Empty), &here), Ok(Name::A));
        assert_eq!(writable(&each(SlotState::Good, bad()), &here), Ok(Name::B));
        assert_eq!(writable(&each(SlotState::Staged, SlotState::Good), &here), Ok(Name::A));
        let by_default = Here { default: Some(Name::A), ..own("1") };
        assert_eq!(writable(&each(SlotState::Empty, SlotState::Good), &by_default), Ok(Name::B));
        let both = Here { running: Some(Name::B), ..by_default };
        assert!(writable(&each(SlotState::Good, SlotState::Trying), &both).is_err());
        let next = Here { once: Some(Name::B), ..own("1") };
        assert_eq!(writable(&each(SlotState::Good, SlotState::Armed), &next), Ok(Name::A));
    }

    #[test]
    fn what_may_be_tried_confirmed_and_abandoned() {
        let bad = SlotState::Bad("a panic".to_owned());
        assert!(may_try(Name::A, &SlotState::Empty, &own("1"), Retry::Allow).is_err());
        assert!(may_try(Name::A, &SlotState::Staged, &own("1"), Retry::Refuse).is_ok());
        assert!(
            may_try(Name::A, &bad, &own("1"), Retry::Refuse)
                .unwrap_err()
                .to_string()
                .contains("a panic")
        );
        assert!(may_try(Name::A, &bad, &own("1"), Retry::Allow).is_ok());
        let inside = Here { running: Some(Name::A), ..own("1") };
        assert!(may_try(Name::A, &SlotState::Good, &inside, Retry::Allow).is_err());
        let by_default = Here { default: Some(Name::A), ..own("1") };
        let why =
            may_try(Name::A, &SlotState::Good, &by_default, Retry::Allow).unwrap_err().to_string();
        assert!(why.contains("it is the default"), "{why}");
        assert!(may_try(Name::A, &SlotState::Good, &own("1"), Retry::Refuse).is_ok());
        assert_eq!(may_confirm(&inside), Ok(Name::A));
        assert!(may_confirm(&own("1")).is_err());
        assert!(may_abandon(&inside).is_err());
        assert!(may_abandon(&Here { default: Some(Name::B), ..own("1") }).is_err());
        assert!(may_abandon(&own("1")).is_ok());
    }

    #[test]
    fn entries_are_named_after_their_slots() {
        for name in Name::ALL {
            assert_eq!(Name::of_entry(&name.entry()), Some(name));
        }
        assert_eq!(Name::of_entry("lockkeeper-slot-c"), None);
        assert_eq!(Name::of_entry("gnulinux-simple"), None);
    }
}
