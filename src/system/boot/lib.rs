//! Determines which kernel the next boot will start by reading GRUB's and systemd-boot's files,
//! sets their boot entry variables, checks kernels' signatures, and loads kernels for kexec. Also has
//! what trial boots of kernels and of image slots share: boot entries, kernel arguments, the timer, and the
//! choice of the initrd tool.

pub mod boot_check;
pub mod boot_files;
pub mod boot_loader;
pub mod crash_log;
pub mod initrd_tool;
pub mod kexec;
pub mod kexec_history;
pub mod modules;
pub mod passphrase;
pub mod secure_boot;
pub mod trial_timer;
