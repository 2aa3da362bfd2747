//! Determines which kernel the next boot will start by reading GRUB's and systemd-boot's files,
//! sets their boot entry variables, and loads kernels for kexec.

pub mod boot_files;
pub mod boot_loader;
pub mod kexec;
