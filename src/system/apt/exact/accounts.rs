//! Finds the users and groups that an update has added, and that a rollback must keep.
//!
//! The next new account would reuse the ID of a removed account, and would then own that account's
//! files.

use std::{
    collections::BTreeSet,
    fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use lockkeeper_host::{clock, mounts};

use super::records::{SharedFileRecordFormat, SharedFileRecords};

/// The time limit for searching files owned by new accounts, during which the machine is out of
/// service. If it expires, all accounts are kept.
const FILE_OWNER_SEARCH_TIMEOUT: Duration = Duration::from_secs(15);
/// The IDs of regular user accounts (Debian Policy 9.2.2). Packages never add such an account.
const REGULAR_USER_IDS: std::ops::Range<u32> = 1000..60_000;
/// The file system types that are searched for an account's files. Other types are virtual, or are
/// on the network and may hang.
const LOCAL_FILE_SYSTEMS: [&str; 13] = [
    "bcachefs", "btrfs", "ext2", "ext3", "ext4", "f2fs", "jfs", "overlay", "reiserfs", "rootfs",
    "tmpfs", "xfs", "zfs",
];

/// A user from `/etc/passwd`, or a group from `/etc/group`.
#[derive(Debug)]
pub(crate) struct UnixAccount {
    pub name: String,
    id: u32,
    /// The ID of a user's primary group; `None` for a group.
    group: Option<u32>,
}

/// Compares two versions of `/etc/passwd` or `/etc/group`, and returns the accounts that are only
/// in `now`.
pub(crate) fn find_added_accounts(before: &[u8], now: &[u8]) -> Vec<UnixAccount> {
    let (before, now) = (
        SharedFileRecords::parse(SharedFileRecordFormat::Accounts, before),
        SharedFileRecords::parse(SharedFileRecordFormat::Accounts, now),
    );
    let account = |line: &[u8]| {
        let line = String::from_utf8_lossy(line);
        let fields: Vec<&str> = line.trim_end().split(':').collect();
        let number = |index: usize| fields.get(index).and_then(|field| field.parse().ok());
        Some(UnixAccount { name: fields[0].to_owned(), id: number(2)?, group: number(3) })
    };
    now.iter()
        .filter(|(key, _)| before.get(key).is_none())
        .filter_map(|(_, line)| account(line))
        .collect()
}

/// Removes from the groups in `content` the members that the update has added, which is the
/// difference between `before` and `after`. An administrator's later changes to a group stay.
pub(crate) fn without_added_members(
    content: &[u8],
    before: &SharedFileRecords<'_>,
    after: &SharedFileRecords<'_>,
) -> Vec<u8> {
    /// Splits a line of `/etc/group` or `/etc/gshadow` into its other fields, and its members.
    fn split(line: &[u8]) -> (&[u8], Vec<&[u8]>) {
        let start = line.iter().rposition(|byte| *byte == b':').map_or(0, |colon| colon + 1);
        (&line[..start], line[start..].trim_ascii_end().split(|byte| *byte == b',').collect())
    }
    let mut result = Vec::new();
    for (key, line) in SharedFileRecords::parse(SharedFileRecordFormat::Accounts, content).iter() {
        let [before, after] = [before, after].map(|at| split(at.get(key).unwrap_or_default()).1);
        let (fields, mut members) = split(line);
        let count = members.len();
        members.retain(|member| {
            member.is_empty() || before.contains(member) || !after.contains(member)
        });
        if members.len() == count {
            result.extend_from_slice(line);
        } else {
            result.extend([fields, &members.join(&b','), b"\n"].concat());
        }
    }
    result
}

/// Drops the accounts that no file, process or override uses from `users` and `groups`. `overrides`
/// is the content of dpkg's `statoverride` file, whose accounts must stay because dpkg refuses to
/// run without them. lockkeeper's `state_dir` is not searched.
pub(crate) fn retain_used_accounts(
    (root, state_dir): (&Path, &Path),
    overrides: &str,
    users: &mut Vec<UnixAccount>,
    groups: &mut Vec<UnixAccount>,
) {
    let is_needed = |account: &UnixAccount, column: usize| {
        REGULAR_USER_IDS.contains(&account.id)
            || overrides.lines().any(|line| line.split(' ').nth(column) == Some(&account.name))
    };
    let candidates = |accounts: &[UnixAccount], column| -> BTreeSet<u32> {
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
    if search_process_and_file_owners(root, state_dir, &mut is_finished) {
        users.retain(|user| !unused_users.contains(&user.id));
        groups.retain(|group| !unused_groups.contains(&group.id));
    }
}

/// Calls `is_finished` with the metadata of each process and each local file, until it returns
/// `true`. Returns `false` if the search is incomplete.
fn search_process_and_file_owners(
    root: &Path,
    state_dir: &Path,
    is_finished: &mut dyn FnMut(&fs::Metadata) -> bool,
) -> bool {
    let deadline = clock::time_since_boot() + FILE_OWNER_SEARCH_TIMEOUT;
    let Ok(table) = fs::read("/proc/self/mountinfo") else { return false };
    let table = String::from_utf8_lossy(&table);
    let remote = mounts::parse_mount_table(&table)
        .filter(|mount| !LOCAL_FILE_SYSTEMS.contains(&mount.fs_type.as_str()));
    let skipped: BTreeSet<PathBuf> =
        remote.map(|mount| mount.mount_point).chain([state_dir.to_owned()]).collect();
    let processes = fs::read_dir(root.join("proc")).into_iter().flatten().flatten();
    if processes.filter_map(|entry| entry.metadata().ok()).any(|metadata| is_finished(&metadata)) {
        return true;
    }
    // The stack is popped from the end, so /var/log and /var/lib, where services keep their files,
    // are searched first.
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
            if clock::time_since_boot() > deadline {
                return false;
            }
            pending.extend(metadata.is_dir().then_some(path));
        }
    }
    true
}
