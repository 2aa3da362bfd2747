//! Detects a boot that may wait for a disk's passphrase. A trial's timer would take that for a hang.

use std::fs;

use lockkeeper_host::layout::SystemPathLayout;

/// Options of crypttab(5) with which a volume does not hold up the boot for a passphrase.
const UNATTENDED_OPTIONS: [&str; 4] = ["noauto", "nofail", "headless", "tpm2-device"];

/// Returns the name of an encrypted volume that may need a person at boot.
#[must_use]
pub fn find_volume_with_passphrase(layout: &SystemPathLayout) -> Option<String> {
    let read = |path| fs::read_to_string(layout.path_under_root(path)).unwrap_or_default();
    find_in_crypttab(&read("etc/crypttab")).or_else(|| find_in_cmdline(&read("proc/cmdline")))
}

fn find_in_crypttab(table: &str) -> Option<String> {
    table.lines().find_map(|line| {
        let mut fields = line.split_whitespace();
        let name = fields.next().filter(|name| !name.starts_with('#'))?;
        let has_key = fields.nth(1).is_some_and(|key| !["none", "-"].contains(&key));
        let mut options = fields.next().unwrap_or_default().split(',');
        let is_unattended = options
            .any(|option| UNATTENDED_OPTIONS.contains(&option.split('=').next().unwrap_or(option)));
        (!has_key && !is_unattended).then(|| name.to_owned())
    })
}

fn find_in_cmdline(cmdline: &str) -> Option<String> {
    let value = |name| cmdline.split_whitespace().find_map(|word| word.strip_prefix(name));
    let volume = value("rd.luks.uuid=").or_else(|| value("rd.luks.name="))?;
    let is_unattended = value("rd.luks.key=").is_some() || cmdline.contains("tpm2-device=");
    (!is_unattended).then(|| volume.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_volume_without_a_key_that_the_boot_waits_for_counts() {
        let unattended = "# <name> <device> <key>\n\nswap /dev/a /dev/urandom swap\n\
                          data UUID=1 /etc/key luks\nusb UUID=2 none luks,noauto\n\
                          tpm UUID=3 - tpm2-device=auto\n";
        assert_eq!(find_in_crypttab(unattended), None);
        for line in ["root UUID=4 none luks,discard", "root UUID=4 -", "root UUID=4"] {
            assert_eq!(find_in_crypttab(&format!("{unattended}{line}")).as_deref(), Some("root"));
        }
        assert_eq!(find_in_cmdline("ro rd.luks.uuid=luks-4").as_deref(), Some("luks-4"));
        assert_eq!(find_in_cmdline("rd.luks.uuid=luks-4 rd.luks.key=/key"), None);
    }
}
