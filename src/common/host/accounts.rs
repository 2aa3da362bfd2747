//! Reads the user and group ids of a process or a service account, and runs code with those ids.

use std::{
    fs, io,
    os::unix::fs::MetadataExt as _,
    panic,
    path::{Path, PathBuf},
    thread,
};

use rustix::{
    fs::{Gid, Uid},
    process::geteuid,
    thread::{set_thread_gid, set_thread_groups, set_thread_uid},
};

use super::node;

const SETUID_MODE_BIT: u32 = 0o4000;
/// Tags of the entries in a POSIX access control list, as the kernel stores it.
const ACL_TAG_USER: u16 = 2;
const ACL_TAG_GROUP: u16 = 8;

/// The ids that decide which files a user may open.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnixCredentials {
    pub uid: u32,
    /// Primary group.
    pub gid: u32,
    /// Supplementary groups.
    pub groups: Vec<u32>,
}

/// An entry of `/etc/passwd`.
#[derive(Debug)]
pub struct LocalAccount {
    pub credentials: UnixCredentials,
    pub home: PathBuf,
}

/// The accounts and groups in `/etc`, without those of a directory service.
#[derive(Debug)]
pub struct LocalAccounts {
    accounts: Vec<(String, LocalAccount)>,
    group_file: String,
}

impl LocalAccounts {
    #[must_use]
    pub fn read() -> Self {
        let read = |path| fs::read_to_string(path).unwrap_or_default();
        Self::parse(&read("/etc/passwd"), read("/etc/group"))
    }

    fn parse(passwd: &str, group_file: String) -> Self {
        let account = |line: &str| {
            let [name, _, uid, gid, _, home, ..] = line.split(':').collect::<Vec<_>>()[..] else {
                return None;
            };
            let groups = supplementary_groups(&group_file, name);
            let credentials =
                UnixCredentials { uid: uid.parse().ok()?, gid: gid.parse().ok()?, groups };
            Some((name.to_owned(), LocalAccount { credentials, home: home.into() }))
        };
        Self { accounts: passwd.lines().filter_map(account).collect(), group_file }
    }

    #[must_use]
    pub fn with_uid(&self, uid: u32) -> Option<&LocalAccount> {
        self.accounts
            .iter()
            .map(|(_, account)| account)
            .find(|account| account.credentials.uid == uid)
    }

    /// Returns the members of a group, or `None` if the group or one of them is not local.
    pub(crate) fn in_group(&self, gid: u32) -> Option<Vec<&LocalAccount>> {
        let mut rows = self.group_file.lines().map(|line| line.split(':').collect::<Vec<_>>());
        let row = rows.find(|row| row.get(2).is_some_and(|field| field.parse() == Ok(gid)))?;
        let named = |name: &str| {
            Some(&self.accounts.iter().find(|(account_name, _)| account_name == name)?.1)
        };
        let listed = row.get(3)?.split(',').filter(|name| !name.is_empty()).map(named);
        let primary = self.accounts.iter().filter(|(_, account)| account.credentials.gid == gid);
        listed.chain(primary.map(|(_, account)| Some(account))).collect()
    }
}

impl UnixCredentials {
    /// Returns the ids of the local account `name`, or `None` if it does not exist.
    #[must_use]
    pub fn from_account(name: &str) -> Option<Self> {
        let (uid, gid) = node::uid_and_gid_of_user(name)?;
        let groups =
            supplementary_groups(&fs::read_to_string("/etc/group").unwrap_or_default(), name);
        Some(Self { uid, gid, groups })
    }

    /// Returns the real ids of the process whose `/proc` directory is `process`. Returns `None` if
    /// the process has exited or runs a setuid program, because any user can start `su` with a
    /// name, arguments and open files of their choice.
    #[must_use]
    pub fn from_process(process: &Path) -> Option<Self> {
        if fs::metadata(process.join("exe")).is_ok_and(|exe| exe.mode() & SETUID_MODE_BIT != 0) {
            return None;
        }
        let status = fs::read(process.join("status")).ok()?;
        let status = String::from_utf8_lossy(&status);
        let ids = |key: &str| -> Option<Vec<u32>> {
            let line = status.lines().find_map(|line| line.strip_prefix(key))?;
            line.split_whitespace().map(|id| id.parse().ok()).collect()
        };
        Some(Self {
            uid: *ids("Uid:")?.first()?,
            gid: *ids("Gid:")?.first()?,
            groups: ids("Groups:")?,
        })
    }

    /// Returns whether the mode or the access control list of `path` grants these ids write access.
    #[must_use]
    pub fn may_write(&self, path: &Path) -> bool {
        fs::metadata(path).is_ok_and(|file| self.has_permission(path, &file, 0o2))
    }

    /// `bit` is that of other users in a mode: 4 to read, 2 to write, and 1 to enter a directory.
    pub(crate) fn has_permission(&self, path: &Path, file: &fs::Metadata, bit: u8) -> bool {
        let has_bit = |shift: u8| (file.mode() >> shift) & u32::from(bit) != 0;
        let in_group = |gid| self.gid == gid || self.groups.contains(&gid);
        if self.uid == file.uid() {
            return has_bit(6);
        }
        // With an access control list, the group's bits are the mask for all its entries.
        let listed = |(tag, id)| match tag {
            ACL_TAG_USER => id == self.uid,
            ACL_TAG_GROUP => in_group(id),
            _ => false,
        };
        if in_group(file.gid()) || acl_entries_granting(path, bit).into_iter().any(listed) {
            return has_bit(3);
        }
        has_bit(0)
    }

