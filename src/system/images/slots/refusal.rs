//! The reasons for refusing an operation on image slots, with their messages for administrators.

use std::{io, path::PathBuf};

use jiff::Timestamp;
use lockkeeper_boot::secure_boot::KernelRejection;
use lockkeeper_core::{packages::plan::PlanId, text};
use lockkeeper_image_slots::{ImageSlotName, ImageSlotStateError, accounts::AccountConflict};
use lockkeeper_releases::ChannelDocumentError;

use super::{files::GRUB_MENU_PATH, obstacles::SlotAdoptionObstacle};

const MIB: u64 = 1024 * 1024;

/// Why an operation on image slots was refused. Sizes are in bytes. `Display` includes the cause.
#[derive(Debug, thiserror::Error)]
pub enum ImageSlotRefusal {
    #[error("this machine is not ready for slots: run `rebootctl slots adopt`")]
    NotReady,
    #[error("this machine is not ready for slots, so there is nothing to undo")]
    NothingToAbandon,
    #[error("this machine cannot have slots: {}", join_obstacles(.0))]
    Unsuitable(Vec<SlotAdoptionObstacle>),
    #[error(
        "the machine is running slot {0}: run `rebootctl slots adopt` in the machine's own system"
    )]
    AdoptInSlot(ImageSlotName),
    #[error(
        "the regenerated GRUB menu lacks the slot entries or the saved default; `rebootctl slots abandon` reverts the changes"
    )]
    MenuIncomplete,
    #[error("{} is on a different file system than before: mount the original one, or run `rebootctl slots adopt \
        --yes` again in the machine's own system", .0.display())]
    Moved(PathBuf),
    #[error(
        "{0} differs from the packaged version: run `rebootctl slots adopt --yes` again in the machine's own system"
    )]
    Outdated(&'static str),
    #[error(transparent)]
    State(ImageSlotStateError),
    #[error("specify a slot: either none or both are staged and untried")]
    AmbiguousSlot,
    #[error("cannot offer a slot: exactly one matching slot must be staged and untried")]
    NothingToOffer,
    #[error("an offline update is pending for the next boot (/system-update): reboot first")]
    OfflineUpdatePending,
    #[error("a package update has started and has not finished")]
    UpdateUnderWay,
    #[error("the update cycle is trying the image of plan {}: see `rebootctl status`", .0.short())]
    TrialUnderWay(PlanId),
    #[error("the running slot is not confirmed yet")]
    Unconfirmed,
    #[error("{} has changed since it was staged", .0.display())]
    FileChanged(PathBuf),
    #[error("{file} of slot {slot} has changed since it was staged")]
    CopyChanged { file: &'static str, slot: ImageSlotName },
    #[error("this image failed an earlier trial boot; pass --again to stage it anyway")]
    Denied,
    #[error("this image failed an earlier trial boot on this machine")]
    FailedHere,
    #[error("{reason}; it will not be downloaded again before {}", text::format_utc(*until))]
    RecentlyUnusable { reason: String, until: Timestamp },
    #[error("the plan does not contain an image")]
    NotAnImagePlan,
    #[error("{0}")]
    BadIndex(ChannelDocumentError),
    #[error("the chunk index describes {index} bytes, but the image has {image}")]
    IndexSizeMismatch { index: u64, image: u64 },
    #[error("no download of this image is in progress: stage it again")]
    NoDownloadInProgress,
    #[error("another image was staged during the download: stage this one again")]
    OtherImageStaged,
    #[error("the free slot changed during the download: stage the image again")]
    FreeSlotChanged,
    #[error("chunks of the image are missing or damaged on disk")]
    ChunksMissing,
    #[error("the assembled image has the SHA-256 {found}, not {expected}")]
    AssembledDigestMismatch { found: String, expected: String },
    #[error("{} has the SHA-256 {found}, not {expected}", file.display())]
    FileDigestMismatch { file: PathBuf, found: String, expected: String },
    #[error("{} MiB are needed for the image, but only {} MiB are free", need / MIB, free / MIB)]
    NoSpaceForImage { need: u64, free: u64 },
    #[error("{} MiB are needed for a slot, but only {} MiB are free", need / MIB, free / MIB)]
    NoSpaceForSlot { need: u64, free: u64 },
    #[error("not enough disk space for the image plus a reserve of {} MiB: {cause}", spare / MIB)]
    DiskFull { spare: u64, cause: io::Error },
    #[error("the image has no {0}")]
    MissingFromImage(&'static str),
    #[error("cannot merge {path} with the image's: {conflict}")]
    AccountMerge { path: String, conflict: AccountConflict },
    #[error(
        "the image has neither a kernel with its modules nor modules for the running kernel {running}"
    )]
    NoKernel { running: String },
    #[error("Secure Boot would refuse the image's kernel {release}: {reason}")]
    KernelRejected { release: String, reason: KernelRejection },
    #[error("{} of the running kernel is missing: reboot first", .0.display())]
    KernelFileGone(PathBuf),
    #[error("{} was built without support for slots: run `update-initramfs -u` or `dracut --force`", .0.display())]
    InitrdWithoutSlots(PathBuf),
    #[error(
        "the initrd for the image's kernel has no lvm, which is needed to find this machine's root file \
            system: install lvm2 in the running system"
    )]
    InitrdWithoutLvm,
    #[error("the initrd for the image's kernel {release} has no {component}")]
    MissingFromInitrd { release: String, component: String },
    #[error("systemd-boot did not report which partition it was loaded from")]
    NoPartition,
    #[error("systemd-boot's partition has {} MiB free, but slot {slot} needs {} MiB", free / MIB, need / MIB)]
    PartitionFull { slot: ImageSlotName, need: u64, free: u64 },
    #[error(
        "the machine's own system would not be first in systemd-boot's menu, because its entries have no sort-key"
    )]
    NotFirstInMenu,
    #[error("{GRUB_MENU_PATH} has no entry for slot {0}, or the entry uses quotes or variables")]
    NoMenuEntry(ImageSlotName),
    #[error("kexec reported success, but no kernel is loaded")]
    NothingLoaded,
    #[error("the plan's image is not in any slot")]
    NotInSlot,
    #[error("the image cannot be tried: the state of its slot {slot} is {state}")]
    NotTriable { slot: ImageSlotName, state: &'static str },
    #[error("slot {0} is already armed for the next boot; `rebootctl slots leave` cancels that")]
    OtherSlotArmed(ImageSlotName),
    #[error(
        "the running slot was staged by an earlier version of lockkeeper: first run `rebootctl slots leave`, \
            reboot, and stage it again"
    )]
    StagedByOlderVersion,
    #[error("the image is not the running system")]
    NotRunning,
    #[error("plan {} was tried already; to try it again, stage it again", .0.short())]
    AlreadyTried(PlanId),
    #[error("the image is no longer offered to the update cycle (rebootctl slots offer)")]
    NotOffered,
    #[error(
        "kexec-tools turns every reboot into a kexec, which bypasses the boot loader that starts the slots \
            (LOAD_KEXEC in /etc/default/kexec)"
    )]
    KexecReplacesReboots,
    #[error(
        "slot {slot} is {state}, so no packages are changed during its trial (see `rebootctl slots`)"
    )]
    PackagesDuringTrial { slot: ImageSlotName, state: &'static str },
    #[error("slot {slot} is {state}: an image trial is in progress (see `rebootctl slots`)")]
    RebootDuringTrial { slot: ImageSlotName, state: &'static str },
}

fn join_obstacles(obstacles: &[SlotAdoptionObstacle]) -> String {
    obstacles.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
}
