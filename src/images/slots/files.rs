//! The files that make a machine ready for image slots.

/// Each of our files, where it is put, and what for. The last one is for GRUB alone.
pub(super) const FILES: [(&str, &str, &str); 3] = [
    (
        "initramfs-hook",
        "/etc/initramfs-tools/hooks/lockkeeper-slot",
        "what an initrd needs for slots",
    ),
    (
        "initramfs-script",
        "/etc/initramfs-tools/scripts/local-bottom/lockkeeper-slot",
        "puts a slot in the root's place, if the kernel's command line says so",
    ),
    (
        "grub-entries",
        "/etc/grub.d/42_lockkeeper_slots",
        "an entry for each slot, at the end of GRUB's menu",
    ),
];

/// Those of them that make an initrd one for slots.
pub(super) const IN_INITRD: [&str; 2] = [FILES[0].1, FILES[1].1];

pub(super) const MENU: &str = "/boot/grub/grub.cfg";

/// What such a menu starts by default.
pub(super) const SAVED_ENTRY: &str = "${saved_entry}";

/// What a menu of `grub-mkconfig` starts when nobody chooses; `None` when it does not say so once.
pub(super) fn default_of(menu: &str) -> Option<&str> {
    let lines = menu.lines().filter_map(|line| line.trim().strip_prefix("set default=\""));
    let mut values =
        lines.filter_map(|rest| rest.strip_suffix('"')).filter(|value| *value != "${next_entry}");
    values.next().filter(|_| values.next().is_none())
}
