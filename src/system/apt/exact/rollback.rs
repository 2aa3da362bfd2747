//! Restores files and databases during a rollback. Each restore pass can be interrupted at any
//! point, and repeated.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io::Write as _,
    path::PathBuf,
};

use lockkeeper_core::packages::plan::{Plan, PlanId};
use lockkeeper_host::layout::SystemPathLayout;
use lockkeeper_packages::PackageError;
use rustix::fs::{FlockOperation, fcntl_lock};

use super::{
    capture::ManifestRecorder,
    changes::{self, FileChange},
    copies,
    database::{self, InstalledVersions},
    history::RollbackFileHistory,
    manifest::{
        FileManifest, ManifestFileEntry, ManifestMoment, ROLLBACK_WRITES, is_same_file_state,
    },
    records::{DPKG_DIVERSIONS_PATH, DPKG_STATUS_PATH, SharedFileRecordFormat},
    root::SystemRoot,
    scope::FileScanner,
    shared_files::SharedFileMerger,
    target::{
        PackagesKeptAtNewVersion, PathRestoreDecider, PathRestoreDecision, RestorePass,
        VersionTimeline,
    },
    writes::WriteWatcher,
};
use crate::{
    exact::paths::is_path_within_dir,
    hooks::{AptHooks, POST_INVOKE, PRE_INVOKE},
    program::noninteractive_command,
};

/// The result of a restore pass, as messages for the administrator.
#[derive(Debug, Default)]
pub struct FileRestoreReport {
    /// One message for each item that could not be restored.
    pub failures: Vec<String>,
    /// One message for each item that was deliberately left unchanged.
    pub notes: Vec<String>,
}

/// Returns the paths in `/etc` that the rollback of a plan would change, and those that it would
/// leave because others have changed them. Writes nothing.
pub fn preview_etc_changes(
    layout: &SystemPathLayout,
    id: &PlanId,
) -> Result<(Vec<String>, Vec<String>), PackageError> {
    let after = FileManifest::load(&layout.rollback_dir(id), ManifestMoment::After)?;
    let (Some(mut capture), Some(after)) = (ManifestRecorder::load(layout, id)?, after) else {
        return Ok(Default::default());
    };
    let now = capture.scan_restorable_paths(&after)?;
    let history = RollbackFileHistory::new(&capture.rollback_dir, capture.before, after, now);
    Ok(history.etc_paths_to_restore_and_to_leave())
}

#[derive(Debug)]
pub struct FileRollback {
    /// The plan's directory. `rollback_dir` is its subdirectory `back`.
    plan_dir: PathBuf,
    rollback_dir: PathBuf,
    history: RollbackFileHistory,
    packages_before: BTreeMap<String, InstalledVersions>,
    packages_after: BTreeMap<String, InstalledVersions>,
    previous_versions: BTreeMap<String, Option<String>>,
    /// Directories with unsaved data that the update has moved. Each symbolic link is followed by
    /// its target.
    moved: Vec<String>,
    watcher: WriteWatcher,
}

impl FileRollback {
    /// Starts a rollback by recording the current state of the files. Returns `None` if no manifest
    /// was recorded before the installation.
    pub fn begin(layout: &SystemPathLayout, plan: &Plan) -> Result<Option<Self>, PackageError> {
        let Some(mut capture) = ManifestRecorder::load(layout, &plan.id)? else { return Ok(None) };
        let after = capture.load_or_record_post_install()?;
        let watcher = capture.watch_writes(ROLLBACK_WRITES);
        let start = capture.record_rollback_start(&after)?;
        let ManifestRecorder { mut root, plan_dir, rollback_dir, before } = capture;
        let history = RollbackFileHistory::new(&rollback_dir, before, after, start);
        let moved =
            history.linked_directories().filter(|path| history.before.incomplete.contains(*path));
        let moved =
            moved.flat_map(|path| [path.to_owned(), root.resolve_all_symlinks(path)]).collect();
        let packages_at = |manifest: &FileManifest| {
            copies::read_saved_file_copy(&rollback_dir, &manifest.files, DPKG_STATUS_PATH)
                .map(|status| database::parse_installed_versions(&status))
        };
        let changed =
            plan.packages.iter().map(|package| (package.name.clone(), package.from.clone()));
        let removed = plan
            .removes
            .iter()
            .map(|package| (package.name.clone(), Some(package.version.clone())));
        // If a package is new only in a second architecture, sorting makes the previous version of
        // the first architecture win.
        let mut previous: Vec<_> = changed.chain(removed).collect();
        previous.sort();
        Ok(Some(Self {
            packages_before: packages_at(&history.before)?,
            packages_after: packages_at(&history.after)?,
            previous_versions: previous.into_iter().collect(),
            moved,
            watcher,
            history,
            plan_dir,
            rollback_dir,
        }))
    }

