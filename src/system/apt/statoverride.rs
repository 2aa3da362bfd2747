//! Checks dpkg's list of ownership overrides (`dpkg-statoverride(1)`). dpkg installs nothing while
//! the list names a user or group that no longer exists.

use std::fs;

use lockkeeper_host::layout::SystemPathLayout;
use lockkeeper_packages::TransactionRefusal;

/// Returns a refusal for the first override whose user or group does not exist.
#[must_use]
pub(super) fn find_stale_statoverride(layout: &SystemPathLayout) -> Option<TransactionRefusal> {
    let read = |path: &str| fs::read_to_string(layout.path_under_root(path)).unwrap_or_default();
    let list = read("var/lib/dpkg/statoverride");
    if list.trim().is_empty() {
        return None;
    }
    let (users, groups) = (read("etc/passwd"), read("etc/group"));
    let has = |names: &str, name: &str| {
        name.starts_with('#') || names.lines().any(|line| line.split(':').next() == Some(name))
    };
    // Accounts from a directory service are not in /etc/passwd or /etc/group, so a missing name
    // proves nothing.
    let has_directory_service =
        layout.is_running_system() && uses_directory_service(&read("etc/nsswitch.conf"));
    list.lines().find_map(|line| {
        let mut words = line.splitn(4, ' ');
        let (user, group, _, path) = (words.next()?, words.next()?, words.next()?, words.next()?);
        let (kind, name) = if !has(&users, user) {
            ("user", user)
        } else if !has(&groups, group) {
            ("group", group)
        } else {
            return None;
        };
        (!has_directory_service).then(|| TransactionRefusal::StaleOverride {
            kind,
            name: name.to_owned(),
            path: path.to_owned(),
        })
    })
}

/// Returns whether `nsswitch.conf` looks up users or groups anywhere but in the standard local
/// sources.
fn uses_directory_service(text: &str) -> bool {
    let lines = text
        .lines()
        .filter_map(|line| line.strip_prefix("passwd:").or_else(|| line.strip_prefix("group:")));
    let mut words = lines.flat_map(str::split_whitespace);
    words.any(|word| !["files", "compat", "systemd"].contains(&word) && !word.starts_with('['))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_service_is_detected_in_nsswitch_conf() {
        assert!(!uses_directory_service(
            "passwd:         files systemd\ngroup: files [SUCCESS=merge] systemd\n"
        ));
        assert!(uses_directory_service("hosts: files dns\npasswd: files sss\n"));
    }
}
