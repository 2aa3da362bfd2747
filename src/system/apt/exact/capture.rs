//! Records manifests of the machine's files before an installation, after it, and at the start of a
//! rollback.
//!
//! The first two manifests show the update's changes. The last two show later changes by
//! administrators or other programs.

use std::{
    collections::BTreeSet,
    fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use lockkeeper_core::packages::plan::{Plan, PlanId};
use lockkeeper_host::{clock, layout::SystemPathLayout, state_file};
use lockkeeper_packages::{PackageError, durable, plans, rollback_plan::RestoreMethod};

use super::{
    copies,
    limits::MAX_FILE_BYTES,
    manifest::{
        FileEntries, FileManifest, INSTALLATION_WRITES, ManifestFileEntry, ManifestMoment,
        paths_differing_in_manifests,
    },
    root::SystemRoot,
    scope::{self, FileScanner},
    staging,
    writes::WriteWatcher,
};
use crate::{
    exact::paths::split_dir_and_file_name,
    installed::{self, DpkgPackage},
};

/// An interrupted transaction is assumed to have run for this many seconds after its last log line,
/// or until the next boot if that is earlier. Later file changes are not attributed to it.
const ASSUMED_RUN_SECS_AFTER_LAST_LOG: i64 = 60;

/// Records and copies the files that the installation may change. If an earlier attempt has already
/// changed packages, that attempt's manifest is kept, and so is its `watcher`.
pub(crate) async fn record_files_before_installation(
    layout: &SystemPathLayout,
    plan: &Plan,
    installed: &[DpkgPackage],
    watcher: &mut Option<WriteWatcher>,
) -> Result<(), PackageError> {
    let rollback_dir = layout.rollback_dir(&plan.id);
    let Some(saved) = plans::load_rollback_plan(layout, &plan.id)? else { return Ok(()) };
    let is_nothing_saved =
        saved.saved_packages().is_empty() && !saved.unsaved_packages().is_empty();
    if is_nothing_saved
        || (ManifestMoment::Before.manifest_path(&rollback_dir).exists()
            && has_installation_begun(plan, installed))
    {
        return Ok(());
    }
    *watcher = None;
    discard_manifests(layout, &plan.id)?;
    durable::create_dir(&rollback_dir.join("state"))?;
    let staged = FileManifest::load(&rollback_dir, ManifestMoment::Staged)?;
    // Do not copy the files of packages that were not rebuilt: no space was reserved for them, so
    // they could fill the disk.
    let not_rebuilt =
        saved.packages.iter().chain(&saved.removed).filter(|earlier| match earlier.method {
            RestoreMethod::Remove { .. } => false,
            RestoreMethod::Repacked { .. } => staged.is_none(),
            RestoreMethod::Archive { .. } | RestoreMethod::Missing { .. } => true,
        });
    let not_rebuilt: Vec<&String> = not_rebuilt.map(|earlier| &earlier.name).collect();
    let staged = match staged {
        Some(staged) => staged,
        None => FileManifest {
            shipped: staging::list_paths_in_staged_debs(layout, plan).await?,
            ..FileManifest::default()
        },
    };
    let mut root = SystemRoot::new(layout.root());
    let owned = scope::find_paths_owned_by_packages(&mut root, &staged.shipped)?;
    let uncopied: BTreeSet<&str> = not_rebuilt
        .into_iter()
        .filter_map(|name| owned.get(name))
        .flatten()
        .map(String::as_str)
        .collect();
    let left_alone = scope::left_alone(&root, &[]);
    // Watch from before the scan, so that no write falls between the two.
    let journal = rollback_dir.join(INSTALLATION_WRITES);
    *watcher = Some(WriteWatcher::start(layout.root(), &journal, &left_alone));
    let scanner = FileScanner::new(&mut root, left_alone)?.scan_configuration()?;
    let mut before = scanner.scan_packages(&owned)?.into_manifest();
    copies::reuse_copies(&mut before.files, &staged.files);
    copies::save_file_copies(
        &mut root,
        &mut before,
        (&rollback_dir, ManifestMoment::Before),
        |path, entry| {
            let is_bounded = entry.access.uid == 0 || entry.saved_bytes() <= MAX_FILE_BYTES;
            scope::is_config_or_package_db_path(path) || (is_bounded && !uncopied.contains(path))
        },
    )?;
    let incomplete = scope::find_dirs_with_unlisted_paths(&mut root, &before.files)?;
    FileManifest { owned, incomplete, ..before }.store(&rollback_dir, ManifestMoment::Before)
}

/// Scans the configuration as an installation would. Returns the bytes that it would copy, and a
/// sentence for each path that it would skip.
pub(crate) fn measure_configuration(
    layout: &SystemPathLayout,
) -> Result<(u64, Vec<String>), PackageError> {
    let mut root = SystemRoot::new(layout.root());
    let left_alone = scope::left_alone(&root, &[]);
    let scanned = FileScanner::new(&mut root, left_alone)?.scan_configuration()?.into_manifest();
    let bytes = scanned.files.values().map(ManifestFileEntry::saved_bytes).sum();
    Ok((bytes, scanned.left_alone.describe_skipped()))
}

/// Returns whether dpkg has changed any package of the plan.
fn has_installation_begun(plan: &Plan, installed: &[DpkgPackage]) -> bool {
    let is_at = |now: Option<&DpkgPackage>, version: Option<&String>| {
        let now = now.filter(|now| !now.is_absent());
        now.map(|now| &now.version) == version && now.is_none_or(|now| !now.needs_reinstall)
    };
    !plan.packages.iter().all(|package| {
        is_at(installed::find_dpkg_entry_for_change(installed, package), package.from.as_ref())
    }) || !plan
        .removes
        .iter()
        .all(|removal| is_at(installed::find_unremoved(installed, removal), Some(&removal.version)))
}

/// Before an installation is retried, records the files that were changed externally since the last
/// attempt, and goes on watching. Returns `None` before the first attempt.
pub(crate) fn record_file_changes_before_retry(
    layout: &SystemPathLayout,
    id: &PlanId,
) -> Result<Option<WriteWatcher>, PackageError> {
    let Some(mut capture) = ManifestRecorder::load(layout, id)? else { return Ok(None) };
    let after = capture.load_or_record_post_install()?;
    let watcher = capture.watch_writes(INSTALLATION_WRITES);
    let FileManifest { files: now, left_alone, .. } = capture.scan_restorable_paths(&after)?;
    capture.before.left_alone = left_alone;
    capture
        .before
        .foreign
        .extend(paths_differing_in_manifests(&after.files, &now).chain(&after.foreign).cloned());
    capture.before.store(&capture.rollback_dir, ManifestMoment::Before)?;
    durable::remove_file_or_dir(&ManifestMoment::Start.manifest_path(&capture.rollback_dir))?;
    durable::remove_file_or_dir(&ManifestMoment::After.manifest_path(&capture.rollback_dir))?;
    durable::sync_path_to_disk(&capture.rollback_dir.join("state"))?;
    Ok(Some(watcher))
}

/// Records the manifest of the files after the installation.
pub(crate) fn record_files_after_installation(
    layout: &SystemPathLayout,
    id: &PlanId,
) -> Result<(), PackageError> {
    ManifestRecorder::load(layout, id)?
        .map_or(Ok(()), |mut capture| capture.load_or_record_post_install().map(drop))
}

/// Deletes a plan's before, after and start manifests with their file copies, for example after a
/// complete rollback.
pub(crate) fn discard_manifests(
    layout: &SystemPathLayout,
    id: &PlanId,
) -> Result<(), PackageError> {
    let rollback_dir = layout.rollback_dir(id);
    // Delete the `before` manifest first, because the other manifests are ignored without it.
    state_file::remove_state_file(&ManifestMoment::Before.manifest_path(&rollback_dir))?;
    durable::remove_file_or_dir(&rollback_dir.join("state"))
}

/// Loads and records the manifests of a plan whose installation has begun.
#[derive(Debug)]
pub(super) struct ManifestRecorder {
    pub root: SystemRoot,
    /// The plan's directory. `rollback_dir` is its subdirectory `back`.
    pub plan_dir: PathBuf,
    pub rollback_dir: PathBuf,
    pub before: FileManifest,
}

impl ManifestRecorder {
    /// Returns `None` if the plan's installation has not begun, or was begun by a version of
    /// lockkeeper that recorded no manifests.
    pub fn load(layout: &SystemPathLayout, id: &PlanId) -> Result<Option<Self>, PackageError> {
        let (root, plan_dir, rollback_dir) =
            (SystemRoot::new(layout.root()), layout.plan_dir(id), layout.rollback_dir(id));
        let before = FileManifest::load(&rollback_dir, ManifestMoment::Before)?;
        Ok(before.map(|before| Self { root, plan_dir, rollback_dir, before }))
    }

    /// Returns the manifest from after the installation. If it is missing, for example after a
    /// power cut, it is recorded now.
    pub fn load_or_record_post_install(&mut self) -> Result<FileManifest, PackageError> {
        if let Some(after) = FileManifest::load(&self.rollback_dir, ManifestMoment::After)? {
            return Ok(after);
        }
        let mut after = self.scan_restorable_paths(&FileManifest::default())?;
        copies::save_file_copies(
            &mut self.root,
            &mut after,
            (&self.rollback_dir, ManifestMoment::After),
            |path, _| scope::is_config_or_package_db_path(path),
        )?;
        after.foreign = paths_changed_after_transaction(
            &self.plan_dir.join("apply.log"),
            &self.before.files,
            &after.files,
        );
        after.store(&self.rollback_dir, ManifestMoment::After)?;
        Ok(after)
    }

    /// Records and returns the manifest for the start of the rollback, with copies of all files
    /// touched since the installation.
    pub fn record_rollback_start(
        &mut self,
        after: &FileManifest,
    ) -> Result<FileManifest, PackageError> {
        let manifest = match FileManifest::load(&self.rollback_dir, ManifestMoment::Start)? {
            None => {
                let mut start = self.scan_restorable_paths(after)?;
                copies::save_file_copies(
                    &mut self.root,
                    &mut start,
                    (&self.rollback_dir, ManifestMoment::Start),
                    |path, entry| {
                        after.foreign.contains(path)
                            || self.before.foreign.contains(path)
                            || !after
                                .files
                                .get(path)
                                .is_some_and(|then| entry.is_untouched_since(then))
                    },
                )?;
                start
            }
            // An earlier rollback was interrupted halfway, so only add the files that were changed
            // after the interruption.
            Some(mut manifest) => {
                let mut now = self.scan_restorable_paths(&manifest)?;
                let foreign = paths_changed_after_transaction(
                    &self.plan_dir.join("undo.log"),
                    &manifest.files,
                    &now.files,
                );
                now.files.retain(|path, _| foreign.contains(path));
                copies::save_file_copies(
                    &mut self.root,
                    &mut now,
                    (&self.rollback_dir, ManifestMoment::Start),
                    |_, _| true,
                )?;
                manifest.files.retain(|path, _| !foreign.contains(path));
                manifest.files.extend(now.files);
                manifest.left_alone = now.left_alone;
                manifest.foreign.extend(foreign);
                manifest
            }
        };
        manifest.store(&self.rollback_dir, ManifestMoment::Start)?;
        Ok(manifest)
    }

    /// Starts to record the writes in `journal`, a file in the plan's directory `back`.
    pub fn watch_writes(&self, journal: &str) -> WriteWatcher {
        let left_alone = scope::left_alone(&self.root, &[&self.before]);
        WriteWatcher::start(self.root.path(), &self.rollback_dir.join(journal), &left_alone)
    }

    /// Scans all paths that a rollback restores, plus the paths in the `later` manifest.
    pub fn scan_restorable_paths(
        &mut self,
        later: &FileManifest,
    ) -> Result<FileManifest, PackageError> {
        let left_alone = scope::left_alone(&self.root, &[&self.before, later]);
        let scanner = FileScanner::new(&mut self.root, left_alone)?
            .scan_configuration()?
            .scan_packages(&self.before.owned)?;
        let known = self.before.files.keys().chain(later.files.keys());
        let mut now = scanner.scan_paths(known)?.into_manifest();
        copies::reuse_copies(&mut now.files, &later.files);
        copies::reuse_copies(&mut now.files, &self.before.files);
        Ok(now)
    }
}

/// Returns the paths that were changed after the transaction that wrote `log` had stopped.
fn paths_changed_after_transaction(
    log: &Path,
    earlier: &FileEntries,
    now: &FileEntries,
) -> BTreeSet<String> {
    let Ok(last_line) = fs::metadata(log).map(|metadata| metadata.mtime()) else {
        return BTreeSet::new();
    };
    let boot = clock::wall_clock_now()
        .as_second()
        .saturating_sub_unsigned(clock::time_since_boot().as_secs());
    let stopped = Some(boot)
        .filter(|boot| *boot > last_line)
        .unwrap_or(i64::MAX)
        .min(last_line + ASSUMED_RUN_SECS_AFTER_LAST_LOG);
    let is_late = |entry: &ManifestFileEntry| entry.stamp.ctime.0 > stopped;
    let changed = paths_differing_in_manifests(earlier, now).filter(|path| {
        match (now.get(*path), split_dir_and_file_name(path).0) {
            (Some(entry), _) => is_late(entry) && !entry.is_directory(),
            // Only the parent directory's ctime dates a deletion. That does not work for /etc itself,
            // which changes on every boot.
            (None, parent) => parent.starts_with("/etc/") && now.get(parent).is_some_and(is_late),
        }
    });
    changed.cloned().collect()
}
