//! Detects changes to the files that the next boot reads: kernels, initrds and the boot loader's
//! files. Such changes rule out a soft reboot or a kexec.

use std::{fs, io, os::unix::fs::MetadataExt, path::Path};

/// How many directory levels below `/boot` are scanned.
const DEPTH: u32 = 5;

/// Returns a kernel, initrd or boot loader file below `boot` that changed at or after `since`
/// (seconds since the epoch), if there is one.
///
/// # Errors
/// If part of the directory tree cannot be read.
pub fn changed_since(boot: &Path, since: i64) -> io::Result<Option<String>> {
    look(boot, since, DEPTH, starts_something)
}

/// Like [`changed_since`], but considers only the boot loader's code and firmware updates.
///
/// # Errors
/// If part of the directory tree cannot be read.
pub(crate) fn loader_changed_since(boot: &Path, since: i64) -> io::Result<Option<String>> {
    look(boot, since, DEPTH, is_of_the_loader)
}

fn look(
    directory: &Path,
    since: i64,
    depth: u32,
    counts: fn(&str) -> bool,
) -> io::Result<Option<String>> {
    if !directory.try_exists()? {
        return Ok(None);
    }
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let about = entry.metadata()?;
        let found = if about.is_dir() && depth > 0 {
            look(&entry.path(), since, depth - 1, counts)?
        } else {
            let name = entry.file_name();
            // Compare ctime, because packaged files keep the mtime from their package.
            let newer = about.ctime() >= since && counts(&name.to_string_lossy());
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
fn starts_something(name: &str) -> bool {
    let starts = ["vmlinu", "initrd", "initramfs", "linux"];
    let ends = [".efi", ".EFI", ".img", ".cfg", ".conf", ".mod"];
    starts.iter().any(|start| name.starts_with(start)) || ends.iter().any(|end| name.ends_with(end))
}

/// Returns whether a file is boot loader code or a firmware capsule, rather than a boot menu,
/// kernel or initrd.
fn is_of_the_loader(name: &str) -> bool {
    let starts = ["vmlinu", "initrd", "initramfs", "linux"];
    let ends = [".efi", ".img", ".mod", ".cap"];
    let name = name.to_ascii_lowercase();
    ends.iter().any(|end| name.ends_with(end))
        && !starts.iter().any(|start| name.starts_with(start))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_kernel_or_loader_is_seen_and_what_each_boot_writes_is_not() {
        let dir = tempfile::tempdir().unwrap();
        let boot = dir.path().join("boot");
        assert_eq!(changed_since(&boot, 0).unwrap(), None);
        fs::create_dir_all(boot.join("grub")).unwrap();
        fs::write(boot.join("grub/grubenv"), "").unwrap();
        assert_eq!(changed_since(&boot, 0).unwrap(), None);
        for name in
            ["vmlinuz-6.1.0-56-amd64", "initrd.img-6.1", "grub/grub.cfg", "EFI/x/grubx64.efi"]
        {
            let path = boot.join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, "").unwrap();
            let ctime = fs::metadata(&path).unwrap().ctime();
            let seen = changed_since(&boot, ctime).unwrap();
            assert_eq!(seen.as_deref(), path.to_str());
            assert_eq!(changed_since(&boot, ctime + 1).unwrap(), None);
            fs::remove_file(&path).unwrap();
        }
    }

    #[test]
    fn a_new_menu_or_kernel_is_nothing_of_the_loader() {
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
            assert_eq!(is_of_the_loader(name), expected, "{name}");
        }
    }
}
