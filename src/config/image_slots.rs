//! The values of `[slots]`.

use std::path::{Component, Path};

use super::value::Complaint;

/// What of the machine's own `/etc` is copied into a slot, where nothing else is said.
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

/// The machine's own folders that a slot sees, where nothing else is said.
const SHARE: &[&str] = &["/home", "/root", "/srv", "/var"];

/// The one that no slot can do without: all of our own state is there.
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

/// One of `slots.carry`: something below `/etc`, `*` for anything in its last part.
pub(super) fn carried(text: &str) -> Result<(), Complaint> {
    let folder = text.rsplit_once('/').map_or("", |(folder, _)| folder);
    if is_plain(text) && text.starts_with("/etc/") && !folder.contains('*') {
        return Ok(());
    }
    let help = "write a path below /etc, such as \"/etc/ssh/ssh_host_*\"".to_owned();
    Err((format!("{text:?} cannot be carried over"), Some(help)))
}

/// One of `slots.share`: a folder of the machine that is not the system itself.
pub(super) fn shared(text: &str) -> Result<(), Complaint> {
    let top = text.split('/').nth(1).unwrap_or_default();
    let own =
        ["", ".slots", "bin", "boot", "dev", "etc", "lib", "proc", "run", "sbin", "sys", "usr"];
    if is_plain(text) && !text.contains('*') && !own.contains(&top) && !top.starts_with("lib") {
        return Ok(());
    }
    let help = match top {
        "boot" => {
            "what a slot's packages write there is not for the machine's own system to start with: \
                   leave it out"
        }
        _ => "write a folder with data, such as \"/srv\"",
    };
    Err((format!("{text:?} cannot be shared with a slot"), Some(help.to_owned())))
}

/// What a list of shared folders lacks.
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
            assert!(help.unwrap().contains("leave it out"), "{path}");
        }
    }
}
