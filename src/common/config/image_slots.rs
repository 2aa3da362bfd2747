//! Defaults and validation for the path lists in `[slots]`, the section that configures image
//! slots.

use super::{
    names::{has_blank, is_normalized_absolute_path},
    reader::ValueProblem,
    value::accept_if,
};

/// The default of `slots.carry`: the paths under `/etc` that are copied into an image slot.
pub(crate) const DEFAULT_CARRIED_ETC_PATHS: &[&str] = &[
    "/etc/adjtime",
    "/etc/fstab",
    "/etc/group",
    "/etc/gshadow",
    "/etc/hostname",
    "/etc/hosts",
    "/etc/locale.conf",
    "/etc/localtime",
    "/etc/lockkeeper",
    "/etc/machine-id",
    "/etc/NetworkManager/system-connections",
    "/etc/netplan",
    "/etc/network/interfaces",
    "/etc/network/interfaces.d",
    "/etc/passwd",
    "/etc/resolv.conf",
    "/etc/shadow",
    "/etc/ssh/ssh_host_*",
    "/etc/subgid",
    "/etc/subuid",
    "/etc/sudoers.d",
    "/etc/systemd/network",
    "/etc/timezone",
];

fn is_plain_path(text: &str) -> bool {
    is_normalized_absolute_path(text) && !has_blank(text)
}

/// Parses one entry of `slots.carry`: a path under `/etc`. Only its last component may contain the
/// wildcard `*`.
pub(crate) fn carried_etc_path(text: &str) -> Result<String, ValueProblem> {
    let dir = text.rsplit_once('/').map_or("", |(dir, _)| dir);
    let is_valid = is_plain_path(text) && text.starts_with("/etc/") && !dir.contains('*');
    let help = "write a path below /etc, such as \"/etc/ssh/ssh_host_*\"";
    accept_if(is_valid, text, "cannot be copied into an image slot", help)
}

/// Parses one entry of `slots.share`: a data directory, not part of the operating system.
pub(crate) fn shared_dir(text: &str) -> Result<String, ValueProblem> {
    let top = text.split('/').nth(1).unwrap_or_default();
    let system_dirs =
        ["", ".slots", "bin", "boot", "dev", "etc", "lib", "proc", "run", "sbin", "sys", "usr"];
    let is_system = system_dirs.contains(&top) || top.starts_with("lib");
    let is_valid = is_plain_path(text) && !text.contains('*') && !is_system;
    let help = match top {
        "boot" => {
            "an image's packages would write boot files there that the machine's own system must not use; remove it from the list"
        }
        _ => "write a data directory, such as \"/srv\"",
    };
    accept_if(is_valid, text, "cannot be shared with an image slot", help)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn system_and_malformed_paths_are_rejected() {
        for path in ["etc/hosts", "/etc/../var", "/etc/*/x", "/etc/", "/usr/x", "/etc//x", ""] {
            assert!(carried_etc_path(path).is_err(), "{path}");
        }
        for path in ["/", "/usr", "/etc/x", "/lib64", "/srv/*", "srv", "/.slots", "/a b", "/a/./b"]
        {
            assert!(shared_dir(path).is_err(), "{path}");
        }
        for path in ["/boot", "/boot/efi"] {
            let (_, help) = shared_dir(path).unwrap_err();
            assert!(help.unwrap().contains("remove it from the list"), "{path}");
        }
    }
}
