//! Distinguishes an update's file changes from later ones, by comparing the manifests from before
//! the installation, after it, and at the start of the rollback.

use std::collections::BTreeSet;

use super::{
    database,
    manifest::{
        FileEntries, FileKind, FileManifest, ManifestFileEntry, is_path_within_dir,
        is_same_file_state, parent_dirs, paths_differing_in_manifests, split_dir_and_file_name,
    },
    scope,
};

#[derive(Debug)]
pub struct RollbackFileHistory {
    pub before: FileManifest,
    pub after: FileManifest,
    pub start: FileManifest,
    /// The paths that an administrator or another program has changed since the installation.
    externally_changed: BTreeSet<String>,
}

impl RollbackFileHistory {
    pub fn new(before: FileManifest, after: FileManifest, start: FileManifest) -> Self {
        let interrupted = before.foreign.iter().chain(&after.foreign).chain(&start.foreign);
        let mut externally_changed: BTreeSet<String> =
            paths_differing_in_manifests(&after.files, &start.files)
                .chain(interrupted)
                .cloned()
                .collect();
        // If an administrator has finished the installation by hand, the files that dpkg unpacked
        // then are not external changes.
        let unpacked_since =
            externally_changed.iter().filter_map(|path| match database::parse_info_path(path)? {
                (package, "md5sums") => before.owned.get(database::without_architecture(package)),
                _ => None,
            });
        for path in unpacked_since.flatten().collect::<Vec<_>>() {
            if !scope::is_config_path(path) {
                externally_changed.remove(path);
            }
        }
        // A file that the rollback keeps needs its parent directories, even if the update has
        // created them.
        let staying = externally_changed.iter().filter(|path| start.files.contains_key(*path));
        let needed: Vec<String> = (staying.flat_map(|path| parent_dirs(path)))
            .filter(|parent| {
                is_directory_in_manifest(&start.files, parent)
                    && !is_directory_in_manifest(&before.files, parent)
            })
            .map(str::to_owned)
            .collect();
        externally_changed.extend(needed);
        Self { before, after, start, externally_changed }
    }

    pub(crate) fn is_externally_changed(&self, path: &str) -> bool {
        self.externally_changed.contains(path)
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
    pub(crate) fn has_external_permission_change(&self, path: &str) -> bool {
        let [after, start] =
            [&self.after, &self.start].map(|at| at.files.get(path).map(|entry| &entry.access));
        after != start
    }

    /// Returns the directories that the update has replaced with a symbolic link.
    pub(crate) fn linked_directories(&self) -> impl Iterator<Item = &str> {
        let links = self
            .start
            .files
            .iter()
            .filter(|(_, entry)| matches!(entry.kind, FileKind::Symlink { .. }));
        links.map(|(path, _)| path.as_str()).filter(|path| {
            is_directory_in_manifest(&self.before.files, path) && !self.is_externally_changed(path)
        })
    }

    /// Returns the state that a path should have after the rollback, or `None` if it should not
    /// exist.
    pub fn state_after_rollback(&self, path: &str) -> Option<ManifestFileEntry> {
        if parent_dirs(path).any(|parent| {
            self.is_externally_changed(parent)
                && !is_directory_in_manifest(&self.start.files, parent)
        }) {
            return None;
        }
        let [before, after, start] =
            [&self.before, &self.after, &self.start].map(|at| at.files.get(path));
        if !self.is_externally_changed(path) {
            return before.cloned();
        }
        match (after, start) {
            // If only the owner or mode was changed, keep that change but restore the content.
            // Otherwise a chmod would leave the new version's program in the old package.
            (Some(after), Some(start))
                if matches!(start.kind, FileKind::File { .. })
                    && start.has_same_content(after)
                    && !scope::is_config_path(path)
                    && !self.is_changed_during_interruption(path) =>
            {
                before.map(|before| ManifestFileEntry {
                    access: start.access.clone(),
                    ..before.clone()
                })
            }
            _ => start.cloned(),
        }
    }

    /// Returns a note for each externally changed path that the rollback leaves as it is.
    pub fn external_change_notes(&self) -> Vec<String> {
        let is_listed = |path: &&String| {
            let is_database =
                scope::is_config_or_package_db_path(path) && !is_path_within_dir(path, "/etc");
            let parent = split_dir_and_file_name(path).0;
            let has_moved_with_parent = self.is_externally_changed(parent)
                && is_directory_in_manifest(&self.after.files, parent)
                    != is_directory_in_manifest(&self.start.files, parent);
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
        let (both, others): (Vec<_>, Vec<_>) = (self.externally_changed.iter().filter(is_listed))
            .partition(|path| {
                !is_same_file_state(self.before.files.get(*path), self.after.files.get(*path))
            });
        both.into_iter().chain(others).map(note).collect()
    }
}

fn is_directory_in_manifest(files: &FileEntries, path: &str) -> bool {
    files.get(path).is_some_and(ManifestFileEntry::is_directory)
}
