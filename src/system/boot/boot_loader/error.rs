//! Errors from inspecting the boot loader and the firmware.

use std::{io, path::PathBuf};

use lockkeeper_host::trust::UntrustedFileError;

/// The next boot's kernel, or the Secure Boot state, cannot be determined from the boot loader's
/// and firmware's files.
#[derive(Debug, thiserror::Error)]
pub enum BootDetectionError {
    #[error("the boot loader {0} is not supported")]
    UnknownLoader(String),
    #[error("the running kernel was not started by GRUB")]
    NotGrub,
    #[error("/boot/grub/custom.cfg exists, and lockkeeper does not parse it")]
    GrubCustomMenu,
    #[error("GRUB's menu cannot be read")]
    GrubMenuUnreadable,
    #[error("GRUB has a one-shot entry set, which only a boot through GRUB clears")]
    GrubOneShot,
    #[error("GRUB's entry does not specify a kernel")]
    NoKernel,
    #[error("GRUB's entry does not specify an initrd")]
    NoInitrd,
    #[error("GRUB's entry does not specify its file system by UUID")]
    NoFileSystem,
    #[error("systemd-boot did not report which partition it was loaded from")]
    NoPartition,
    #[error("systemd-boot's entries cannot be read")]
    EntriesUnreadable,
    #[error("systemd-boot has a one-shot entry set, which only a boot through systemd-boot clears")]
    SystemdBootOneShot,
    #[error("systemd-boot's entry does not have exactly one kernel and one initrd")]
    NotOneKernel,
    #[error("cannot determine which entry {loader} starts next")]
    UnknownDefault { loader: &'static str },
    #[error("{loader}'s entry has a line that is not supported: {line}")]
    UnknownLine { loader: &'static str, line: String },
    #[error("cannot verify that the boot loader's {file} is in {}", directory.display())]
    UnresolvedPath { file: String, directory: PathBuf },
    #[error("the mount table cannot be read: {0}")]
    MountTable(#[source] io::Error),
    #[error(transparent)]
    Untrusted(#[from] UntrustedFileError),
    #[error("cannot determine whether Secure Boot is enabled: efivarfs is not mounted")]
    NoEfivars,
}
