//! The table of file systems of a slot: the machine's, but for the root and the boot loader.

/// Where slots may have file systems of their own, which the initrd mounts.
pub const OF_SLOTS: [&str; 3] = ["/.slots", "/.slots/a", "/.slots/b"];
/// What the boot loader lies on, which nothing in a slot is to change; and the root.
const LEFT_OUT: [&str; 3] = ["/", "/boot/efi", "/efi"];

/// The machine's table for a slot. It has no line for `/`: the initrd has mounted what is the root of a slot,
/// and options of another file system do not fit it. Nor has it one for file systems of the slots, which
/// are there already, or for the partition of the firmware.
/// `/boot` stays a part of the machine's own system, which a slot sees at `base`.
#[must_use]
pub fn of_slot(table: &str, base: &str) -> String {
    table
        .lines()
        .filter_map(|line| of_line(line, base))
        .flat_map(|line| [line, "\n".into()])
        .collect()
}

/// Whether a table has a line for a folder.
#[must_use]
pub fn names(table: &str, folder: &str) -> bool {
    table.lines().any(|line| {
        let mut words = line.split_ascii_whitespace();
        words.next().is_some_and(|first| !first.starts_with('#')) && words.next() == Some(folder)
    })
}

fn of_line(line: &str, base: &str) -> Option<String> {
    let words: Vec<&str> = line.split_ascii_whitespace().collect();
    match words[..] {
        [first, ..] if first.starts_with('#') => Some(line.to_owned()),
        [_, place, ..] if LEFT_OUT.contains(&place) || OF_SLOTS.contains(&place) => None,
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
    fn root_and_boot_loader_are_not_those_of_the_slot() {
        let table = "# / was on /dev/sda1\nUUID=ab-cd / ext4 errors=remount-ro 0 1\n\
                     UUID=ab-ef\t/boot ext4 defaults 0 2\nUUID=01-23 /boot/efi vfat umask=0077 0 1\n\
                     UUID=12 /.slots ext4 defaults 0 2\n/dev/x/a\t/.slots/a ext4 defaults 0 2\n\
                     UUID=ef /home  ext4 defaults 0 2\n\n/swap none swap sw 0 0\n";
        let expected = "# / was on /dev/sda1\nUUID=ab-ef /run/own/boot ext4 defaults 0 2\n\
                        UUID=ef /home  ext4 defaults 0 2\n\n/swap none swap sw 0 0\n";
        assert_eq!(of_slot(table, "/run/own"), expected);
        assert!(names(table, "/.slots") && names(table, "/.slots/a"));
        assert!(!names("# /.slots\n#x /.slots ext4\n", "/.slots"));
    }
}
