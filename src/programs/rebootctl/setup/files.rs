//! The files that `init` and `join` write.

use std::{
    fs::{self, Permissions},
    io,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
};

use lockkeeper_host::state_file::replace_file_with_group;

/// A file as it should be after the setup. It has no `Debug`, because it may hold a secret.
pub(super) struct PlannedFile {
    pub(super) path: PathBuf,
    pub(super) content: Vec<u8>,
    pub(super) readers: Readers,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Readers {
    All,
    /// Root and the agent's group.
    Agent,
    Root,
}

impl PlannedFile {
    /// Replaces the file atomically, with its final mode and group. Returns `false` if it was
    /// already as planned.
    pub(super) fn write(&self, agent_gid: u32) -> io::Result<bool> {
        let (mode, gid) = match self.readers {
            Readers::All => (0o644, None),
            Readers::Agent => (0o640, Some(agent_gid)),
            Readers::Root => (0o600, None),
        };
        let has_rights = fs::metadata(&self.path)
            .is_ok_and(|old| old.mode() & 0o777 == mode && gid.is_none_or(|gid| old.gid() == gid));
        if has_rights && fs::read(&self.path)? == self.content {
            return Ok(false);
        }
        fs::create_dir_all(self.path.parent().unwrap_or(Path::new("/")))?;
        replace_file_with_group(&self.path, &self.content, mode, gid).map(|()| true)
    }
}

/// Creates a temporary directory that no other user can enter.
pub(super) fn private_temp_dir() -> io::Result<tempfile::TempDir> {
    tempfile::Builder::new().permissions(Permissions::from_mode(0o700)).tempdir()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_written_again_only_if_its_content_or_mode_differs() {
        let dir = private_temp_dir().unwrap();
        let (path, gid) = (dir.path().join("token"), fs::metadata(dir.path()).unwrap().gid());
        let write = |content: &str| {
            let file = PlannedFile {
                path: path.clone(),
                content: content.into(),
                readers: Readers::Agent,
            };
            file.write(gid).unwrap()
        };
        assert_eq!([write("one"), write("one"), write("two")], [true, false, true]);
        fs::set_permissions(&path, Permissions::from_mode(0o644)).unwrap();
        assert!(write("two"));
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o640);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}