    /// Runs `work` in a thread that has these ids and no capabilities, so that the kernel decides about access.
    ///
    /// # Errors
    /// Fails if this process runs neither as root nor as the given user.
    pub fn run_in_thread_as_user<T: Send>(&self, work: impl FnOnce() -> T + Send) -> io::Result<T> {
        if geteuid().as_raw() == self.uid {
            return Ok(work());
        }
        let groups: Vec<Gid> = self.groups.iter().copied().map(Gid::from_raw).collect();
        let switched = || {
            set_thread_groups(&groups)?;
            set_thread_gid(Gid::from_raw(self.gid))?;
            set_thread_uid(Uid::from_raw(self.uid))?;
            Ok(work())
        };
        thread::scope(|scope| scope.spawn(switched).join())
            .unwrap_or_else(|payload| panic::resume_unwind(payload))
    }
}

/// Returns the groups that list `user` as a member, given the content of `/etc/group`.
fn supplementary_groups(group_file: &str, user: &str) -> Vec<u32> {
    let member = |line: &str| {
        let mut fields = line.split(':').skip(2);
        let gid = fields.next()?.parse().ok()?;
        fields.next()?.split(',').any(|name| name == user).then_some(gid)
    };
    group_file.lines().filter_map(member).collect()
}

/// Returns whether the access control list of `path` lets a named user or group write.
pub(crate) fn has_writers_in_acl(path: &Path) -> bool {
    acl_entries_granting(path, 0o2)
        .iter()
        .any(|(tag, _)| [ACL_TAG_USER, ACL_TAG_GROUP].contains(tag))
}

/// Returns the tag and id of each entry that grants `bit` in the access control list of `path`.
fn acl_entries_granting(path: &Path, bit: u8) -> Vec<(u16, u32)> {
    let mut buffer = [0; 4096];
    let length = rustix::fs::getxattr(path, "system.posix_acl_access", &mut buffer).unwrap_or(0);
    // The attribute holds a four-byte version, then the tag, permissions and id of each entry, all
    // little-endian.
    let (entries, _) = buffer.get(4..length).unwrap_or_default().as_chunks::<8>();
    let granting = entries.iter().filter(|entry| entry[2] & bit != 0);
    granting
        .map(|[tag @ .., _, _, a, b, c, d]| {
            (u16::from_le_bytes(*tag), u32::from_le_bytes([*a, *b, *c, *d]))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_with_a_member_from_elsewhere_is_unknown() {
        let passwd = "a:x:1:1::/home/a:/bin/sh\nb:x:2:2::/home/b:/bin/sh\n";
        let accounts =
            LocalAccounts::parse(passwd, "a:x:1:b\nb:x:2:\nops:x:3:a,remote\n".to_owned());
        let members = |gid| {
            Some(accounts.in_group(gid)?.iter().map(|account| account.credentials.uid).collect())
        };
        assert_eq!([1, 2, 3, 4].map(members), [Some(vec![2, 1]), Some(vec![2]), None, None]);
    }

    #[test]
    fn supplementary_groups_are_found_by_the_whole_name() {
        let text = "root:x:0:\nssl-cert:x:104:postgres,lockkeeper\nother:x:7:lockkeeper-hub\nbad\n";
        assert_eq!(supplementary_groups(text, "lockkeeper"), [104]);
    }

    mod as_root {
        use std::os::unix::fs::{PermissionsExt as _, chown};

        use super::*;

        #[test]
        fn may_write_agrees_with_the_kernel() {
            let file = tempfile::NamedTempFile::new().unwrap();
            let path = file.path();
            chown(path, Some(4000), Some(4001)).unwrap();
            let user =
                |uid, groups: &[u32]| UnixCredentials { uid, gid: 4100, groups: groups.to_vec() };
            let users =
                [user(4000, &[]), user(4002, &[4001]), user(4003, &[]), user(4004, &[4005])];
            let writers = || {
                users.each_ref().map(|user| {
                    let opened = user.run_in_thread_as_user(|| {
                        fs::File::options().write(true).open(path).is_ok()
                    });
                    assert_eq!(user.may_write(path), opened.unwrap(), "{user:?}");
                    user.may_write(path)
                })
            };
            for (mode, expected) in [
                (0o666, [true; 4]),
                (0o660, [true, true, false, false]),
                (0o644, [true, false, false, false]),
            ] {
                fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
                assert_eq!(writers(), expected, "{mode:o}");
            }
            // The access control list that `setfacl -m g::rw,u:4003:rw,g:4005:r` would store.
            let entries: [(u16, u16, u32); 6] =
                [(1, 6, !0), (2, 6, 4003), (4, 6, !0), (8, 4, 4005), (16, 6, !0), (32, 4, !0)];
            let mut acl = 2_u32.to_le_bytes().to_vec();
            for (tag, permissions, id) in entries {
                acl.extend([tag.to_le_bytes(), permissions.to_le_bytes()].concat());
                acl.extend(id.to_le_bytes());
            }
            let flags = rustix::fs::XattrFlags::empty();
            rustix::fs::setxattr(path, "system.posix_acl_access", &acl, flags).unwrap();
            assert_eq!(writers(), [true, true, true, false]);
        }
    }
}
