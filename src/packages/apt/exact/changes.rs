//! Applies a rollback's changes to files. Each change is atomic, and files in `/etc` are backed up
//! before they are replaced.

use std::{
    collections::BTreeSet,
    fs::{self, DirBuilder, File},
    io::{self, Read},
    os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _},
    path::Path,
};

use super::{
    copies::{self, CopyReader},
    manifest::{Entry, Kind, decode, is_within},
    root::{Root, unless_absent},
};
use crate::{PackageError, plans};

#[derive(Debug)]
enum Action {
    Remove,
    /// Write the entry with the content of its saved copy.
    Write(Entry),
    /// Write the entry with the given content.
    WriteBytes(Entry, Vec<u8>),
    /// Set only the owner, mode and extended attributes, because the content is already correct.
    SetAccess(Entry),
}

#[derive(Debug)]
pub struct Change {
    pub path: String,
    now: Option<Entry>,
    action: Action,
}

impl Change {
    /// Returns the change that turns the file state `now` into `target`, or `None` if they are
    /// equal.
    pub fn between(
        root: &mut Root,
        path: &str,
        now: Option<&Entry>,
        target: Option<Entry>,
    ) -> Option<Self> {
        let action = match (now, target) {
            (None, None) => return None,
            (Some(_), None) => Action::Remove,
            (Some(now), Some(target))
                if now.is_untouched_since(&target) && now.access == target.access =>
            {
                return None;
            }
            (Some(now), Some(target)) if has_content(root, path, now, &target) => {
                if now.access == target.access {
                    return None;
                }
                if matches!(target.kind, Kind::Symlink { .. }) {
                    Action::Write(target)
                } else {
                    Action::SetAccess(target)
                }
            }
            // The file has no saved copy because its package was not rebuilt, so keep the content
            // that dpkg has installed.
            (_, Some(Entry { kind: Kind::File { .. }, copy: None, .. })) => return None,
            (_, Some(target)) => Action::Write(target),
        };
        Some(Self { path: path.to_owned(), now: now.cloned(), action })
    }

    pub(crate) fn with_content(
        path: &str,
        now: Option<&Entry>,
        entry: Entry,
        content: Vec<u8>,
    ) -> Self {
        Self {
            path: path.to_owned(),
            now: now.cloned(),
            action: Action::WriteBytes(entry, content),
        }
    }

    /// Returns whether the path must be removed first. A rename cannot replace a file with a
    /// directory, or the reverse.
    fn needs_removal(&self) -> bool {
        match (&self.now, &self.action) {
            (Some(now), Action::Write(target)) => now.is_directory() != target.is_directory(),
            (_, action) => matches!(action, Action::Remove),
        }
    }

    fn remove(&self, root: &mut Root) -> io::Result<()> {
        match unless_absent(root.remove(&self.path)) {
            // Keep a directory that still holds data or files that the rollback leaves in place.
            Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => Ok(()),
            result => result.map(drop),
        }
    }

    fn write(&self, root: &mut Root, back: &Path) -> io::Result<()> {
        match &self.action {
            Action::Remove => Ok(()),
            Action::SetAccess(entry) => root.set_access(&self.path, &entry.access),
            Action::WriteBytes(entry, content) => {
                root.write(&self.path, entry, &mut content.as_slice())
            }
            Action::Write(entry) if entry.copy.is_some() => {
                let mut content = CopyReader::open(back, entry)?;
                root.write(&self.path, entry, &mut content)
            }
            Action::Write(entry) => root.write(&self.path, entry, &mut io::empty()),
        }
    }
}

fn has_content(root: &mut Root, path: &str, now: &Entry, target: &Entry) -> bool {
    now.kind == target.kind
        && target
            .copy
            .as_ref()
            .is_none_or(|copy| copies::is_copy_of(root, path, copy).unwrap_or(false))
}

/// Applies `changes`, which must be sorted by path. Returns an error message for each change that
/// failed.
pub fn apply(
    root: &mut Root,
    (directory, back): (&Path, &Path),
    changes: &[Change],
) -> Result<Vec<String>, PackageError> {
    let replaced = directory.join(plans::REPLACED);
    keep(root, &replaced, changes)
        .map_err(PackageError::io("back up the replaced files in", &replaced))?;
    let mut failures = Vec::new();
    let mut note = |change: &Change, result: io::Result<()>| {
        failures.extend(
            result.err().map(|error| format!("{} cannot be restored: {error}", change.path)),
        );
    };
    for change in changes.iter().rev().filter(|change| change.needs_removal()) {
        note(change, change.remove(root));
    }
    for change in changes {
        note(change, change.write(root, back));
    }
    Ok(failures)
}

/// Durably backs up the files in `/etc` that `changes` replace or remove, into a new numbered
/// subdirectory of `replaced`. A symbolic link is saved as a text file `NAME.symlink` that holds
/// its target.
fn keep(root: &mut Root, replaced: &Path, changes: &[Change]) -> io::Result<()> {
    let number = fs::read_dir(replaced).map_or(0, Iterator::count) + 1;
    let mut directories = BTreeSet::new();
    let overwrites = |change: &&Change| {
        is_within(&change.path, "/etc") && !matches!(change.action, Action::SetAccess(_))
    };
    for change in changes.iter().filter(overwrites) {
        let (suffix, mut content): (_, Box<dyn Read>) =
            match change.now.as_ref().map(|now| &now.kind) {
                Some(Kind::Symlink { target }) => {
                    (".symlink", Box::new(io::Cursor::new(decode(target).into_encoded_bytes())))
                }
                Some(Kind::File { .. }) => match unless_absent(root.open(&change.path))? {
                    Some(file) => ("", Box::new(file)),
                    None => continue,
                },
                Some(Kind::Directory) | None => continue,
            };
        let path = replaced.join(decode(&format!("{number}{}{suffix}", change.path)));
        DirBuilder::new().recursive(true).mode(0o700).create(path.parent().unwrap_or(replaced))?;
        let mut file = File::options().append(true).create(true).mode(0o600).open(&path)?;
        io::copy(&mut content, &mut file)?;
        file.sync_all()?;
        let parents = path
            .ancestors()
            .skip(1)
            .take_while(|parent| Some(*parent) != replaced.ancestors().nth(2));
        directories.extend(parents.map(Path::to_owned));
    }
    directories.iter().try_for_each(|directory| File::open(directory)?.sync_all())
}
