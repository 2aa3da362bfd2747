//! Why the boot loader's next choice cannot be determined.

use std::{io, path::PathBuf};

use lockkeeper_host::trust::Untrusted;

/// The firmware's or the boot loader's files do not tell what the next boot starts.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum LoaderError {
    #[error("{0} is not known")]
    UnknownLoader(String),
    #[error("GRUB has not started this kernel")]
    NotGrub,
    #[error("/boot/grub/custom.cfg is there, and not read")]
    GrubCustomMenu,
    #[error("GRUB's menu cannot be read")]
    GrubMenuUnreadable,
    #[error("GRUB has a choice for one boot, which only GRUB uses up")]
    GrubOneShot,
    #[error("GRUB's entry does not say which kernel")]
    NoKernel,
    #[error("GRUB's entry does not say which initrd")]
    NoInitrd,
    #[error("GRUB's entry does not say on which file system, by its id")]
    NoFileSystem,
    #[error("systemd-boot does not say which partition is its own")]
    NoPartition,
    #[error("systemd-boot's entries cannot be read")]
    EntriesUnreadable,
    #[error("systemd-boot has a choice for one boot, which only it uses up")]
    SystemdBootOneShot,
    #[error("systemd-boot's entry is not of one kernel and one initrd")]
    NotOneKernel,
    #[error("what {loader} starts next is not understood")]
    UnknownDefault { loader: &'static str },
    #[error("{loader}'s entry has a line that is not understood: {line}")]
    UnknownLine { loader: &'static str, line: String },
    #[error("{file} is not known to lie in {}", directory.display())]
    Elsewhere { file: String, directory: PathBuf },
    #[error("the mount table cannot be read: {0}")]
    MountTable(#[source] io::Error),
    #[error(transparent)]
    Untrusted(#[from] Untrusted),
    #[error("whether Secure Boot is on cannot be determined: efivarfs is not mounted")]
    NoEfivars,
}
