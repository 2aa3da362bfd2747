//! Hashes the contents of `/boot`. With LVM and ZFS the snapshot does not cover `/boot`, so a
//! rollback must detect whether it has changed.

use std::{fs, os::unix::ffi::OsStrExt as _, path::Path};

use lockkeeper_core::digest::encode_hex;
use lockkeeper_packages::durable;
use sha2::{Digest as _, Sha256};

use super::error::SnapshotError;

/// The file that GRUB itself writes at each boot. It is left out of the digest of `/boot`.
const GRUB_ENV_FILE: &str = "grubenv";

/// Returns one SHA-256 over the paths and contents of all files below a directory.
pub(super) fn hash_tree(dir: &Path) -> Result<String, SnapshotError> {
    let (mut entries, mut pending) = (Vec::new(), vec![dir.to_owned()]);
    while let Some(path) = pending.pop() {
        let meta =
            fs::symlink_metadata(&path).map_err(SnapshotError::wrap_io_error("examine", &path))?;
        let content = if meta.is_dir() {
            let inside =
                fs::read_dir(&path).map_err(SnapshotError::wrap_io_error("read", &path))?;
            for entry in inside {
                pending.push(entry.map_err(SnapshotError::wrap_io_error("read", &path))?.path());
            }
            continue;
        } else if meta.is_symlink() {
            let target =
                fs::read_link(&path).map_err(SnapshotError::wrap_io_error("read", &path))?;
            encode_hex(target.as_os_str().as_bytes())
        } else if path.ends_with(GRUB_ENV_FILE) {
            continue;
        } else if meta.is_file() {
            durable::file_sha256_and_size(&path)
                .map_err(SnapshotError::wrap_io_error("read", &path))?
                .0
        } else {
            String::new()
        };
        entries.push((path, content));
    }
    entries.sort();
    let mut hasher = Sha256::new();
    for (path, content) in entries {
        hasher.update(path.as_os_str().as_bytes());
        hasher.update([0]);
        hasher.update(content.as_bytes());
        hasher.update([0]);
    }
    Ok(encode_hex(&hasher.finalize()))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn every_change_except_to_grubenv_changes_the_digest() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        fs::create_dir(at("grub")).unwrap();
        fs::write(at("vmlinuz-1"), "kernel").unwrap();
        fs::write(at("grub/grubenv"), "").unwrap();
        let mut seen = vec![hash_tree(dir.path()).unwrap()];
        fs::write(at("grub/grubenv"), "saved_entry=1").unwrap();
        assert_eq!(hash_tree(dir.path()).unwrap(), seen[0]);
        let changes: [&dyn Fn(); 5] = [
            &|| fs::write(at("initrd.img-1"), "initrd").unwrap(),
            &|| fs::write(at("initrd.img-1"), "driver").unwrap(),
            &|| fs::rename(at("initrd.img-1"), at("initrd.img-2")).unwrap(),
            &|| symlink("vmlinuz-1", at("vmlinuz")).unwrap(),
            &|| fs::remove_file(at("vmlinuz-1")).unwrap(),
        ];
        for change in changes {
            change();
            let now = hash_tree(dir.path()).unwrap();
            assert!(!seen.contains(&now));
            seen.push(now);
        }
        assert!(hash_tree(&at("nowhere")).is_err());
    }
}
