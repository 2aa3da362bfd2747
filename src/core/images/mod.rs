//! Two places for whole systems beside the machine's own: what each is worth, by what is found on disk,
//! and what may be done with it.
//!
//! Nothing here is remembered as a verdict. A verdict follows from facts that were written before the act
//! they tell of (a try, a confirmation), so that a power cut after any of them leaves a true one.

pub mod accounts;
pub mod fstab;

use std::fmt;

use serde::{Deserialize, Serialize};

use super::time::BootId;

/// Beginning of the ids of the boot loader's entries; the name of the slot follows.
const ENTRY: &str = "lockkeeper-slot-";

/// A place for a system.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Name {
    /// `a`
    A,
    /// `b`
    B,
}

impl Name {
    /// Both.
    pub const ALL: [Self; 2] = [Self::A, Self::B];

    /// The slot that is called so.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|name| name.word() == text)
    }

    /// `a`, `b`.
    #[must_use]
    pub const fn word(self) -> &'static str {
        match self {
            Self::A => "a",
            Self::B => "b",
        }
    }

    /// The id of its entry in the boot loader's menu.
    #[must_use]
    pub fn entry(self) -> String {
        format!("{ENTRY}{}", self.word())
    }

    /// The slot whose entry has that id. systemd-boot has the name of the entry's file for it.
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

/// Who starts a slot that is tried.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Starter {
    /// The boot loader, by a choice for the next boot alone.
    #[default]
    BootLoader,
    /// The running kernel (kexec), where the boot loader could not take such a choice back.
    Kexec,
}

/// What was staged, as it was seen on disk when that was done.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// Format of this document: 1.
    pub schema: u32,
    /// The image's `IMAGE_VERSION`, or else the version of the system in it; empty when it says neither.
    pub version: String,
    /// SHA-256 of the image as it lies in the slot, in hex.
    pub image: String,
    /// Its length in bytes.
    pub size: u64,
    /// Release of the kernel (`6.1.0-50-cloud-amd64`), for which the image has modules.
    pub kernel_release: String,
    /// SHA-256 of the slot's copy of the kernel.
    pub kernel: String,
    /// SHA-256 of the slot's copy of the initrd.
    pub initrd: String,
}

/// A slot as it is found on disk.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Found {
    /// What was staged into it; `None` when nothing was, to its end.
    pub record: Option<Record>,
    /// Somebody has confirmed it.
    pub good: bool,
    /// The boot in which its try was armed; `None` when it never was.
    pub tried: Option<BootId>,
    /// Who was to start it then.
    pub starter: Starter,
    /// What the initrd has left of the last try, a line each: `begun`, `entered`, `refused WHY`,
    /// `deadline SECONDS`.
    pub trail: Vec<String>,
}

/// Where the machine is, and where it is going.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Here {
    /// The slot that runs; `None` for the machine's own system.
    pub running: Option<Name>,
    /// The boot loader's choice for the next boot alone.
    pub once: Option<Name>,
    /// The boot loader's choice for all others; `None` for the machine's own system.
    pub default: Option<Name>,
    /// The slot that the boot loader did not start, since its kernel or its initrd was damaged, or had no
    /// sums; until it is staged or armed again.
    pub damaged: Option<Name>,
    /// This boot.
    pub boot: BootId,
}

/// What a slot is worth.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "state", content = "reason", rename_all = "lowercase")]
pub enum SlotState {
    /// There is nothing in it that could be started.
    Empty,
    /// It may be tried once.
    Staged,
    /// The next boot tries it.
    Armed,
    /// It runs, and nobody has confirmed it yet.
    Trying,
    /// It ran, and was confirmed.
    Good,
    /// It was tried and not confirmed: why, in words.
    Bad(String),
}

impl SlotState {
    /// One word.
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

    /// How often it may still be started without being confirmed.
    #[must_use]
    pub const fn tries_left(&self) -> u32 {
        match self {
            Self::Staged | Self::Armed => 1,
            Self::Empty | Self::Trying | Self::Good | Self::Bad(_) => 0,
        }
    }
}

