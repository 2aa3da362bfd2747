//! Decides what each path should be after a rollback. Nothing here touches the machine.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    database::{self, Presence},
    manifest::{Entry, Files, Kind, Manifest, differing, is_same, is_within, split},
    records::{Format, STATUS},
    scope,
};

/// A rollback restores files twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pass {
    /// Before dpkg runs, so that the previous versions start their services with the previous configuration.
    Configuration,
    /// After dpkg.
    Everything,
}

/// The packages of a plan that the rollback does not touch, by name.
#[derive(Debug, Default)]
pub struct Staying {
    /// New packages that make up the running kernel.
    pub kernel: BTreeSet<String>,
    /// Packages that could not be saved, and those that must match them.
    pub unsaved: BTreeSet<String>,
}

impl Staying {
    pub fn contains(&self, name: &str) -> bool {
        self.kernel.contains(name) || self.unsaved.contains(name)
    }
}

/// The three manifests of a rollback.
#[derive(Debug)]
pub struct History {
    pub before: Manifest,
    pub after: Manifest,
    pub start: Manifest,
    /// What somebody else has changed since the installation.
    foreign: BTreeSet<String>,
}

impl History {
    pub fn new(before: Manifest, after: Manifest, start: Manifest) -> Self {
        let interrupted = || before.foreign.iter().chain(&after.foreign).chain(&start.foreign);
        let mut foreign: BTreeSet<String> =
            differing(&after.files, &start.files).chain(interrupted()).cloned().collect();
        // If somebody has finished the installation by hand, the packages' new files are not theirs.
        let mtime = |files: &Files, path| files.get(path).map(|entry: &Entry| entry.stamp.mtime);
        let unpacked_since = start.files.keys().filter_map(|path| {
            let (package, "list") = database::info_file(path)? else { return None };
            let is_rewritten =
                foreign.contains(path) || mtime(&after.files, path) != mtime(&start.files, path);
            is_rewritten.then(|| before.owned.get(database::without_architecture(package)))?
        });
        for path in unpacked_since.flatten().collect::<Vec<_>>() {
            if !scope::is_configuration(path) {
                foreign.remove(path);
            }
        }
        Self { before, after, start, foreign }
    }

    /// Whether somebody changed a file during an interruption. Which of its records is not known then.
    pub fn is_changed_during_interruption(&self, path: &str) -> bool {
        [&self.before, &self.after, &self.start]
            .iter()
            .any(|manifest| manifest.foreign.contains(path))
    }

    /// Whether somebody changed a file's owner, mode or extended attributes after the installation.
    pub fn has_foreign_access(&self, path: &str) -> bool {
        let [after, start] =
            [&self.after, &self.start].map(|at| at.files.get(path).map(|entry| &entry.access));
        after != start
    }

    /// What a path should be; `None` if it should not exist.
    fn target(&self, path: &str) -> Option<Entry> {
        let [before, after, start] =
            [&self.before, &self.after, &self.start].map(|at| at.files.get(path));
        if !self.foreign.contains(path) {
            return before.cloned();
        }
        match (after, start) {
            // A chmod must not keep the new version's program in the previous package.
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

    /// One sentence for each path that stays as somebody else has left it.
    pub fn notes(&self) -> Vec<String> {
        let is_listed = |path: &&String| {
            let is_database = scope::is_state(path) && !is_within(path, "/etc");
            let parent = split(path).0;
            let has_moved_with_parent = self.foreign.contains(parent)
                && self.after.files.get(parent).map(|entry| &entry.kind)
                    != self.start.files.get(parent).map(|entry| &entry.kind);
            !is_database && !has_moved_with_parent
        };
        let note = |path: &String| {
            if self.start.files.contains_key(path) {
                format!("{path} was changed after the update, and that change stays")
            } else {
                format!("{path} was deleted after the update, and is not restored")
            }
        };
        // What the update had changed as well matters most, so it comes first.
        let (both, others): (Vec<_>, Vec<_>) = (self.foreign.iter().filter(is_listed))
            .partition(|path| !is_same(self.before.files.get(*path), self.after.files.get(*path)));
        both.into_iter().chain(others).map(note).collect()
    }
}

/// What dpkg's status says at three moments, and what the plan has changed.
pub struct Versions<'a> {
    pub before: &'a BTreeMap<String, Presence>,
    pub after: &'a BTreeMap<String, Presence>,
    pub now: &'a BTreeMap<String, Presence>,
    /// The previous version of each package of the plan; `None` for a new package.
    pub previous: &'a BTreeMap<String, Option<String>>,
}

impl Versions<'_> {
    fn is_rolled_back(&self, name: &str, previous: Option<&String>) -> bool {
        match self.now.get(name) {
            Some(now) => now.versions.iter().any(|(_, version)| Some(version) == previous),
            None => previous.is_none(),
        }
    }

