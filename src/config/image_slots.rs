//! Defaults and validation for the path lists in `[slots]`, the section that configures image
//! slots.

use std::path::{Component, Path};

use super::value::Complaint;

/// The default of `slots.carry`: the paths under `/etc` that are copied into an image slot.
const CARRY: &[&str] = &[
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

/// The default of `slots.share`: the machine's directories that every image slot shares.
const SHARE: &[&str] = &["/home", "/root", "/srv", "/var"];

/// Every image slot must share `/var`, because all of lockkeeper's state is stored there.
const NEEDED: &str = "/var";

pub(super) fn carry() -> Vec<String> {
    CARRY.iter().map(|&path| path.to_owned()).collect()
}

pub(super) fn share() -> Vec<String> {
    SHARE.iter().map(|&path| path.to_owned()).collect()
}

fn is_plain(text: &str) -> bool {
    let parts = Path::new(text).components();
    let known = |part| matches!(part, Component::RootDir | Component::Normal(_));
    text.starts_with('/')
        && !text.ends_with('/')
        && !text.contains("//")
        && !text.contains(|letter: char| letter.is_control() || letter.is_whitespace())
        && parts.into_iter().all(known)
        && !text.split('/').any(|part| part == ".")
}

/// Validates one entry of `slots.carry`: a path under `/etc`. Only its last component may contain
/// the wildcard `*`.
pub(super) fn carried(text: &str) -> Result<(), Complaint> {
    let folder = text.rsplit_once('/').map_or("", |(folder, _)| folder);
    if is_plain(text) && text.starts_with("/etc/") && !folder.contains('*') {
        return Ok(());
    }
    let help = "write a path below /etc, such as \"/etc/ssh/ssh_host_*\"".to_owned();
    Err((format!("{text:?} cannot be copied into an image slot"), Some(help)))
}

/// Validates one entry of `slots.share`: a data directory, not part of the operating system.
pub(super) fn shared(text: &str) -> Result<(), Complaint> {
    let top = text.split('/').nth(1).unwrap_or_default();
    let own =
        ["", ".slots", "bin", "boot", "dev", "etc", "lib", "proc", "run", "sbin", "sys", "usr"];
    if is_plain(text) && !text.contains('*') && !own.contains(&top) && !top.starts_with("lib") {
        return Ok(());
    }
    let help = match top {
        "boot" => {
            "an image's packages would write boot files there that the machine's own system must not use; remove it from the list"
        }
        _ => "write a data directory, such as \"/srv\"",
    };
    Err((format!("{text:?} cannot be shared with an image slot"), Some(help.to_owned())))
}

/// Returns the required directory (`/var`) if `shared` does not contain it.
pub(super) fn lacking(shared: &[String]) -> Option<&'static str> {
    (!shared.iter().any(|folder| folder == NEEDED)).then_some(NEEDED)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_built_in_lists_are_allowed() {
        assert!(carry().iter().all(|path| carried(path).is_ok()));
        assert!(share().iter().all(|path| shared(path).is_ok()));
        assert_eq!(lacking(&share()), None);
        assert_eq!(lacking(&["/srv".to_owned()]), Some("/var"));
    }

    #[test]
    fn neither_the_system_nor_odd_paths_are_taken() {
        for path in ["etc/hosts", "/etc/../var", "/etc/*/x", "/etc/", "/usr/x", "/etc//x", ""] {
            assert!(carried(path).is_err(), "{path}");
        }
        for path in ["/", "/usr", "/etc/x", "/lib64", "/srv/*", "srv", "/.slots", "/a b", "/a/./b"]
        {
            assert!(shared(path).is_err(), "{path}");
        }
        for path in ["/boot", "/boot/efi"] {
            let (_, help) = shared(path).unwrap_err();
            assert!(help.unwrap().contains("remove it from the list"), "{path}");
        }
    }
}
