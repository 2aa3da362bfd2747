//! Determines which kernel the next boot will start by reading GRUB's and systemd-boot's files,
//! sets their boot entry variables, checks kernels' signatures, and loads kernels for kexec. Also has
//! the parts of a new kernel's trial boot: the pin, the timer, and the checks before and the logs
//! after it.

pub mod boot_files;
pub mod boot_loader;
pub mod crash_log;
pub mod kexec;
pub mod modules;
pub mod passphrase;
pub mod secure_boot;
pub mod trial_timer;