/// What `rebootctl slots` shows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The slot that runs; `None` for the machine's own system.
    pub running: Option<Name>,
    /// The slot that the boot loader starts by default; `None` for the machine's own system.
    pub default: Option<Name>,
    /// The slot that is left to the update cycle, and was not tried yet.
    #[serde(default)]
    pub offered: Option<Name>,
    /// Both slots.
    pub slots: Vec<Shown>,
}

/// A slot, as it is shown.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shown {
    /// Which.
    pub name: Name,
    /// What it is worth.
    #[serde(flatten)]
    pub standing: SlotState,
    /// [`SlotState::tries_left`].
    pub tries_left: u32,
    /// What is in it.
    pub record: Option<Record>,
}

/// What is to be made of what was found.
#[must_use]
pub fn judge(name: Name, found: &Found, here: &Here) -> SlotState {
    if found.record.is_none() {
        return SlotState::Empty;
    }
    if here.running == Some(name) {
        return if found.good { SlotState::Good } else { SlotState::Trying };
    }
    // One that was good may be refused by its own initrd, which has the loader start another system then.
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
        // The try was written down, and power or somebody has come between: the loader was not told.
        Some(boot) if *boot == here.boot && found.trail.is_empty() => SlotState::Staged,
        Some(_) => SlotState::Bad(failure(found)),
    }
}

/// Why a try came to nothing, by what the initrd has left of it.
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
        Some("entered") => "it was started, and the machine was reset before it was confirmed \
                            and before its time was over: a panic, a lost power, or a reboot"
            .to_owned(),
        Some(_) => "the initrd began with it, and did not come to its end".to_owned(),
        None if found.starter == Starter::Kexec => {
            "it was not seen to start: the machine was not rebooted by kexec, its kernel did not come up, or \
             its initrd did not"
                .to_owned()
        }
        None => "it was not seen to start: the boot loader did not take it, its kernel did not come up, \
                 or its initrd did not"
            .to_owned(),
    }
}

/// Why an operation on the slots is refused.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum SlotRefusal {
    /// No slot can take an image.
    #[error("neither slot is free: one of them runs, is started by default, or is tried next")]
    NoneFree,
    /// The slot to try is running.
    #[error("slot {0} runs already")]
    Running(Name),
    /// The slot to try is the default.
    #[error("the next boot starts slot {0} anyway: it is the default")]
    Default(Name),
    /// The slot to try has no image.
    #[error("slot {0} is empty")]
    Empty(Name),
    /// The slot's last trial failed.
    #[error("slot {name} was tried already: {reason}; --again tries it all the same")]
    FailedBefore {
        /// The slot.
        name: Name,
        /// The reason in [`SlotState::Bad`].
        reason: String,
    },
    /// There is no slot to confirm.
    #[error("the machine runs its own system, and no slot")]
    NoSlotRuns,
    /// A slot that would be removed is running.
    #[error("the machine runs slot {0}: `rebootctl slots leave`, and reboot, before")]
    StillRunning(Name),
    /// A slot that would be removed is the default.
    #[error("the boot loader starts slot {0} by default: `rebootctl slots leave` before")]
    StillDefault(Name),
}

/// Whether an image that has failed may be tried again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retry {
    /// A failed image is refused.
    Refuse,
    /// The administrator has passed `--again`.
    Allow,
}

/// The slot that the next image may be written to: never the one that runs, or that the boot loader
/// starts. Of the others an empty one first, then a bad one, one that was never tried, a good one.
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

/// What speaks against trying a slot.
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

/// The slot that may be made the default: the one that runs.
pub fn may_confirm(here: &Here) -> Result<Name, SlotRefusal> {
    here.running.ok_or(SlotRefusal::NoSlotRuns)
}

/// What speaks against taking all of it away again.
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
        assert_eq!(judge(Name::A, &tried(&[]), &later), SlotState::Armed, "power came between");
        let kept = judge(Name::A, &tried(&["begun", "entered"]), &later);
        assert!(matches!(kept, SlotState::Bad(_)), "GRUB could not take its choice back");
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
            (&["begun"], "did not come to its end"),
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
        assert!(matches!(forgotten, SlotState::Bad(_)), "the loader has another default since");
        assert_eq!(judge(Name::A, &staged(), &here), SlotState::Staged, "that was another image");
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
