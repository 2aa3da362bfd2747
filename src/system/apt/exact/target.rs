//! Decides which state each path should have after a rollback. This module does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    database::{self, InstalledVersions},
    history::RollbackFileHistory,
    manifest::{FileKind, ManifestFileEntry, is_same_file_state},
    records::{DPKG_STATUS_PATH, SharedFileRecordFormat},
    scope,
};
use crate::exact::paths::is_path_within_dir;

/// One of the two passes in which a rollback restores files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RestorePass {
    /// Restores the configuration before dpkg runs, so that the previous versions start their
    /// services with it.
    Configuration,
    /// Restores all recorded paths after dpkg has run.
    Everything,
}

/// The names of a plan's packages that the rollback leaves at their new versions.
#[derive(Debug, Default)]
pub(crate) struct PackagesKeptAtNewVersion {
    /// Newly installed packages that the running kernel consists of or depends on.
    pub kernel: BTreeSet<String>,
    /// Packages whose previous version could not be saved, and packages that dependencies tie to
    /// them.
    pub unsaved: BTreeSet<String>,
    /// Packages that only go forward and have been booted, and packages that dependencies tie to them.
    pub booted: BTreeSet<String>,
}

impl PackagesKeptAtNewVersion {
    pub fn contains(&self, name: &str) -> bool {
        self.kernel.contains(name) || self.unsaved.contains(name) || self.booted.contains(name)
    }
}

/// The installed package versions before the update, after it and now, and the versions that the
/// plan has replaced.
pub struct VersionTimeline<'a> {
    pub before: &'a BTreeMap<String, InstalledVersions>,
    pub after: &'a BTreeMap<String, InstalledVersions>,
    pub now: &'a BTreeMap<String, InstalledVersions>,
    /// The previous version of each package of the plan; `None` for a new package.
    pub previous: &'a BTreeMap<String, Option<String>>,
}

impl VersionTimeline<'_> {
    fn is_rolled_back(&self, name: &str, previous: Option<&String>) -> bool {
        match self.now.get(name) {
            Some(now) => now.versions.iter().any(|(_, version)| Some(version) == previous),
            None => previous.is_none(),
        }
    }

    /// Returns whether the files saved for a package belong to the version that is installed now.
    fn saved_files_match_installed(&self, name: &str) -> bool {
        let [before, now] =
            [self.before, self.now].map(|at| at.get(name).map(|found| &found.versions));
        // dpkg drops a package when another one has taken over all its files.
        let has_disappeared =
            now.is_none() && !self.after.contains_key(name) && !self.previous.contains_key(name);
        before == now || has_disappeared
    }
}

/// The action that a restore pass takes for one path.
#[derive(Debug)]
pub(crate) enum PathRestoreDecision {
    Leave,
    /// Restore the path to the given entry, or remove it if there is none.
    Restore(Option<ManifestFileEntry>),
    /// Restore the shared file record by record.
    Merge(SharedFileRecordFormat),
}

/// How a restore pass treats the files of one package.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PackageRestoreTreatment {
    Restore,
    /// Leave the files unchanged, because the installed version is retained or was not saved.
    Skip,
    /// Remove only the package's drop-in files, which would otherwise affect other services and the
    /// initramfs. This applies to a package that the update has added and dpkg has yet to remove:
    /// its scripts need the other files to stop its services.
    RemoveDropIns,
    /// dpkg could not roll the package back, so revert the first pass's changes to its
    /// configuration.
    RollbackFailed,
}

/// Decides for each path what one restore pass does with it.
pub(crate) struct PathRestoreDecider<'a> {
    history: &'a RollbackFileHistory,
    pass: RestorePass,
    versions: VersionTimeline<'a>,
    packages: BTreeMap<&'a str, PackageRestoreTreatment>,
    /// The treatment of each path that a package owns. If a path has several owners, a package that
    /// is not restored takes precedence.
    paths: BTreeMap<&'a str, PackageRestoreTreatment>,
    /// Restorable directories that the update has replaced with a symbolic link. They are restored
    /// in the first pass, because dpkg would unpack the previous files through the link and
    /// overwrite another package's files.
    linked: Vec<&'a str>,
    /// Symbolic links that have replaced directories with unsaved data, and their targets, which
    /// hold that data now.
    moved: &'a [String],
    /// Whether part of the update stays installed. Paths that no package owns are then left
    /// unchanged, because it is unknown which part needs them.
    pub is_partial: bool,
}

