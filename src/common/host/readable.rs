//! Suggests how to fix the permissions of a file that an unprivileged user cannot read.

use std::{fs, path::Path};

use crate::accounts::UnixCredentials;

/// Returns a `chmod` command if the mode of `file`, or of a parent directory, prevents a user from
/// reading it. `ids` are the user's uid and gid, if known.
#[must_use]
pub fn suggest_chmod_for_unreadable_file(file: &Path, ids: Option<(u32, u32)>) -> Option<String> {
    // No file has these ids, so an unknown user has the permissions of others.
    let (uid, gid) = ids.unwrap_or((u32::MAX, u32::MAX));
    let user = UnixCredentials { uid, gid, groups: Vec::new() };
    let lacks_permission = |path: &Path, bit| {
        fs::metadata(path).is_ok_and(|file| !user.has_permission(path, &file, bit))
    };
    let blocking_dir = file.ancestors().skip(1).filter(|dir| lacks_permission(dir, 0o1)).last();
    let (path, mode) = match blocking_dir {
        Some(dir) => (dir, 755),
        None if lacks_permission(file, 0o4) => (file, 644),
        None => return None,
    };
    Some(format!("chmod {mode} {}", path.display()))
}
