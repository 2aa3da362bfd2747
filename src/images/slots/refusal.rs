//! Why an operation on slots or images is refused.

use std::{io, path::PathBuf};

use jiff::Timestamp;
use lockkeeper_core::{
    channel::DocumentError,
    images::{Name, SlotRefusal, accounts::AccountConflict},
    packages::plan::PlanId,
};

use super::{files::MENU, obstacles::Obstacle};

const MIB: u64 = 1024 * 1024;

/// A refused operation. Sizes are in bytes. `Display` includes the cause.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum Refusal {
    #[error("this machine is not ready for slots: rebootctl slots adopt")]
    NotReady,
    #[error("this machine is not ready for slots, so there is nothing to undo")]
    NothingToAbandon,
    #[error("this machine cannot have slots: {}", list(.0))]
    Unsuitable(Vec<Obstacle>),
    #[error("the machine runs slot {0}: adopt is for its own system")]
    AdoptInSlot(Name),
    #[error("GRUB's menu does not have what it should: see rebootctl slots abandon")]
    MenuIncomplete,
    #[error("{} is in another file system than it was: mount its own, or run rebootctl slots adopt again, in \
         the machine's own system", .0.display())]
    Moved(PathBuf),
    #[error(
        "{0} is not what the package has: run rebootctl slots adopt again, in the machine's own system"
    )]
    Outdated(&'static str),
    #[error(transparent)]
    State(SlotRefusal),
    #[error("say which slot: not exactly one is staged and untried")]
    WhichSlot,
    #[error("not exactly one such slot is staged and untried")]
    NothingToOffer,
    #[error("the next boot is for updates (/system-update): reboot before")]
    OfflineUpdatePending,
    #[error("an update has begun, and not ended")]
    UpdateUnderWay,
    #[error("the update cycle tries plan {}: see rebootctl status", .0.short())]
    TrialUnderWay(PlanId),
    #[error("the slot that runs is not confirmed yet")]
    Unconfirmed,
    #[error("{} is not what was staged", .0.display())]
    FileChanged(PathBuf),
    #[error("{file} of slot {slot} is not what was staged")]
    CopyChanged { file: &'static str, slot: Name },
    #[error("this image was tried, and was bad; --again stages it all the same")]
    Denied,
    #[error("this image was tried here, and was bad")]
    FailedHere,
    #[error("{reason}; it is fetched again from {until} on")]
    RecentlyUnfit { reason: String, until: Timestamp },
    #[error("the plan is none of an image")]
    NotAnImagePlan,
    #[error("{0}")]
    BadIndex(DocumentError),
    #[error("the index is of {index} bytes, the image of {image}")]
    IndexSize { index: u64, image: u64 },
    #[error("the image is not under way (any more): stage it again")]
    NotUnderWay,
    #[error("another image was staged meanwhile: stage it again")]
    OtherImageStaged,
    #[error("another slot is free by now: stage it again")]
    OtherSlotFree,
    #[error("pieces of the image are missing, or damaged on the disk")]
    ChunksMissing,
    #[error("the pieces make an image with the SHA-256 {found}, not {expected}")]
    ChunksDigest { found: String, expected: String },
    #[error("{} has the SHA-256 {found}, not {expected}", file.display())]
    FileDigest { file: PathBuf, found: String, expected: String },
    #[error("{} MiB are needed for the image, and {} MiB free", need / MIB, free / MIB)]
    NoRoomForImage { need: u64, free: u64 },
    #[error("{} MiB are needed for a slot, and {} MiB free", need / MIB, free / MIB)]
    NoRoomForSlot { need: u64, free: u64 },
    #[error("no room for the image and {} MiB beside it: {cause}", spare / MIB)]
    DiskFull { spare: u64, cause: io::Error },
    #[error("the image has no {0}")]
    ImageLacks(&'static str),
    #[error("{path} does not fit: {conflict}")]
    Accounts { path: String, conflict: AccountConflict },
    #[error(
        "the image has neither a kernel with its modules nor modules for {running}, the kernel that runs here"
    )]
    NoKernel { running: String },
    #[error("{} of the running kernel is not there: reboot before", .0.display())]
    KernelFileGone(PathBuf),
    #[error("{} knows nothing of slots: update-initramfs -u", .0.display())]
    InitrdWithoutSlots(PathBuf),
    #[error(
        "the initrd for the image's kernel has no lvm, which finds this machine's root: install lvm2 in the \
         system that runs"
    )]
    InitrdWithoutLvm,
    #[error("the initrd for the image's kernel {release} has no {what}")]
    InitrdLacks { release: String, what: String },
    #[error("systemd-boot has not said which partition is its own")]
    NoPartition,
    #[error("systemd-boot's partition has {} MiB left, and slot {slot} takes {}", free / MIB, need / MIB)]
    PartitionFull { slot: Name, need: u64, free: u64 },
    #[error(
        "the machine's own system is not the first in systemd-boot's menu: its entries have no sort-key"
    )]
    NotFirstInMenu,
    #[error("{MENU} has no plain entry for slot {0}")]
    NoMenuEntry(Name),
    #[error("kexec has loaded nothing")]
    NothingLoaded,
    #[error("its image is in no slot")]
    NotInSlot,
    #[error("slot {slot}, where its image is, is {state}")]
    NotTriable { slot: Name, state: &'static str },
    #[error("slot {0} is tried in the next boot: rebootctl slots leave")]
    OtherSlotArmed(Name),
    #[error(
        "the slot that runs was staged by an earlier version: rebootctl slots leave, reboot, and stage it \
         again before"
    )]
    StagedByOlderVersion,
    #[error("another system runs")]
    NotRunning,
    #[error("plan {} was tried already; to try it again, stage it again", .0.short())]
    AlreadyTried(PlanId),
    #[error("nobody leaves it to the update cycle any more (rebootctl slots offer)")]
    NotOffered,
    #[error(
        "kexec-tools makes each reboot one without the boot loader, which knows the slots (LOAD_KEXEC in \
         /etc/default/kexec)"
    )]
    KexecTakesReboots,
    #[error("slot {slot} is {state}, so packages are left as they are (rebootctl slots)")]
    PackagesDuringTrial { slot: Name, state: &'static str },
    #[error("slot {slot} is {state}: an image is tried (rebootctl slots)")]
    RebootDuringTrial { slot: Name, state: &'static str },
}

fn list(obstacles: &[Obstacle]) -> String {
    obstacles.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
}