impl<'a> PathRestoreDecider<'a> {
    pub fn new(
        history: &'a RollbackFileHistory,
        moved: &'a [String],
        pass: RestorePass,
        retained: &PackagesKeptAtNewVersion,
        versions: VersionTimeline<'a>,
    ) -> Self {
        let treatment = |name: &str| match (pass, versions.previous.get(name)) {
            _ if retained.contains(name) && !versions.saved_files_match_installed(name) => {
                PackageRestoreTreatment::Skip
            }
            (RestorePass::Configuration, Some(Some(_))) => PackageRestoreTreatment::Restore,
            _ if versions.saved_files_match_installed(name) => PackageRestoreTreatment::Restore,
            (RestorePass::Configuration, Some(None)) => PackageRestoreTreatment::RemoveDropIns,
            (RestorePass::Everything, Some(previous))
                if !versions.is_rolled_back(name, previous.as_ref()) =>
            {
                PackageRestoreTreatment::RollbackFailed
            }
            _ => PackageRestoreTreatment::Skip,
        };
        let owned = &history.before.owned;
        let packages: BTreeMap<&str, PackageRestoreTreatment> =
            owned.keys().map(|name| (name.as_str(), treatment(name))).collect();
        let mut paths = BTreeMap::new();
        for (owned, treatment) in owned.values().zip(packages.values()) {
            for path in owned {
                let known = paths.entry(path.as_str()).or_insert(*treatment);
                if *known == PackageRestoreTreatment::Restore {
                    *known = *treatment;
                }
            }
        }
        let is_partial = !retained.unsaved.is_empty()
            || packages.values().any(|found| *found == PackageRestoreTreatment::RollbackFailed);
        let linked = history
            .linked_directories()
            .filter(|path| !history.before.incomplete.contains(*path))
            .collect();
        Self { history, pass, versions, packages, paths, linked, moved, is_partial }
    }

    /// Returns whether a package keeps its current files and database records.
    pub(crate) fn is_package_skipped(&self, package: &str) -> bool {
        self.packages.get(package).is_some_and(|found| *found != PackageRestoreTreatment::Restore)
    }

    pub(crate) fn is_in_plan(&self, package: &str) -> bool {
        self.versions.previous.contains_key(package)
    }

    /// Returns whether a package's record in dpkg's database is restored. The record of a broken
    /// package is not, because that would hide the breakage.
    pub(crate) fn is_dpkg_record_restored(&self, package: &str) -> bool {
        self.packages.get(package) == Some(&PackageRestoreTreatment::Restore)
            && [self.versions.before, self.versions.now]
                .iter()
                .all(|at| at.get(package).is_none_or(|found| !found.is_broken))
    }

    /// Returns whether the first pass, which runs before dpkg, restores a path.
    pub(crate) fn is_in_first_pass(&self, path: &str) -> bool {
        // The new versions are still installed during the first pass, and need their alternatives
        // and accounts.
        let is_configuration = scope::is_config_path(path)
            && !is_path_within_dir(path, "/etc/alternatives")
            && SharedFileRecordFormat::for_path(path) != Some(SharedFileRecordFormat::Accounts);
        is_configuration || self.linked.iter().any(|directory| is_path_within_dir(path, directory))
    }

    pub fn decide_for_path(
        &self,
        path: &str,
        now: Option<&ManifestFileEntry>,
    ) -> PathRestoreDecision {
        let RollbackFileHistory { before, start, .. } = self.history;
        let before = before.files.get(path);
        let is_moved = self.moved.iter().any(|directory| is_path_within_dir(path, directory));
        if is_moved || (self.pass == RestorePass::Configuration && !self.is_in_first_pass(path)) {
            return PathRestoreDecision::Leave;
        }
        if let Some((package, kind)) = database::parse_info_path(path) {
            // Keep a file list that was changed after the update, because a package installed since
            // may have taken over some of its files.
            let has_lost_files =
                kind == "list" && self.history.is_externally_changed(path) && before.is_some();
            let is_restored = self.is_dpkg_record_restored(database::without_architecture(package))
                && !has_lost_files;
            return if is_restored {
                PathRestoreDecision::Restore(before.cloned())
            } else {
                PathRestoreDecision::Leave
            };
        }
        match self.paths.get(path) {
            Some(PackageRestoreTreatment::Restore) => {}
            Some(PackageRestoreTreatment::RemoveDropIns) if scope::is_drop_in(path) => {}
            Some(PackageRestoreTreatment::RollbackFailed)
                if self.is_in_first_pass(path) && is_same_file_state(now, before) =>
            {
                return PathRestoreDecision::Restore(start.files.get(path).cloned());
            }
            None if !self.is_partial || path == DPKG_STATUS_PATH => {}
            _ => return PathRestoreDecision::Leave,
        }
        let is_regular = |entry: Option<&ManifestFileEntry>| {
            entry.is_none_or(|entry| matches!(entry.kind, FileKind::File { .. }))
        };
        match SharedFileRecordFormat::for_path(path) {
            Some(format) if is_regular(before) && is_regular(now) => {
                PathRestoreDecision::Merge(format)
            }
            _ if self.history.is_externally_changed(path)
                && scope::is_generated_from_many_packages(path) =>
            {
                PathRestoreDecision::Leave
            }
            _ => PathRestoreDecision::Restore(self.history.state_after_rollback(path)),
        }
    }
}
