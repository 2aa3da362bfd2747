//! Derives an image slot's `/etc/fstab` from the machine's, without the root file system and the
//! boot loader's partition.

/// Mount points at which the slots may have separate file systems; the initrd mounts them.
pub const IMAGE_SLOT_MOUNT_POINTS: [&str; 3] = ["/.slots", "/.slots/a", "/.slots/b"];
/// Mount points omitted from a slot's fstab: the root, and the EFI system partition, which a slot
/// must not modify.
const MOUNTS_OMITTED_FROM_SLOT_FSTAB: [&str; 3] = ["/", "/boot/efi", "/efi"];

/// Rewrites the machine's fstab for use inside an image slot.
///
/// The entry for `/` is dropped, because the initrd mounts the slot's root and the options of
/// another file system do not apply to it. So are the slots' file systems, which are already
/// mounted, and the EFI system partition. `/boot` remains part of the base system and is mounted
/// below `base`.
#[must_use]
pub fn rewrite_fstab_for_image_slot(fstab: &str, base: &str) -> String {
    fstab
        .lines()
        .filter_map(|line| rewrite_fstab_line(line, base))
        .flat_map(|line| [line, "\n".into()])
        .collect()
}

/// Returns whether `fstab` has an entry for `mount_point`.
#[must_use]
pub fn fstab_has_mount_point(fstab: &str, mount_point: &str) -> bool {
    fstab.lines().any(|line| {
        let mut words = line.split_ascii_whitespace();
        words.next().is_some_and(|first| !first.starts_with('#'))
            && words.next() == Some(mount_point)
    })
}

fn rewrite_fstab_line(line: &str, base: &str) -> Option<String> {
    let words: Vec<&str> = line.split_ascii_whitespace().collect();
    match words[..] {
        [first, ..] if first.starts_with('#') => Some(line.to_owned()),
        [_, mount_point, ..]
            if MOUNTS_OMITTED_FROM_SLOT_FSTAB.contains(&mount_point)
                || IMAGE_SLOT_MOUNT_POINTS.contains(&mount_point) =>
        {
            None
        }
        [device, "/boot", ref rest @ ..] => {
            Some([&[device, &*format!("{base}/boot")], rest].concat().join(" "))
        }
        _ => Some(line.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slot_fstab_omits_root_and_efi_and_relocates_boot() {
        let table = "# / was on /dev/sda1\nUUID=ab-cd / ext4 errors=remount-ro 0 1\n\
                     UUID=ab-ef\t/boot ext4 defaults 0 2\nUUID=01-23 /boot/efi vfat umask=0077 0 1\n\
                     UUID=12 /.slots ext4 defaults 0 2\n/dev/x/a\t/.slots/a ext4 defaults 0 2\n\
                     UUID=ef /home  ext4 defaults 0 2\n\n/swap none swap sw 0 0\n";
        let expected = "# / was on /dev/sda1\nUUID=ab-ef /run/own/boot ext4 defaults 0 2\n\
                        UUID=ef /home  ext4 defaults 0 2\n\n/swap none swap sw 0 0\n";
        assert_eq!(rewrite_fstab_for_image_slot(table, "/run/own"), expected);
        assert!(
            fstab_has_mount_point(table, "/.slots") && fstab_has_mount_point(table, "/.slots/a")
        );
        assert!(!fstab_has_mount_point("# /.slots\n#x /.slots ext4\n", "/.slots"));
    }
}
