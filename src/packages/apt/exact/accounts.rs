//! Finds the users and groups that an update has added, and that a rollback must keep.
//!
//! The number of a removed account is given to the next new one, which would then own the old one's files.

use std::{
    collections::BTreeSet,
    fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use lockkeeper_host::{clock, mounts};

use super::records::{Format, Records};

/// The machine is out of service during the search. When it takes longer than this, all accounts stay.
const SEARCH_LIMIT: Duration = Duration::from_secs(15);
/// These are numbers of people (Debian Policy, 9.2.2). No package adds such an account.
const PEOPLE: std::ops::Range<u32> = 1000..60_000;
/// File systems that are searched. Others have no files of their own, or are on the network and may hang.
const LOCAL: [&str; 13] = [
    "bcachefs", "btrfs", "ext2", "ext3", "ext4", "f2fs", "jfs", "overlay", "reiserfs", "rootfs",
    "tmpfs", "xfs", "zfs",
];

/// A user or a group.
#[derive(Debug)]
pub(crate) struct Account {
    pub name: String,
    id: u32,
    /// A user's primary group.
    group: Option<u32>,
}

/// The accounts in the content `now` of `/etc/passwd` or `/etc/group` that are not in `before`.
pub(crate) fn added(before: &[u8], now: &[u8]) -> Vec<Account> {
    let (before, now) =
        (Records::parse(Format::Accounts, before), Records::parse(Format::Accounts, now));
    let account = |line: &[u8]| {
        let line = String::from_utf8_lossy(line);
        let fields: Vec<&str> = line.trim_end().split(':').collect();
        let number = |index: usize| fields.get(index).and_then(|field| field.parse().ok());
        Some(Account { name: fields[0].to_owned(), id: number(2)?, group: number(3) })
    };
    now.iter()
        .filter(|(key, _)| before.get(key).is_none())
        .filter_map(|(_, line)| account(line))
        .collect()
}

/// Removes the accounts that nothing uses from `users` and `groups`. `overrides` is the content of dpkg's
/// `statoverride`: dpkg refuses to run if it names an unknown account. `own` is our state directory.
pub(crate) fn retain_used(
    (root, own): (&Path, &Path),
    overrides: &str,
    users: &mut Vec<Account>,
    groups: &mut Vec<Account>,
) {
    let is_needed = |account: &Account, column: usize| {
        PEOPLE.contains(&account.id)
            || overrides.lines().any(|line| line.split(' ').nth(column) == Some(&account.name))
    };
    let candidates = |accounts: &[Account], column| -> BTreeSet<u32> {
        accounts
            .iter()
            .filter(|account| !is_needed(account, column))
            .map(|account| account.id)
            .collect()
    };
    let (mut unused_users, mut unused_groups) = (candidates(users, 0), candidates(groups, 1));
    let mut is_finished = |metadata: &fs::Metadata| {
        unused_users.remove(&metadata.uid());
        unused_groups.remove(&metadata.gid());
        let is_primary = |id: &u32| {
            users.iter().any(|user| user.group == Some(*id) && !unused_users.contains(&user.id))
        };
        unused_groups.retain(|id| !is_primary(id));
        unused_users.is_empty() && unused_groups.is_empty()
    };
    if search(root, own, &mut is_finished) {
        users.retain(|user| !unused_users.contains(&user.id));
        groups.retain(|group| !unused_groups.contains(&group.id));
    }
}

/// Shows `is_finished` each process and each local file, until it returns true. Returns false if the search
/// is incomplete.
fn search(root: &Path, own: &Path, is_finished: &mut dyn FnMut(&fs::Metadata) -> bool) -> bool {
    let deadline = clock::since_boot() + SEARCH_LIMIT;
    let Ok(table) = fs::read("/proc/self/mountinfo") else { return false };
    let table = String::from_utf8_lossy(&table);
    let remote = mounts::all(&table).filter(|mount| !LOCAL.contains(&mount.kind.as_str()));
    let skipped: BTreeSet<PathBuf> =
        remote.map(|mount| mount.place).chain([own.to_owned()]).collect();
    let processes = fs::read_dir(root.join("proc")).into_iter().flatten().flatten();
    if processes.filter_map(|entry| entry.metadata().ok()).any(|metadata| is_finished(&metadata)) {
        return true;
    }
    // The last one is searched first. Services keep their files there.
    let mut pending = vec![root.to_owned(), root.join("var/lib"), root.join("var/log")];
    let mut seen = BTreeSet::from_iter(pending.clone());
    seen.extend(skipped);
    while let Some(directory) = pending.pop() {
        for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
            let path = entry.path();
            if seen.contains(&path) {
                continue;
            }
            let Ok(metadata) = entry.metadata() else { continue };
            if is_finished(&metadata) {
                return true;
            }
            if clock::since_boot() > deadline {
                return false;
            }
            pending.extend(metadata.is_dir().then_some(path));
        }
    }
    true
}
