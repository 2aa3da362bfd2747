//! Applies a rollback's changes to files. Each change is atomic, and files in `/etc` are backed up
//! before they are replaced.

use std::{
    collections::BTreeSet,
    fs::{self, DirBuilder, File},
    io::{self, Read, Seek as _, SeekFrom},
    os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _},
    path::Path,
};

use lockkeeper_packages::{PackageError, plans};

use super::{
    copies::{self, SavedCopyReader},
    manifest::{FileKind, ManifestFileEntry},
    root::{SystemRoot, copy_with_holes, ignore_not_found},
};
use crate::exact::paths::{is_path_within_dir, percent_decode_to_os_string};

#[derive(Debug)]
enum FileRestoreAction {
    Remove,
    /// Write the entry with the content of its saved copy.
    Write(ManifestFileEntry),
    /// Write the entry with the given content.
    WriteBytes(ManifestFileEntry, Vec<u8>),
    /// Set only the owner, mode and extended attributes, because the content is already correct.
    SetAccess(ManifestFileEntry),
}

#[derive(Debug)]
pub struct FileChange {
    pub path: String,
    now: Option<ManifestFileEntry>,
    action: FileRestoreAction,
}

impl FileChange {
    /// Returns the change that turns the file state `now` into `target`, or `None` if they are
    /// equal.
    pub fn between(
        root: &mut SystemRoot,
        path: &str,
        now: Option<&ManifestFileEntry>,
        target: Option<ManifestFileEntry>,
    ) -> Option<Self> {
        let action = match (now, target) {
            (None, None) => return None,
            (Some(_), None) => FileRestoreAction::Remove,
            (Some(now), Some(target))
                if now.is_untouched_since(&target) && now.access == target.access =>
            {
                return None;
            }
            (Some(now), Some(target)) if file_has_target_content(root, path, now, &target) => {
                if now.access == target.access {
                    return None;
                }
                if matches!(target.kind, FileKind::Symlink { .. }) {
                    FileRestoreAction::Write(target)
                } else {
                    FileRestoreAction::SetAccess(target)
                }
            }
            // The file has no saved copy because its package was not rebuilt, so keep the content
            // that dpkg has installed.
            (_, Some(ManifestFileEntry { kind: FileKind::File { .. }, copy: None, .. })) => {
                return None;
            }
            (_, Some(target)) => FileRestoreAction::Write(target),
        };
        Some(Self { path: path.to_owned(), now: now.cloned(), action })
    }

    pub(crate) fn with_content(
        path: &str,
        now: Option<&ManifestFileEntry>,
        entry: ManifestFileEntry,
        content: Vec<u8>,
    ) -> Self {
        Self {
            path: path.to_owned(),
            now: now.cloned(),
            action: FileRestoreAction::WriteBytes(entry, content),
        }
    }

    /// Returns whether the path must be removed first. A rename cannot replace a file with a
    /// directory, or the reverse.
    fn needs_removal(&self) -> bool {
        match (&self.now, &self.action) {
            (Some(now), FileRestoreAction::Write(target)) => {
                now.is_directory() != target.is_directory()
            }
            (_, action) => matches!(action, FileRestoreAction::Remove),
        }
    }

    fn remove(&self, root: &mut SystemRoot) -> io::Result<()> {
        match ignore_not_found(root.remove(&self.path)) {
            // Keep a directory that still holds data or files that the rollback leaves in place.
            Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => Ok(()),
            result => result.map(drop),
        }
    }

    fn write(&self, root: &mut SystemRoot, rollback_dir: &Path) -> io::Result<()> {
        match &self.action {
            FileRestoreAction::Remove => Ok(()),
            FileRestoreAction::SetAccess(entry) => {
                root.set_owner_mode_xattrs(&self.path, &entry.access)
            }
            FileRestoreAction::WriteBytes(entry, content) => {
                root.write(&self.path, entry, &mut content.as_slice())
            }
            FileRestoreAction::Write(entry) if entry.copy.is_some() => {
                let mut content = SavedCopyReader::open(rollback_dir, entry)?;
                root.write(&self.path, entry, &mut content)
            }
            FileRestoreAction::Write(entry) => root.write(&self.path, entry, &mut io::empty()),
        }
    }
}

fn file_has_target_content(
    root: &mut SystemRoot,
    path: &str,
    now: &ManifestFileEntry,
    target: &ManifestFileEntry,
) -> bool {
    now.kind == target.kind
        && target
            .copy
            .as_ref()
            .is_none_or(|copy| copies::file_matches_saved_copy(root, path, copy).unwrap_or(false))
}

/// Applies `changes`, which must be sorted by path. Returns an error message for each change that
/// failed.
pub fn apply_file_changes(
    root: &mut SystemRoot,
    (plan_dir, rollback_dir): (&Path, &Path),
    changes: &[FileChange],
) -> Result<Vec<String>, PackageError> {
    let replaced = plan_dir.join(plans::REPLACED_ETC_FILES_DIR);
    back_up_replaced_files(root, &replaced, changes)
        .map_err(PackageError::io("back up the replaced files in", &replaced))?;
    let mut failures = Vec::new();
    let mut note = |change: &FileChange, result: io::Result<()>| {
        failures.extend(
            result.err().map(|error| format!("{} cannot be restored: {error}", change.path)),
        );
    };
    for change in changes.iter().rev().filter(|change| change.needs_removal()) {
        note(change, change.remove(root));
    }
    for change in changes {
        note(change, change.write(root, rollback_dir));
    }
    Ok(failures)
}

/// Durably backs up the files in `/etc` that `changes` replace or remove, into a new numbered
/// subdirectory of `replaced`. A symbolic link is saved as a text file `NAME.symlink` that holds
/// its target.
fn back_up_replaced_files(
    root: &mut SystemRoot,
    replaced: &Path,
    changes: &[FileChange],
) -> io::Result<()> {
    let number = fs::read_dir(replaced).map_or(0, Iterator::count) + 1;
    let mut directories = BTreeSet::new();
    let overwrites = |change: &&FileChange| {
        is_path_within_dir(&change.path, "/etc")
            && !matches!(change.action, FileRestoreAction::SetAccess(_))
    };
    for change in changes.iter().filter(overwrites) {
        let (suffix, mut content): (_, Box<dyn Read>) =
            match change.now.as_ref().map(|now| &now.kind) {
                Some(FileKind::Symlink { target }) => (
                    ".symlink",
                    Box::new(io::Cursor::new(
                        percent_decode_to_os_string(target).into_encoded_bytes(),
                    )),
                ),
                Some(FileKind::File { .. }) => match ignore_not_found(root.open(&change.path))? {
                    Some(file) => ("", Box::new(file)),
                    None => continue,
                },
                Some(FileKind::Directory) | None => continue,
            };
        let path =
            replaced.join(percent_decode_to_os_string(&format!("{number}{}{suffix}", change.path)));
        DirBuilder::new().recursive(true).mode(0o700).create(path.parent().unwrap_or(replaced))?;
        let mut file =
            File::options().write(true).create(true).truncate(false).mode(0o600).open(&path)?;
        let size = file.seek(SeekFrom::End(0))? + copy_with_holes(&mut content, &mut file)?;
        file.set_len(size)?;
        file.sync_all()?;
        let parents = path
            .ancestors()
            .skip(1)
            .take_while(|parent| Some(*parent) != replaced.ancestors().nth(2));
        directories.extend(parents.map(Path::to_owned));
    }
    directories.iter().try_for_each(|directory| File::open(directory)?.sync_all())
}
