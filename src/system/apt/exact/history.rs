//! Distinguishes an update's file changes from those of others, by the journal of the installation's
//! writes and the manifests from before the installation, after it, and at the start of the rollback.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use super::{
    database,
    managed::{self, ShippedFiles},
    manifest::{
        FileEntries, FileKind, FileManifest, INSTALLATION_WRITES, ManifestFileEntry,
        is_same_file_state, paths_differing_in_manifests,
    },
    records::{ACCOUNT_FILES, SharedFileRecordFormat},
    scope,
    writes::{Writer, Writes},
};
use crate::exact::paths::{is_path_within_dir, parent_dirs, split_dir_and_file_name};

#[derive(Debug)]
pub struct RollbackFileHistory {
    pub before: FileManifest,
    pub after: FileManifest,
    pub start: FileManifest,
    /// The paths that have changed during the installation, but not only by it.
    concurrent: BTreeMap<String, Writer>,
    /// The paths that an administrator or another program has changed, during the installation or
    /// since.
    externally_changed: BTreeSet<String>,
}

impl RollbackFileHistory {
    pub fn new(
        rollback_dir: &Path,
        mut before: FileManifest,
        mut after: FileManifest,
        start: FileManifest,
    ) -> Self {
        // `start` leaves alone all that the earlier manifests do, and perhaps more.
        for earlier in [&mut before, &mut after] {
            earlier.files.retain(|path, _| !start.left_alone.contains(path));
        }
        let concurrent = find_concurrent_changes(rollback_dir, &before, &after);
        let interrupted = before.foreign.iter().chain(&after.foreign).chain(&start.foreign);
        let mut externally_changed: BTreeSet<String> =
            paths_differing_in_manifests(&after.files, &start.files)
                .chain(interrupted)
                .chain(concurrent.keys())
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
        Self { before, after, start, concurrent, externally_changed }
    }

    pub(crate) fn is_externally_changed(&self, path: &str) -> bool {
        self.externally_changed.contains(path)
    }

    /// Returns whether a file was changed externally during a transaction, or while one was
    /// interrupted. It is then unknown which of the file's records were changed.
    pub(crate) fn is_changed_during_transaction(&self, path: &str) -> bool {
        let manifests = [&self.before, &self.after, &self.start];
        self.concurrent.contains_key(path)
            || manifests.iter().any(|manifest| manifest.foreign.contains(path))
    }

    /// Returns whether a configuration path, whose state is `now`, may have been changed by another
    /// program since the rollback began. `writes` are those since then.
    pub(crate) fn is_changed_during_rollback(
        &self,
        path: &str,
        now: Option<&ManifestFileEntry>,
        writes: &Writes,
    ) -> bool {
        let [before, start] = [&self.before, &self.start].map(|at| at.files.get(path));
        let is_known_state = || is_same_file_state(now, start) || is_same_file_state(now, before);
        scope::is_config_path(path)
            && match writes.writer_of(path) {
                Writer::Transaction => false,
                Writer::Other => true,
                Writer::Nobody => !is_known_state(),
                Writer::Unknown => {
                    !is_known_state()
                        && !managed::is_made_by_package_tools(path, [start, now], &self.before)
                }
            }
    }

    /// Returns the paths in `/etc` that a rollback would change, and those that it would leave because
    /// others have changed them.
    pub fn etc_paths_to_restore_and_to_leave(&self) -> (Vec<String>, Vec<String>) {
        let is_in_etc = |path: &&String| is_path_within_dir(path, "/etc");
        let is_restored = |path: &&String| match SharedFileRecordFormat::for_path(path) {
            Some(_) => !self.is_changed_during_transaction(path),
            None => !self.is_externally_changed(path),
        };
        let changed = paths_differing_in_manifests(&self.before.files, &self.after.files);
        let restored: BTreeSet<&String> = changed.filter(is_in_etc).filter(is_restored).collect();
        let left = self.externally_changed.iter().filter(is_in_etc);
        let left = left.filter(|path| !restored.contains(path)).cloned().collect();
        (restored.into_iter().cloned().collect(), left)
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
                    && !self.is_changed_during_transaction(path) =>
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
            // `/etc/group-` is only the backup of `/etc/group`.
            !is_database && !has_moved_with_parent && !path.ends_with('-')
        };
        let note = |path: &String| {
            let when = match self.concurrent.get(path) {
                None => "after the update",
                Some(Writer::Unknown) => "during the update, perhaps by another program",
                Some(_) if ACCOUNT_FILES.contains(&path.as_str()) => {
                    "during the update, by it or by another program that changed users or groups"
                }
                Some(_) => "during the update by another program",
            };
            if self.start.files.contains_key(path) {
                format!("{path} was changed {when}, and that change stays")
            } else {
                format!("{path} was deleted {when}, and is not restored")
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

/// Returns the configuration paths that differ between `before` and `after`, unless the installation
/// alone has written them.
fn find_concurrent_changes(
    rollback_dir: &Path,
    before: &FileManifest,
    after: &FileManifest,
) -> BTreeMap<String, Writer> {
    let journal = Writes::load(&rollback_dir.join(INSTALLATION_WRITES));
    let shipped = ShippedFiles::load(rollback_dir, before, after);
    let changed = paths_differing_in_manifests(&before.files, &after.files);
    let by_others = |path: &String| match journal.writer_of(path) {
        Writer::Transaction => None,
        Writer::Unknown if shipped.explains_change(path) => None,
        writer => Some((path.clone(), writer)),
    };
    changed.filter(|path| scope::is_config_path(path)).filter_map(by_others).collect()
}

fn is_directory_in_manifest(files: &FileEntries, path: &str) -> bool {
    files.get(path).is_some_and(ManifestFileEntry::is_directory)
}