    /// Runs one restore pass. The caller must hold dpkg's lock, and dpkg's journal must be empty.
    pub async fn run_restore_pass(
        &self,
        layout: &SystemPathLayout,
        pass: RestorePass,
        retained: &PackagesKeptAtNewVersion,
        log: &File,
    ) -> Result<FileRestoreReport, PackageError> {
        let mut root = SystemRoot::new(layout.root());
        let now = database::parse_installed_versions(
            &root
                .read_file_or_empty(DPKG_STATUS_PATH)
                .map_err(PackageError::io("read", DPKG_STATUS_PATH))?,
        );
        let versions = VersionTimeline {
            before: &self.packages_before,
            after: &self.packages_after,
            now: &now,
            previous: &self.previous_versions,
        };
        let targets = PathRestoreDecider::new(&self.history, &self.moved, pass, retained, versions);
        let PassChanges { files, shared, notes } =
            self.compute_changes(&mut root, pass, &targets)?;
        if files.is_empty() && pass == RestorePass::Configuration {
            return Ok(FileRestoreReport::default());
        }
        // apt's hooks may have to make a read-only /usr writable, or commit /etc.
        let hooks = AptHooks::read_from_apt_config(layout).await;
        hooks.run(layout, PRE_INVOKE, log).await?;
        for change in &files {
            let _ = writeln!(&*log, "lockkeeper: restoring {}", change.path);
        }
        let report = self.apply_pass_changes(layout, &mut root, &targets, &files, &shared);
        hooks.run(layout, POST_INVOKE, log).await?;
        let has_units = files.iter().any(|change| change.path.contains("/systemd/system"));
        if has_units && layout.is_running_system() {
            noninteractive_command(layout, "systemctl")
                .arg("daemon-reload")
                .run_detached(log)
                .await?;
        }
        report.map(|report| FileRestoreReport { notes: [report.notes, notes].concat(), ..report })
    }

    fn compute_changes(
        &self,
        root: &mut SystemRoot,
        pass: RestorePass,
        targets: &PathRestoreDecider<'_>,
    ) -> Result<PassChanges, PackageError> {
        let RollbackFileHistory { before, start, .. } = &self.history;
        let known = || before.files.keys().chain(start.files.keys());
        let mut scanner = FileScanner::new(root, start.left_alone.clone())?.scan_configuration()?;
        scanner = match pass {
            RestorePass::Configuration => {
                scanner.scan_paths(known().filter(|path| targets.is_in_first_pass(path)))?
            }
            RestorePass::Everything => scanner.scan_packages(&before.owned)?.scan_paths(known())?,
        };
        let now = scanner.take_entries();
        let paths: BTreeSet<&String> =
            known().chain(now.keys()).filter(|path| !scanner.is_never_restored(path)).collect();
        let skipped = scanner.into_manifest().left_alone.describe_skipped();
        let (mut files, mut shared, mut notes) = (Vec::new(), Vec::new(), Vec::new());
        let writes = self.watcher.writes();
        for path in paths {
            let now = now.get(path);
            if self.history.is_changed_during_rollback(path, now, &writes) {
                if is_path_within_dir(path, "/etc")
                    && !path.ends_with('-')
                    && !self.history.is_externally_changed(path)
                    && !is_same_file_state(now, before.files.get(path))
                {
                    let verb = if now.is_some() { "changed" } else { "deleted" };
                    notes.push(format!(
                        "{path} was {verb} during the rollback, and is not restored"
                    ));
                }
                continue;
            }
            match targets.decide_for_path(path, now) {
                PathRestoreDecision::Leave => {}
                PathRestoreDecision::Restore(target) => {
                    files.extend(FileChange::between(root, path, now, target));
                }
                PathRestoreDecision::Merge(format) => {
                    shared.push(FileSharedByPackages {
                        path: path.clone(),
                        format,
                        now: now.cloned(),
                    });
                }
            }
        }
        Ok(PassChanges { files, shared, notes: [notes, skipped].concat() })
    }

    /// Applies the changes of a pass. Shared files come last, because whether an account is kept
    /// depends on the files that remain.
    fn apply_pass_changes(
        &self,
        layout: &SystemPathLayout,
        root: &mut SystemRoot,
        targets: &PathRestoreDecider<'_>,
        files: &[FileChange],
        shared: &[FileSharedByPackages],
    ) -> Result<FileRestoreReport, PackageError> {
        let dirs = (self.plan_dir.as_path(), self.rollback_dir.as_path());
        let mut failures = changes::apply_file_changes(root, dirs, files)?;
        let mut merger = SharedFileMerger {
            root,
            rollback_dir: &self.rollback_dir,
            history: &self.history,
            targets,
            kept_users: Vec::new(),
            kept_groups: Vec::new(),
        };
        if shared.iter().any(|file| file.path == DPKG_DIVERSIONS_PATH) {
            merger.revert_diversion_renames()?;
        }
        if shared.iter().any(|file| file.format == SharedFileRecordFormat::Accounts) {
            merger.find_used_accounts(layout.state_dir())?;
        }
        // passwd(1) and useradd(8) also lock `/etc/.pwd.lock` (see lckpwdf(3)).
        let accounts_lock =
            File::options().write(true).open(layout.path_under_root("etc/.pwd.lock"));
        if let Ok(lock) = &accounts_lock {
            let _ = fcntl_lock(lock, FlockOperation::LockExclusive);
        }
        let mut records = Vec::new();
        for file in shared {
            records.extend(merger.compute_change(&file.path, file.format, file.now.as_ref())?);
        }
        let (pairs, _) = self.moved.as_chunks();
        let moved = pairs
            .iter()
            .map(|[from, to]| format!("the update has moved {from} to {to}, where it stays"));
        let notes =
            [moved.collect(), self.history.external_change_notes(), merger.kept_account_notes()?]
                .concat();
        if targets.is_partial {
            failures.push("files that no package owns were not restored".to_owned());
        }
        // Reverse the order, so that dpkg's overrides are removed before the accounts that they
        // name.
        records.reverse();
        failures.extend(changes::apply_file_changes(root, dirs, &records)?);
        Ok(FileRestoreReport { failures, notes })
    }
}

/// The work of one restore pass.
struct PassChanges {
    files: Vec<FileChange>,
    shared: Vec<FileSharedByPackages>,
    /// A sentence for each path that the pass leaves alone.
    notes: Vec<String>,
}

/// A file that many packages share, and that is restored record by record.
struct FileSharedByPackages {
    path: String,
    format: SharedFileRecordFormat,
    now: Option<ManifestFileEntry>,
}
