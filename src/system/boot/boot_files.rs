//! Detects changes to the files that the next boot reads: kernels, initrds and the boot loader's
//! files. Such changes rule out a soft reboot or a kexec.

use std::{fs, io, os::unix::fs::MetadataExt, path::Path};

use lockkeeper_core::packages::kernel_name::KERNEL_FILE_PREFIXES;

/// How many directory levels below `/boot` are scanned.
const MAX_BOOT_DIR_SCAN_DEPTH: u32 = 5;

/// Returns a kernel, initrd or boot loader file below `boot` that changed at or after `since`
/// (seconds since the epoch), if there is one.
///
/// # Errors
/// If part of the directory tree cannot be read.
pub fn find_boot_file_changed_since(boot: &Path, since: i64) -> io::Result<Option<String>> {
    find_changed_file(boot, since, MAX_BOOT_DIR_SCAN_DEPTH, file_affects_next_boot)
}

/// Like [`find_boot_file_changed_since`], but considers only the boot loader's code and firmware updates.
///
/// # Errors
/// If part of the directory tree cannot be read.
pub(crate) fn find_loader_file_changed_since(
    boot: &Path,
    since: i64,
) -> io::Result<Option<String>> {
    find_changed_file(boot, since, MAX_BOOT_DIR_SCAN_DEPTH, is_loader_or_firmware_file)
}

/// Returns when the kernel `release` was written to `boot`, in seconds since the epoch.
#[must_use]
pub fn kernel_installed_at(boot: &Path, release: &str) -> Option<i64> {
    let file = |prefix| fs::metadata(boot.join(format!("{prefix}{release}"))).ok();
    KERNEL_FILE_PREFIXES.into_iter().find_map(file).map(|file| file.ctime())
}

fn find_changed_file(
    directory: &Path,
    since: i64,
    depth: u32,
    is_relevant: fn(&str) -> bool,
) -> io::Result<Option<String>> {
    if !directory.try_exists()? {
        return Ok(None);
    }
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let metadata = entry.metadata()?;
        let found = if metadata.is_dir() && depth > 0 {
            find_changed_file(&entry.path(), since, depth - 1, is_relevant)?
        } else {
            let name = entry.file_name();
            // Compare ctime, because packaged files keep the mtime from their package.
            let newer = metadata.ctime() >= since && is_relevant(&name.to_string_lossy());
            newer.then(|| entry.path().display().to_string())
        };
        if found.is_some() {
            return Ok(found);
        }
    }
    Ok(None)
}

/// Returns whether a file affects the next boot. Excludes files that every boot rewrites, such as
/// GRUB's environment block and systemd-boot's random seed.
fn file_affects_next_boot(name: &str) -> bool {
    let prefixes = ["vmlinu", "initrd", "initramfs", "linux"];
    let suffixes = [".efi", ".EFI", ".img", ".cfg", ".conf", ".mod"];
    prefixes.iter().any(|start| name.starts_with(start))
        || suffixes.iter().any(|end| name.ends_with(end))
}

/// Returns whether a file is boot loader code or a firmware capsule, rather than a boot menu,
/// kernel or initrd.
fn is_loader_or_firmware_file(name: &str) -> bool {
    let prefixes = ["vmlinu", "initrd", "initramfs", "linux"];
    let suffixes = [".efi", ".img", ".mod", ".cap"];
    let name = name.to_ascii_lowercase();
    suffixes.iter().any(|end| name.ends_with(end))
        && !prefixes.iter().any(|start| name.starts_with(start))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changed_kernel_or_loader_is_detected_but_grubenv_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let boot = dir.path().join("boot");
        assert_eq!(find_boot_file_changed_since(&boot, 0).unwrap(), None);
        fs::create_dir_all(boot.join("grub")).unwrap();
        fs::write(boot.join("grub/grubenv"), "").unwrap();
        assert_eq!(find_boot_file_changed_since(&boot, 0).unwrap(), None);
        for name in
            ["vmlinuz-6.1.0-56-amd64", "initrd.img-6.1", "grub/grub.cfg", "EFI/x/grubx64.efi"]
        {
            let path = boot.join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, "").unwrap();
            let ctime = fs::metadata(&path).unwrap().ctime();
            let seen = find_boot_file_changed_since(&boot, ctime).unwrap();
            assert_eq!(seen.as_deref(), path.to_str());
            assert_eq!(find_boot_file_changed_since(&boot, ctime + 1).unwrap(), None);
            fs::remove_file(&path).unwrap();
        }
    }

    #[test]
    fn menus_and_kernels_are_not_loader_files() {
        for (name, expected) in [
            ("vmlinuz-6.1.0-56-amd64", false),
            ("initrd.img", false),
            ("initramfs-6.9.img", false),
            ("grub.cfg", false),
            ("token-6.1.conf", false),
            ("core.img", true),
            ("normal.mod", true),
            ("BOOTX64.EFI", true),
            ("fwupd-0123.cap", true),
        ] {
            assert_eq!(is_loader_or_firmware_file(name), expected, "{name}");
        }
    }
}
