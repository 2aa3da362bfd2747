//! Suggests how to fix the permissions of a file that an unprivileged user cannot read.

use std::{fs, os::unix::fs::MetadataExt, path::Path};

/// Returns a `chmod` command if the mode of `file`, or of a parent directory, prevents a user from
/// reading it. `ids` are the user's uid and gid, if known.
#[must_use]
pub fn suggest_chmod_for_unreadable_file(file: &Path, ids: Option<(u32, u32)>) -> Option<String> {
    let lacks_permission = |path: &Path, bit: u32| {
        fs::metadata(path).is_ok_and(|meta| {
            let mode = meta.mode();
            let is_granted = ids.is_some_and(|(user, group)| {
                (meta.uid() == user && mode & (bit << 6) != 0)
                    || (meta.gid() == group && mode & (bit << 3) != 0)
            });
            !is_granted && mode & bit == 0
        })
    };
    let blocking_dir = file.ancestors().skip(1).filter(|dir| lacks_permission(dir, 0o1)).last();
    let (path, mode) = match blocking_dir {
        Some(dir) => (dir, 755),
        None if lacks_permission(file, 0o4) => (file, 644),
        None => return None,
    };
    Some(format!("chmod {mode} {}", path.display()))
}
