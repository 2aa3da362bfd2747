//! Detects a boot that may wait for a disk's passphrase. A trial's timer would take that for a hang.

use std::fs;

use lockkeeper_host::layout::SystemPathLayout;

/// Options of crypttab(5) with which a volume does not hold up the boot for a passphrase.
const UNATTENDED_OPTIONS: [&str; 3] = ["noauto", "nofail", "headless"];

/// Returns the name of an encrypted volume that may need a person at boot.
#[must_use]
pub fn find_volume_with_passphrase(layout: &SystemPathLayout) -> Option<String> {
    let read = |path| fs::read_to_string(layout.path_under_root(path)).unwrap_or_default();
    // The initrd of initramfs-tools cannot use a TPM, and asks instead.
    let tpm_option = layout.path_under_root("usr/bin/dracut").exists().then_some("tpm2-device");
    // The executor's sandbox has no /dev/mapper.
    let devices = fs::read_dir(layout.path_under_root("sys/block")).into_iter().flatten().flatten();
    let open: Vec<_> =
        devices.filter_map(|one| fs::read_to_string(one.path().join("dm/name")).ok()).collect();
    let is_open = |name: &str| open.iter().any(|own| own.trim_end() == name);
    find_in_crypttab(&read("etc/crypttab"), tpm_option, is_open)
        .or_else(|| find_in_cmdline(&read("proc/cmdline")))
}

fn find_in_crypttab(
    table: &str,
    tpm_option: Option<&str>,
    is_open: impl Fn(&str) -> bool,
) -> Option<String> {
    table.lines().find_map(|line| {
        let mut fields = line.split_whitespace();
        let name = fields.next().filter(|name| !name.starts_with('#'))?;
        let has_key = fields.nth(1).is_some_and(|key| !["none", "-"].contains(&key));
        let options = fields.next().unwrap_or_default().split(',');
        let has_option =
            |wanted| options.clone().any(|option| option.split('=').next() == Some(wanted));
        // The services on a volume that a person has opened stay down until it is opened again.
        let is_unattended = tpm_option.is_some_and(has_option)
            || (UNATTENDED_OPTIONS.into_iter().any(has_option) && !is_open(name));
        // A script such as `decrypt_keyctl` may ask, too.
        let may_ask = !has_key || has_option("keyscript");
        (may_ask && !is_unattended).then(|| name.to_owned())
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
    fn only_a_volume_without_a_key_that_is_open_or_that_the_boot_waits_for_counts() {
        let unattended = "# <name> <device> <key>\n\nswap /dev/a /dev/urandom swap\n\
                          data UUID=1 /etc/key luks\nusb UUID=2 none luks,noauto\n\
                          tpm UUID=3 - tpm2-device=auto\n";
        let with_dracut = |table: &str| find_in_crypttab(table, Some("tpm2-device"), |_| false);
        assert_eq!(with_dracut(unattended), None);
        assert_eq!(find_in_crypttab(unattended, None, |_| false).as_deref(), Some("tpm"));
        assert_eq!(
            find_in_crypttab(unattended, Some("tpm2-device"), |_| true).as_deref(),
            Some("usb")
        );
        let script = "root UUID=4 disks luks,keyscript=decrypt_keyctl";
        for line in ["root UUID=4 none luks,discard", "root UUID=4 -", "root UUID=4", script] {
            assert_eq!(with_dracut(&format!("{unattended}{line}")).as_deref(), Some("root"));
        }
        assert_eq!(find_in_cmdline("ro rd.luks.uuid=luks-4").as_deref(), Some("luks-4"));
        assert_eq!(find_in_cmdline("rd.luks.uuid=luks-4 rd.luks.key=/key"), None);
    }
}
