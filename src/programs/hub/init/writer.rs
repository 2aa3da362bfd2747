//! Writes the files in the hub's configuration directory.

use std::{
    fs::{self, File, Permissions},
    io,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

use lockkeeper_host::{node, state_file};
use rcgen::KeyPair;

use super::error::InitError;
use crate::tokens::read_tokens;

pub(crate) const SECRET_FILE_MODE: u32 = 0o640;

/// Returns a lock that keeps a concurrent `init` from replacing the secrets that this one prints.
pub(crate) fn create_and_lock_dir(dir: &Path) -> Result<File, InitError> {
    let lock = || -> io::Result<File> {
        if !dir.exists() {
            fs::create_dir_all(dir)?;
            fs::set_permissions(dir, Permissions::from_mode(0o755))?;
        }
        let file = File::open(dir)?;
        file.lock()?;
        Ok(file)
    };
    lock().map_err(file_error("open", dir))
}

/// A symbolic link is an administrator's, so it never counts as missing.
pub(crate) fn is_missing_or_empty(path: &Path) -> bool {
    match fs::symlink_metadata(path) {
        Ok(file) => file.is_file() && file.len() == 0,
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    }
}

/// Returns the name under which the successor of a certificate or key waits for the end of a move.
pub(crate) fn pending_path(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".next");
    name.into()
}

/// Replaces `path` by its successor, which waits at its [`pending_path`].
pub(crate) fn replace_by_pending(path: &Path) -> Result<(), InitError> {
    fs::rename(pending_path(path), path)
        .and_then(|()| state_file::fsync_parent_dir(path))
        .map_err(file_error("write", path))
}

pub(crate) fn read_text(path: &Path) -> Result<String, InitError> {
    fs::read_to_string(path).map_err(file_error("read", path))
}

pub(crate) fn file_error(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> InitError {
    move |source| InitError::File { action, path: path.to_owned(), source }
}

/// Writes files that the hub's group may read, and lists them.
pub(crate) struct FileWriter {
    gid: u32,
    pub written: Vec<PathBuf>,
}

impl FileWriter {
    pub(crate) const fn new(gid: u32) -> Self {
        Self { gid, written: Vec::new() }
    }

    /// Returns the last token in `path` that has no owner, and adds one if there is none.
    pub(crate) fn newest_or_new_token(&mut self, path: &Path) -> Result<String, InitError> {
        let lines = if is_missing_or_empty(path) { Vec::new() } else { read_tokens(path)? };
        if let Some(line) = lines.iter().rfind(|line| line.name.is_none()) {
            return Ok(line.token.clone());
        }
        let (old, token) =
            (fs::read_to_string(path).unwrap_or_default(), node::random_hex_nonce()?);
        self.write(path, format!("{old}\n{token}\n").trim_start(), SECRET_FILE_MODE)?;
        Ok(token)
    }

    pub(crate) fn write_key_unless_present(&mut self, path: &Path) -> Result<(), InitError> {
        if is_missing_or_empty(path) {
            let key = KeyPair::generate()
                .map_err(|source| InitError::Certificate { key: path.to_owned(), source })?;
            self.write(path, key.serialize_pem(), SECRET_FILE_MODE)?;
        }
        Ok(())
    }

    /// Replaces a file atomically. It has its group and mode before it gets its name, because a
    /// later run leaves existing files as they are.
    pub(crate) fn write(
        &mut self,
        path: &Path,
        content: impl AsRef<[u8]>,
        mode: u32,
    ) -> Result<(), InitError> {
        state_file::replace_file_with_group(path, content.as_ref(), mode, Some(self.gid))
            .map_err(file_error("write", path))?;
        self.written.push(path.to_owned());
        Ok(())
    }
}
