//! File system helpers for staging: synced writes, directory creation, removal and hashing, with
//! errors as [`PackageError`].

use std::{
    fs::{self, File},
    io::{self, Write},
    os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt, chown},
    path::Path,
};

use lockkeeper_host::digest;

use super::PackageError;

/// Writes and syncs a world-readable file. apt's sandbox must be able to read it as the user
/// `_apt`.
pub fn write_world_readable_file(
    path: &Path,
    content: &(impl AsRef<[u8]> + ?Sized),
) -> Result<(), PackageError> {
    write_with_mode(path, content.as_ref(), 0o644)
}

/// Writes and syncs a file that only root can read, replacing any existing file.
pub fn write_root_only_file(path: &Path, text: &str) -> Result<(), PackageError> {
    remove_file_or_dir(path)?;
    write_with_mode(path, text.as_bytes(), 0o600)
}

fn write_with_mode(path: &Path, content: &[u8], mode: u32) -> Result<(), PackageError> {
    let write = || {
        let mut file =
            File::options().write(true).create(true).truncate(true).mode(mode).open(path)?;
        file.set_permissions(fs::Permissions::from_mode(mode))?;
        file.write_all(content)?;
        file.sync_all()
    };
    write().map_err(PackageError::io("write", path))
}

/// Moves a downloaded file to `destination`, owned by root and world-readable.
pub fn move_into_place(file: &Path, destination: &Path) -> Result<(), PackageError> {
    chown(file, Some(0), Some(0))
        .and_then(|()| fs::set_permissions(file, fs::Permissions::from_mode(0o644)))
        .and_then(|()| fs::rename(file, destination))
        .map_err(PackageError::io("move", file))
}

/// Syncs a file or directory to disk.
pub fn sync_path_to_disk(path: &Path) -> Result<(), PackageError> {
    File::open(path).and_then(|file| file.sync_all()).map_err(PackageError::io("sync", path))
}

/// Creates a directory with mode 0755, and any missing parents.
pub fn create_dir(path: &Path) -> Result<(), PackageError> {
    fs::create_dir_all(path)
        .and_then(|()| fs::set_permissions(path, fs::Permissions::from_mode(0o755)))
        .map_err(PackageError::io("create", path))
}

/// Replaces `path` with an empty directory that only root may enter.
pub fn recreate_private_dir(path: &Path) -> Result<(), PackageError> {
    remove_file_or_dir(path)?;
    fs::DirBuilder::new().mode(0o700).create(path).map_err(PackageError::io("create", path))
}

/// Replaces `path` with an empty directory.
pub fn recreate_dir(path: &Path) -> Result<(), PackageError> {
    remove_file_or_dir(path)?;
    create_dir(path)
}

/// Fills the directory `to` with links to the files of `from` that `keep` accepts.
pub fn link_files(
    from: &Path,
    to: &Path,
    keep: impl Fn(&Path) -> bool,
) -> Result<(), PackageError> {
    recreate_dir(to)?;
    for entry in fs::read_dir(from).map_err(PackageError::io("read", from))? {
        let file = entry.map_err(PackageError::io("read", from))?;
        if keep(&file.path()) {
            let link = to.join(file.file_name());
            std::os::unix::fs::symlink(file.path(), &link)
                .map_err(PackageError::io("link", link))?;
        }
    }
    Ok(())
}

/// Removes a file, or a directory with its contents. A missing path is not an error.
pub fn remove_file_or_dir(path: &Path) -> Result<(), PackageError> {
    let removed = match fs::symlink_metadata(path) {
        Ok(meta) if meta.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(error) => Err(error),
    };
    match removed {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(PackageError::io("remove", path)(error))
        }
        _ => Ok(()),
    }
}

/// Returns the SHA-256 (lower-case hex) and the size of a file.
pub fn file_sha256_and_size(path: &Path) -> io::Result<(String, u64)> {
    let mut size = 0;
    let sha256 = digest::sha256_hex_of_reader(&mut File::open(path)?, |block| {
        size += block.len() as u64;
        Ok(())
    })?;
    Ok((sha256, size))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digest_covers_the_entire_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("x");
        fs::write(&path, vec![b'a'; 100_000]).unwrap();
        let (sha256, size) = file_sha256_and_size(&path).unwrap();
        assert_eq!(size, 100_000);
        // The expected value comes from sha256sum(1).
        assert_eq!(sha256, "6d1cf22d7cc09b085dfc25ee1a1f3ae0265804c607bc2074ad253bcc82fd81ee");
    }

    #[test]
    fn remove_deletes_a_tree_and_accepts_a_missing_path() {
        let dir = tempfile::tempdir().unwrap();
        let inner = dir.path().join("a");
        create_dir(&inner.join("b")).unwrap();
        write_world_readable_file(&inner.join("b/c"), "text").unwrap();
        remove_file_or_dir(&inner).unwrap();
        remove_file_or_dir(&inner).unwrap();
        assert!(!inner.exists());
    }
}
