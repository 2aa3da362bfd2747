//! Distinguishes an update's file changes from later ones, by comparing the manifests from before
//! the installation, after it, and at the start of the rollback.

use std::collections::BTreeSet;

use super::{
    database,
    manifest::{Entry, Files, Kind, Manifest, differing, is_same, is_within, parents, split},
    scope,
};

#[derive(Debug)]
pub struct History {
    pub before: Manifest,
    pub after: Manifest,
    pub start: Manifest,
    /// The paths that an administrator or another program has changed since the installation.
    foreign: BTreeSet<String>,
}

impl History {
    pub fn new(before: Manifest, after: Manifest, start: Manifest) -> Self {
        let interrupted = before.foreign.iter().chain(&after.foreign).chain(&start.foreign);
        let mut foreign: BTreeSet<String> =
            differing(&after.files, &start.files).chain(interrupted).cloned().collect();
        // If an administrator has finished the installation by hand, the files that dpkg unpacked
        // then are not external changes.
        let unpacked_since = foreign.iter().filter_map(|path| match database::info_file(path)? {
            (package, "md5sums") => before.owned.get(database::without_architecture(package)),
            _ => None,
        });
        for path in unpacked_since.flatten().collect::<Vec<_>>() {
            if !scope::is_configuration(path) {
                foreign.remove(path);
            }
        }
        // A file that the rollback keeps needs its parent directories, even if the update has
        // created them.
        let staying = foreign.iter().filter(|path| start.files.contains_key(*path));
        let needed: Vec<String> = (staying.flat_map(|path| parents(path)))
            .filter(|parent| {
                is_directory(&start.files, parent) && !is_directory(&before.files, parent)
            })
            .map(str::to_owned)
            .collect();
        foreign.extend(needed);
        Self { before, after, start, foreign }
    }

    pub(crate) fn is_foreign(&self, path: &str) -> bool {
        self.foreign.contains(path)
    }

    /// Returns whether a file was changed externally while a transaction was interrupted. It is
    /// then unknown which of the file's records were changed.
    pub(crate) fn is_changed_during_interruption(&self, path: &str) -> bool {
        [&self.before, &self.after, &self.start]
            .iter()
            .any(|manifest| manifest.foreign.contains(path))
    }

    /// Returns whether a file's owner, mode or extended attributes were changed after the
    /// installation.
    pub(crate) fn has_foreign_access(&self, path: &str) -> bool {
        let [after, start] =
            [&self.after, &self.start].map(|at| at.files.get(path).map(|entry| &entry.access));
        after != start
    }

    /// Returns the directories that the update has replaced with a symbolic link.
    pub(crate) fn linked_directories(&self) -> impl Iterator<Item = &str> {
        let links =
            self.start.files.iter().filter(|(_, entry)| matches!(entry.kind, Kind::Symlink { .. }));
        links
            .map(|(path, _)| path.as_str())
            .filter(|path| is_directory(&self.before.files, path) && !self.is_foreign(path))
    }

    /// Returns the state that a path should have after the rollback, or `None` if it should not
    /// exist.
    pub fn target(&self, path: &str) -> Option<Entry> {
        if parents(path)
            .any(|parent| self.is_foreign(parent) && !is_directory(&self.start.files, parent))
        {
            return None;
        }
        let [before, after, start] =
            [&self.before, &self.after, &self.start].map(|at| at.files.get(path));
        if !self.is_foreign(path) {
            return before.cloned();
        }
        match (after, start) {
            // If only the owner or mode was changed, keep that change but restore the content.
            // Otherwise a chmod would leave the new version's program in the old package.
            (Some(after), Some(start))
                if matches!(start.kind, Kind::File { .. })
                    && start.has_content_of(after)
                    && !scope::is_configuration(path)
                    && !self.is_changed_during_interruption(path) =>
            {
                before.map(|before| Entry { access: start.access.clone(), ..before.clone() })
            }
            _ => start.cloned(),
        }
    }

    /// Returns a note for each externally changed path that the rollback leaves as it is.
    pub fn notes(&self) -> Vec<String> {
        let is_listed = |path: &&String| {
            let is_database = scope::is_state(path) && !is_within(path, "/etc");
            let parent = split(path).0;
            let has_moved_with_parent = self.is_foreign(parent)
                && is_directory(&self.after.files, parent)
                    != is_directory(&self.start.files, parent);
            !is_database && !has_moved_with_parent
        };
        let note = |path: &String| {
            if self.start.files.contains_key(path) {
                format!("{path} was changed after the update, and that change stays")
            } else {
                format!("{path} was deleted after the update, and is not restored")
            }
        };
        // List the paths that the update had changed too first, because they matter most.
        let (both, others): (Vec<_>, Vec<_>) = (self.foreign.iter().filter(is_listed))
            .partition(|path| !is_same(self.before.files.get(*path), self.after.files.get(*path)));
        both.into_iter().chain(others).map(note).collect()
    }
}

fn is_directory(files: &Files, path: &str) -> bool {
    files.get(path).is_some_and(Entry::is_directory)
}
