//! What the next boot will start: the boot loaders' files, kernels and their initramfs, and kexec.

pub mod boot_files;
pub mod boot_loader;
pub mod kexec;
