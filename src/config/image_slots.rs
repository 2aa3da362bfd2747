//! Defaults and validation for the path lists in `[slots]`, the section that configures image
//! slots.

use std::path::{Component, Path};

use super::value::ValueProblem;

/// The default of `slots.carry`: the paths under `/etc` that are copied into an image slot.
const DEFAULT_CARRIED_ETC_PATHS: &[&str] = &[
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
const DEFAULT_SLOT_SHARED_DIRS: &[&str] = &["/home", "/root", "/srv", "/var"];

/// Every image slot must share `/var`, because all of lockkeeper's state is stored there.
const REQUIRED_SLOT_SHARED_DIR: &str = "/var";

pub(super) fn default_carried_etc_paths() -> Vec<String> {
    DEFAULT_CARRIED_ETC_PATHS.iter().map(|&path| path.to_owned()).collect()
}

pub(super) fn default_slot_shared_dirs() -> Vec<String> {
    DEFAULT_SLOT_SHARED_DIRS.iter().map(|&path| path.to_owned()).collect()
}

fn is_normalized_absolute_path(text: &str) -> bool {
    let parts = Path::new(text).components();
    let is_normal = |part| matches!(part, Component::RootDir | Component::Normal(_));
    text.starts_with('/')
        && !text.ends_with('/')
        && !text.contains("//")
        && !text.contains(|letter: char| letter.is_control() || letter.is_whitespace())
        && parts.into_iter().all(is_normal)
        && !text.split('/').any(|part| part == ".")
}

/// Validates one entry of `slots.carry`: a path under `/etc`. Only its last component may contain
/// the wildcard `*`.
pub(super) fn validate_carried_etc_path(text: &str) -> Result<(), ValueProblem> {
    let dir = text.rsplit_once('/').map_or("", |(dir, _)| dir);
    if is_normalized_absolute_path(text) && text.starts_with("/etc/") && !dir.contains('*') {
        return Ok(());
    }
    let help = "write a path below /etc, such as \"/etc/ssh/ssh_host_*\"".to_owned();
    Err((format!("{text:?} cannot be copied into an image slot"), Some(help)))
}

/// Validates one entry of `slots.share`: a data directory, not part of the operating system.
pub(super) fn validate_slot_shared_dir(text: &str) -> Result<(), ValueProblem> {
    let top = text.split('/').nth(1).unwrap_or_default();
    let system_dirs =
        ["", ".slots", "bin", "boot", "dev", "etc", "lib", "proc", "run", "sbin", "sys", "usr"];
    if is_normalized_absolute_path(text)
        && !text.contains('*')
        && !system_dirs.contains(&top)
        && !top.starts_with("lib")
    {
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
pub(super) fn missing_required_shared_dir(shared: &[String]) -> Option<&'static str> {
    (!shared.iter().any(|dir| dir == REQUIRED_SLOT_SHARED_DIR)).then_some(REQUIRED_SLOT_SHARED_DIR)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_lists_are_valid() {
        assert!(
            default_carried_etc_paths().iter().all(|path| validate_carried_etc_path(path).is_ok())
        );
        assert!(
            default_slot_shared_dirs().iter().all(|path| validate_slot_shared_dir(path).is_ok())
        );
        assert_eq!(missing_required_shared_dir(&default_slot_shared_dirs()), None);
        assert_eq!(missing_required_shared_dir(&["/srv".to_owned()]), Some("/var"));
    }

    #[test]
    fn system_and_malformed_paths_are_rejected() {
        for path in ["etc/hosts", "/etc/../var", "/etc/*/x", "/etc/", "/usr/x", "/etc//x", ""] {
            assert!(validate_carried_etc_path(path).is_err(), "{path}");
        }
        for path in ["/", "/usr", "/etc/x", "/lib64", "/srv/*", "srv", "/.slots", "/a b", "/a/./b"]
        {
            assert!(validate_slot_shared_dir(path).is_err(), "{path}");
        }
        for path in ["/boot", "/boot/efi"] {
            let (_, help) = validate_slot_shared_dir(path).unwrap_err();
            assert!(help.unwrap().contains("remove it from the list"), "{path}");
        }
    }
}
