//! Carries files from the running system's `/etc` over into a newly staged slot. Most are copied
//! unchanged; account files are merged with the image's, and `fstab` loses its root and EFI
//! entries.

use std::{fs, io, path::Path};

use lockkeeper_core::glob::matches_glob;
use lockkeeper_host::command::HostCommand;
use lockkeeper_image_slots::{
    accounts::{self, AccountFileKind},
    fstab,
};

use super::{ImageSlotError, ImageSlotRefusal};
use crate::storage::{BASE_SYSTEM_MOUNT, mounted_image::MountedImage};

const FSTAB_PATH: &str = "/etc/fstab";

/// Copies the files that match `patterns` into `upper`, the image's writable overlay layer.
pub async fn carry_over_files_into_slot(
    patterns: &[String],
    upper: &Path,
    image: &MountedImage,
) -> Result<(), ImageSlotError> {
    let paths = expand_path_patterns(patterns)
        .map_err(ImageSlotError::io("find the files listed in slots.carry"))?;
    if paths.is_empty() {
        return Ok(());
    }
    let copy = HostCommand::new("cp").args(["--archive", "--parents", "--target-directory"]);
    let relative = paths.iter().map(|path| path.trim_start_matches('/'));
    copy.arg(upper).arg("--").args(relative).current_dir(Path::new("/")).output().await?;
    for path in &paths {
        adapt_carried_over_file(path, upper, image)?;
    }
    Ok(())
}

/// Expands `patterns` to the paths that exist. Only the last component may contain `*`.
fn expand_path_patterns(patterns: &[String]) -> io::Result<Vec<String>> {
    let mut found = Vec::new();
    for pattern in patterns {
        let Some((dir, last)) = pattern.rsplit_once('/').filter(|(_, last)| last.contains('*'))
        else {
            if fs::symlink_metadata(pattern).is_ok() {
                found.push(pattern.clone());
            }
            continue;
        };
        let Ok(entries) = fs::read_dir(dir) else { continue };
        for entry in entries {
            let name = entry?.file_name();
            if let Some(name) = name.to_str().filter(|name| matches_glob(last, name)) {
                found.push(format!("{dir}/{name}"));
            }
        }
    }
    Ok(found)
}

/// Adapts the copy of an account file or of `fstab` to the slot, keeping its mode and owner.
fn adapt_carried_over_file(
    path: &str,
    upper: &Path,
    image: &MountedImage,
) -> Result<(), ImageSlotError> {
    let kind = AccountFileKind::from_path(path);
    if kind.is_none() && path != FSTAB_PATH {
        return Ok(());
    }
    let copy = upper.join(path.trim_start_matches('/'));
    let failed = || ImageSlotError::io(format!("copy {path} into the slot"));
    let machine_text = read_regular_file(&copy).map_err(failed())?;
    let text = match kind {
        None => fstab::rewrite_fstab_for_image_slot(&machine_text, BASE_SYSTEM_MOUNT),
        Some(kind) => {
            let image_text = image.read_text_file(path).map_err(failed())?.unwrap_or_default();
            accounts::merge_account_files(kind, &image_text, &machine_text).map_err(|conflict| {
                ImageSlotRefusal::AccountMerge { path: path.to_owned(), conflict }
            })?
        }
    };
    fs::write(&copy, text).map_err(failed())
}

/// Reads a copied file that is about to be rewritten. Refuses symlinks, because their target
/// belongs to the running system.
fn read_regular_file(copy: &Path) -> io::Result<String> {
    if fs::symlink_metadata(copy)?.is_file() {
        fs::read_to_string(copy)
    } else {
        Err(io::Error::new(io::ErrorKind::InvalidData, "it is not a regular file"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn symlinks_are_not_rewritten() {
        let dir = tempfile::tempdir().unwrap();
        let (file, link) = (dir.path().join("passwd"), dir.path().join("link"));
        fs::write(&file, "root\n").unwrap();
        std::os::unix::fs::symlink(&file, &link).unwrap();
        assert_eq!(read_regular_file(&file).unwrap(), "root\n");
        assert!(read_regular_file(&link).unwrap_err().to_string().contains("not a regular file"));
    }
}