    /// Whether the files that were saved for a package belong to the version that is there now.
    fn matches_saved(&self, name: &str) -> bool {
        let [before, now] =
            [self.before, self.now].map(|at| at.get(name).map(|found| &found.versions));
        // dpkg drops a package when another one has taken over all its files.
        let has_disappeared =
            now.is_none() && !self.after.contains_key(name) && !self.previous.contains_key(name);
        before == now || has_disappeared
    }
}

/// What to do with a path.
#[derive(Debug)]
pub enum Decision {
    Leave,
    /// Make it this entry, or remove it.
    Restore(Option<Entry>),
    /// Restore it record by record.
    Merge(Format),
}

/// The decisions of one pass.
pub struct Targets<'a> {
    history: &'a History,
    pass: Pass,
    versions: Versions<'a>,
    /// Packages whose files are not restored.
    skipped: BTreeSet<&'a str>,
    skipped_paths: BTreeSet<&'a str>,
    /// The files of packages that have refused the rollback, after the first pass has restored some of them.
    refused_paths: BTreeSet<&'a str>,
    /// If a part of the update stays, only these paths are restored: nobody knows which part needs the others.
    only: Option<BTreeSet<&'a str>>,
}

impl<'a> Targets<'a> {
    pub fn new(
        history: &'a History,
        pass: Pass,
        staying: &Staying,
        versions: Versions<'a>,
    ) -> Self {
        let owned = &history.before.owned;
        let paths_of = |chosen: &dyn Fn(&str) -> bool| -> BTreeSet<&'a str> {
            let packages = owned.iter().filter(|(name, _)| chosen(name));
            packages.flat_map(|(_, paths)| paths).map(String::as_str).collect()
        };
        let is_skipped = |name: &&str| match (pass, versions.previous.get(*name)) {
            (Pass::Configuration, Some(Some(_))) => staying.contains(name),
            // This includes a new package that is still there: it needs its files to stop its services.
            _ => !versions.matches_saved(name),
        };
        let skipped: BTreeSet<&str> = owned.keys().map(String::as_str).filter(is_skipped).collect();
        let has_refused = |name: &str| {
            pass == Pass::Everything
                && !staying.contains(name)
                && versions
                    .previous
                    .get(name)
                    .is_some_and(|previous| !versions.is_rolled_back(name, previous.as_ref()))
        };
        let is_partial = !staying.unsaved.is_empty() || owned.keys().any(|name| has_refused(name));
        Self {
            history,
            pass,
            skipped_paths: paths_of(&|name| skipped.contains(name)),
            refused_paths: paths_of(&has_refused),
            only: is_partial.then(|| paths_of(&|_| true)),
            skipped,
            versions,
        }
    }

    pub fn is_skipped(&self, package: &str) -> bool {
        self.skipped.contains(package)
    }

    pub fn is_in_plan(&self, package: &str) -> bool {
        self.versions.previous.contains_key(package)
    }

    /// Whether dpkg's record of a package is restored. That must never hide a broken installation.
    pub fn is_record_restored(&self, package: &str) -> bool {
        self.history.before.owned.contains_key(package)
            && !self.is_skipped(package)
            && [self.versions.before, self.versions.now]
                .iter()
                .all(|at| at.get(package).is_none_or(|found| !found.is_broken))
    }

    pub fn decide(&self, path: &str, now: Option<&Entry>) -> Decision {
        let before = self.history.before.files.get(path);
        let is_regular = |entry: Option<&Entry>| {
            entry.is_none_or(|entry| matches!(entry.kind, Kind::File { .. }))
        };
        let format = Format::of_path(path).filter(|_| is_regular(before) && is_regular(now));
        // The new versions' programs and files still need their links and accounts.
        let is_early = scope::is_configuration(path)
            && !is_within(path, "/etc/alternatives")
            && format != Some(Format::Accounts);
        if self.pass == Pass::Configuration && !is_early {
            return Decision::Leave;
        }
        if let Some((package, _)) = database::info_file(path) {
            let is_restored = self.is_record_restored(database::without_architecture(package));
            return if is_restored { Decision::Restore(before.cloned()) } else { Decision::Leave };
        }
        if self.refused_paths.contains(path) && is_early && is_same(now, before) {
            return Decision::Restore(self.history.start.files.get(path).cloned());
        }
        let is_outside =
            self.only.as_ref().is_some_and(|only| path != STATUS && !only.contains(path));
        if is_outside || self.skipped_paths.contains(path) {
            return Decision::Leave;
        }
        format.map_or_else(|| Decision::Restore(self.history.target(path)), Decision::Merge)
    }
}
