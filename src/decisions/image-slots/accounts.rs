//! Merges the machine's users and groups with those of an image, to produce the account files of an
//! image slot.

use std::collections::BTreeMap;

/// The kind of an account file, which determines whether numeric ids can conflict in a merge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AccountFileKind {
    /// `/etc/passwd`, `/etc/group`: the third field is a uid or gid.
    Numbered,
    /// `/etc/shadow`, `/etc/gshadow`, `/etc/subuid`, `/etc/subgid`: entries are matched by name
    /// only.
    Named,
}

impl AccountFileKind {
    /// Returns the kind of the account file at `path`; `None` for any other file.
    #[must_use]
    pub fn from_path(path: &str) -> Option<Self> {
        match path {
            "/etc/passwd" | "/etc/group" => Some(Self::Numbered),
            "/etc/shadow" | "/etc/gshadow" | "/etc/subuid" | "/etc/subgid" => Some(Self::Named),
            _ => None,
        }
    }
}

/// A uid or gid conflict between an image's accounts and the machine's.
#[derive(Debug, thiserror::Error)]
pub enum AccountConflict {
    /// The same account has different ids on the machine and in the image.
    #[error("{name} has id {on_machine} on this machine but {in_image} in the image")]
    DifferentId {
        name: String,
        /// The account's id on the machine.
        on_machine: String,
        /// The account's id in the image.
        in_image: String,
    },
    /// The same id belongs to different accounts on the machine and in the image.
    #[error("id {number} belongs to {on_machine} on this machine but to {in_image} in the image")]
    SharedId {
        /// The user or group id.
        number: String,
        /// The account that has this id on the machine.
        on_machine: String,
        /// The account that has this id in the image.
        in_image: String,
    },
}

/// Merges two account files: all of the machine's entries, followed by the accounts that exist only
/// in the image.
pub fn merge_account_files(
    kind: AccountFileKind,
    image: &str,
    machine: &str,
) -> Result<String, AccountConflict> {
    let lines = || machine.lines().filter(|line| !line.is_empty());
    let mut names = BTreeMap::new();
    let mut numbers = BTreeMap::new();
    for line in lines() {
        names.insert(account_name_in_line(line), uid_or_gid_in_line(line));
        numbers.insert(uid_or_gid_in_line(line), account_name_in_line(line));
    }
    let mut merged: Vec<&str> = lines().collect();
    for line in image.lines().filter(|line| !line.is_empty()) {
        let (image_id, machine_id) =
            (uid_or_gid_in_line(line), names.get(account_name_in_line(line)));
        match (kind, machine_id) {
            (AccountFileKind::Numbered, Some(machine_id)) if *machine_id != image_id => {
                return Err(AccountConflict::DifferentId {
                    name: account_name_in_line(line).to_owned(),
                    on_machine: (*machine_id).to_owned(),
                    in_image: image_id.to_owned(),
                });
            }
            (_, Some(_)) => {}
            (AccountFileKind::Numbered, None) if numbers.contains_key(image_id) => {
                return Err(AccountConflict::SharedId {
                    number: image_id.to_owned(),
                    on_machine: numbers[image_id].to_owned(),
                    in_image: account_name_in_line(line).to_owned(),
                });
            }
            (_, None) => merged.push(line),
        }
    }
    Ok(merged.join("\n") + "\n")
}

fn account_name_in_line(line: &str) -> &str {
    line.split(':').next().unwrap_or_default()
}

fn uid_or_gid_in_line(line: &str) -> &str {
    line.split(':').nth(2).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAMPLE_MACHINE_PASSWD: &str =
        "root:x:0:0:root:/root:/bin/bash\nadmin:x:1000:1000::/home/admin:/bin/sh\n";

    #[test]
    fn machine_accounts_win_and_image_only_accounts_are_added() {
        let image = "root:x:0:0:root:/root:/bin/sh\n_web:x:998:998::/:/bin/false\n";
        let merged =
            merge_account_files(AccountFileKind::Numbered, image, SAMPLE_MACHINE_PASSWD).unwrap();
        assert_eq!(merged, format!("{SAMPLE_MACHINE_PASSWD}_web:x:998:998::/:/bin/false\n"));
        let shadow =
            merge_account_files(AccountFileKind::Named, "root:*:1\n_web:!:1\n", "root:secret:2\n")
                .unwrap();
        assert_eq!(shadow, "root:secret:2\n_web:!:1\n");
    }

    #[test]
    fn conflicting_ids_are_rejected() {
        for (image, parts) in [
            ("_web:x:1000:1000::/:\n", ["admin", "_web"]),
            ("admin:x:1001:1001::/:\n", ["1000", "1001"]),
        ] {
            let merged =
                merge_account_files(AccountFileKind::Numbered, image, SAMPLE_MACHINE_PASSWD);
            let message = merged.unwrap_err().to_string();
            assert!(parts.iter().all(|part| message.contains(part)), "{message}");
        }
    }

    #[test]
    fn account_files_are_recognized_by_path() {
        assert_eq!(AccountFileKind::from_path("/etc/group"), Some(AccountFileKind::Numbered));
        assert_eq!(AccountFileKind::from_path("/etc/shadow"), Some(AccountFileKind::Named));
        assert_eq!(AccountFileKind::from_path("/etc/hosts"), None);
    }
}
