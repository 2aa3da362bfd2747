//! Decides what each path should be after a rollback. Nothing here touches the machine.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    database::{self, Presence},
    history::History,
    manifest::{Entry, Kind, is_same, is_within},
    records::{Format, STATUS},
    scope,
};

/// A rollback restores files twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pass {
    /// Before dpkg runs, so that the previous versions start their services with the previous configuration.
    Configuration,
    /// After dpkg.
    Everything,
}

/// The packages of a plan that the rollback does not touch, by name.
#[derive(Debug, Default)]
pub(crate) struct Staying {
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
pub(crate) enum Decision {
    Leave,
    /// Make it this entry, or remove it.
    Restore(Option<Entry>),
    /// Restore it record by record.
    Merge(Format),
}

/// What a pass does with the files of a package.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Treatment {
    Restore,
    /// They belong to a version that stays, or that we have not saved.
    Skip,
    /// The update has added the package, and dpkg has yet to remove it. Its scripts need its files to stop its
    /// services, so only its drop-ins go. Those would end up in other services and in the initial ramdisk.
    RemoveDropIns,
    /// dpkg could not roll it back. What the first pass did to its configuration is undone.
    Refused,
}

/// The decisions of one pass.
pub(crate) struct Targets<'a> {
    history: &'a History,
    pass: Pass,
    versions: Versions<'a>,
    packages: BTreeMap<&'a str, Treatment>,
    /// The paths that packages own. If several do, the one that is not restored decides.
    paths: BTreeMap<&'a str, Treatment>,
    /// Directories that the update has replaced with a link, and that can be restored. That is done first,
    /// because dpkg would unpack the previous files through the link, over those of another package.
    linked: Vec<&'a str>,
    /// The links whose directories held unsaved data, and their targets, where that data is now.
    moved: &'a [String],
    /// A part of the update stays. Paths that no package owns then stay too: nobody knows which part needs them.
    pub is_partial: bool,
}

impl<'a> Targets<'a> {
    pub fn new(
        history: &'a History,
        moved: &'a [String],
        pass: Pass,
        staying: &Staying,
        versions: Versions<'a>,
    ) -> Self {
        let treatment = |name: &str| match (pass, versions.previous.get(name)) {
            _ if staying.contains(name) && !versions.matches_saved(name) => Treatment::Skip,
            (Pass::Configuration, Some(Some(_))) => Treatment::Restore,
            _ if versions.matches_saved(name) => Treatment::Restore,
            (Pass::Configuration, Some(None)) => Treatment::RemoveDropIns,
            (Pass::Everything, Some(previous))
                if !versions.is_rolled_back(name, previous.as_ref()) =>
            {
                Treatment::Refused
            }
            _ => Treatment::Skip,
        };
        let owned = &history.before.owned;
        let packages: BTreeMap<&str, Treatment> =
            owned.keys().map(|name| (name.as_str(), treatment(name))).collect();
        let mut paths = BTreeMap::new();
        for (owned, treatment) in owned.values().zip(packages.values()) {
            for path in owned {
                let known = paths.entry(path.as_str()).or_insert(*treatment);
                if *known == Treatment::Restore {
                    *known = *treatment;
                }
            }
        }
        let is_partial = !staying.unsaved.is_empty()
            || packages.values().any(|found| *found == Treatment::Refused);
        let linked = history
            .linked_directories()
            .filter(|path| !history.before.incomplete.contains(*path))
            .collect();
        Self { history, pass, versions, packages, paths, linked, moved, is_partial }
    }

    /// Whether a package keeps its present files and records.
    pub(crate) fn is_skipped(&self, package: &str) -> bool {
        self.packages.get(package).is_some_and(|found| *found != Treatment::Restore)
    }

    pub(crate) fn is_in_plan(&self, package: &str) -> bool {
        self.versions.previous.contains_key(package)
    }

    /// Whether dpkg's record of a package is restored. That must never hide a broken installation.
    pub(crate) fn is_record_restored(&self, package: &str) -> bool {
        self.packages.get(package) == Some(&Treatment::Restore)
            && [self.versions.before, self.versions.now]
                .iter()
                .all(|at| at.get(package).is_none_or(|found| !found.is_broken))
    }

    /// Whether the first pass restores a path.
    pub(crate) fn is_early(&self, path: &str) -> bool {
        // The new versions' programs and files still need their alternatives and accounts.
        let is_configuration = scope::is_configuration(path)
            && !is_within(path, "/etc/alternatives")
            && Format::of_path(path) != Some(Format::Accounts);
        is_configuration || self.linked.iter().any(|directory| is_within(path, directory))
    }

    pub fn decide(&self, path: &str, now: Option<&Entry>) -> Decision {
        let History { before, start, .. } = self.history;
        let before = before.files.get(path);
        let is_moved = self.moved.iter().any(|directory| is_within(path, directory));
        if is_moved || (self.pass == Pass::Configuration && !self.is_early(path)) {
            return Decision::Leave;
        }
        if let Some((package, kind)) = database::info_file(path) {
            // A package that was installed since may have taken over files.
            let has_lost_files =
                kind == "list" && self.history.is_foreign(path) && before.is_some();
            let is_restored =
                self.is_record_restored(database::without_architecture(package)) && !has_lost_files;
            return if is_restored { Decision::Restore(before.cloned()) } else { Decision::Leave };
        }
        match self.paths.get(path) {
            Some(Treatment::Restore) => {}
            Some(Treatment::RemoveDropIns) if scope::is_drop_in(path) => {}
            Some(Treatment::Refused) if self.is_early(path) && is_same(now, before) => {
                return Decision::Restore(start.files.get(path).cloned());
            }
            None if !self.is_partial || path == STATUS => {}
            _ => return Decision::Leave,
        }
        let is_regular = |entry: Option<&Entry>| {
            entry.is_none_or(|entry| matches!(entry.kind, Kind::File { .. }))
        };
        match Format::of_path(path) {
            Some(format) if is_regular(before) && is_regular(now) => Decision::Merge(format),
            _ if self.history.is_foreign(path) && scope::is_generated(path) => Decision::Leave,
            _ => Decision::Restore(self.history.target(path)),
        }
    }
}
