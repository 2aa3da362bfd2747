//! Users and groups of a slot: the machine's own and those of the image, as one table.

use std::collections::BTreeMap;

/// The tables that belong together, by what their lines say.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Table {
    /// `/etc/passwd`, `/etc/group`: the third field is a number that owns files.
    Numbered,
    /// `/etc/shadow`, `/etc/gshadow`, `/etc/subuid`, `/etc/subgid`: names only.
    Named,
}

impl Table {
    /// The kind of table a file is; `None` when it is none.
    #[must_use]
    pub fn of(path: &str) -> Option<Self> {
        match path {
            "/etc/passwd" | "/etc/group" => Some(Self::Numbered),
            "/etc/shadow" | "/etc/gshadow" | "/etc/subuid" | "/etc/subgid" => Some(Self::Named),
            _ => None,
        }
    }
}

/// The machine's lines, and those of the image whose names the machine has not. An error says in words
/// which number would own the files of two accounts, or which account's number would change.
pub fn merge(table: Table, image: &str, machine: &str) -> Result<String, String> {
    let lines = || machine.lines().filter(|line| !line.is_empty());
    let mut names = BTreeMap::new();
    let mut numbers = BTreeMap::new();
    for line in lines() {
        names.insert(name(line), number(line));
        numbers.insert(number(line), name(line));
    }
    let mut merged: Vec<&str> = lines().collect();
    for line in image.lines().filter(|line| !line.is_empty()) {
        let (its, own) = (number(line), names.get(name(line)));
        match (table, own) {
            (Table::Numbered, Some(own)) if *own != its => {
                return Err(format!(
                    "{} is {own} on this machine and {its} in the image",
                    name(line)
                ));
            }
            (_, Some(_)) => {}
            (Table::Numbered, None) if numbers.contains_key(its) => {
                let owner = numbers[its];
                return Err(format!(
                    "{its} is {owner} on this machine and {} in the image",
                    name(line)
                ));
            }
            (_, None) => merged.push(line),
        }
    }
    Ok(merged.join("\n") + "\n")
}

fn name(line: &str) -> &str {
    line.split(':').next().unwrap_or_default()
}

fn number(line: &str) -> &str {
    line.split(':').nth(2).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MACHINE: &str =
        "root:x:0:0:root:/root:/bin/bash\nadmin:x:1000:1000::/home/admin:/bin/sh\n";

    #[test]
    fn the_machine_comes_first_and_what_only_the_image_has_is_kept() {
        let image = "root:x:0:0:root:/root:/bin/sh\n_web:x:998:998::/:/bin/false\n";
        let merged = merge(Table::Numbered, image, MACHINE).unwrap();
        assert_eq!(merged, format!("{MACHINE}_web:x:998:998::/:/bin/false\n"));
        let shadow = merge(Table::Named, "root:*:1\n_web:!:1\n", "root:secret:2\n").unwrap();
        assert_eq!(shadow, "root:secret:2\n_web:!:1\n");
    }

    #[test]
    fn no_number_stands_for_two_accounts() {
        let other = merge(Table::Numbered, "_web:x:1000:1000::/:\n", MACHINE).unwrap_err();
        assert!(other.contains("admin") && other.contains("_web"), "{other}");
        let moved = merge(Table::Numbered, "admin:x:1001:1001::/:\n", MACHINE).unwrap_err();
        assert!(moved.contains("1000") && moved.contains("1001"), "{moved}");
    }

    #[test]
    fn tables_are_told_by_their_paths() {
        assert_eq!(Table::of("/etc/group"), Some(Table::Numbered));
        assert_eq!(Table::of("/etc/shadow"), Some(Table::Named));
        assert_eq!(Table::of("/etc/hosts"), None);
    }
}
