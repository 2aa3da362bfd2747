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
use lockkeeper_host::{clock, layout::Layout, state_file};

use super::{
    copies,
    manifest::{Entry, Files, Manifest, Moment, differing, is_within, split},
    root::Root,
    scope::{self, Scanner},
    staging,
};
use crate::{
    PackageError,
    apt::installed::{self, Installed},
    durable, plans,
    way_back::How,
};

/// An interrupted transaction is assumed to have run for this many seconds after its last log line,
/// or until the next boot if that is earlier. Later file changes are not attributed to it.
const SILENT_SECONDS: i64 = 60;

/// Records and copies the files that the installation may change. If an earlier attempt has already
/// changed packages, that attempt's manifest is kept.
pub(crate) async fn before_installation(
    layout: &Layout,
    plan: &Plan,
    have: &[Installed],
) -> Result<(), PackageError> {
    let back = layout.back(&plan.id);
    let Some(saved) = plans::way_back(layout, &plan.id)? else { return Ok(()) };
    let is_nothing_saved = saved.changes().is_empty() && !saved.missing().is_empty();
    if is_nothing_saved || (Moment::Before.path(&back).exists() && is_begun(plan, have)) {
        return Ok(());
    }
    discard(layout, &plan.id)?;
    durable::folder(&back.join("state"))?;
    let staged = Manifest::load(&back, Moment::Staged)?;
    // Do not copy the files of packages that were not rebuilt: no space was reserved for them, so
    // they could fill the disk.
    let not_rebuilt =
        saved.packages.iter().chain(&saved.removed).filter(|earlier| match earlier.how {
            How::Remove { .. } => false,
            How::Repacked { .. } => staged.is_none(),
            How::Archive { .. } | How::Missing { .. } => true,
        });
    let not_rebuilt: Vec<&String> = not_rebuilt.map(|earlier| &earlier.name).collect();
    let staged = match staged {
        Some(staged) => staged,
        None => Manifest { shipped: staging::shipped(layout, plan).await?, ..Manifest::default() },
    };
    let mut root = Root::new(layout.root());
    let owned = scope::owned(&mut root, &staged.shipped)?;
    let uncopied: BTreeSet<&str> = not_rebuilt
        .into_iter()
        .filter_map(|name| owned.get(name))
        .flatten()
        .map(String::as_str)
        .collect();
    let mut files = Scanner::new(&mut root)?.configuration()?.packages(&owned)?.take();
    copies::reuse(&mut files, &staged.files);
    copies::save(&mut root, &mut files, (&back, Moment::Before), |path, _| {
        scope::is_state(path) || !uncopied.contains(path)
    })?;
    let incomplete = scope::incomplete(&mut root, &files)?;
    Manifest { files, owned, incomplete, ..Manifest::default() }.store(&back, Moment::Before)
}

/// Returns whether dpkg has changed any package of the plan.
fn is_begun(plan: &Plan, have: &[Installed]) -> bool {
    let is_at = |now: Option<&Installed>, version: Option<&String>| {
        let now = now.filter(|now| !now.is_gone());
        now.map(|now| &now.version) == version && now.is_none_or(|now| !now.reinstall)
    };
    !plan
        .packages
        .iter()
        .all(|package| is_at(installed::find(have, package), package.from.as_ref()))
        || !plan
            .removes
            .iter()
            .all(|going| is_at(installed::there(have, going), Some(&going.version)))
}

/// Before an installation is retried, records the files that were changed externally since the last
/// attempt.
pub(crate) fn before_another_attempt(layout: &Layout, id: &PlanId) -> Result<(), PackageError> {
    let Some(mut capture) = Capture::load(layout, id)? else { return Ok(()) };
    let after = capture.after()?;
    let now = capture.scan(&after.files)?;
    capture.before.foreign.extend(differing(&after.files, &now).chain(&after.foreign).cloned());
    capture.before.store(&capture.back, Moment::Before)?;
    durable::remove(&Moment::Start.path(&capture.back))?;
    durable::remove(&Moment::After.path(&capture.back))?;
    durable::sync(&capture.back.join("state"))
}

/// Records the manifest of the files after the installation.
pub(crate) fn after_installation(layout: &Layout, id: &PlanId) -> Result<(), PackageError> {
    Capture::load(layout, id)?.map_or(Ok(()), |mut capture| capture.after().map(drop))
}

/// Deletes a plan's before, after and start manifests with their file copies, for example after a
/// complete rollback.
pub(crate) fn discard(layout: &Layout, id: &PlanId) -> Result<(), PackageError> {
    let back = layout.back(id);
    // Delete the `before` manifest first, because the other manifests are ignored without it.
    state_file::remove(&Moment::Before.path(&back))?;
    durable::remove(&back.join("state"))
}

/// Returns the paths in `/etc` that were changed after a plan was installed. A rollback leaves them
/// unchanged.
pub fn changed_since(layout: &Layout, id: &PlanId) -> Result<Vec<String>, PackageError> {
    let Some(after) = Manifest::load(&layout.back(id), Moment::After)? else {
        return Ok(Vec::new());
    };
    let mut root = Root::new(layout.root());
    let mut scanner = Scanner::new(&mut root)?.configuration()?;
    let now = scanner.take();
    let changed = differing(&after.files, &now).filter(|path| is_within(path, "/etc"));
    let changed: BTreeSet<&String> = changed.filter(|path| !scanner.is_excluded(path)).collect();
    Ok(changed.into_iter().cloned().collect())
}

/// Loads and records the manifests of a plan whose installation has begun.
#[derive(Debug)]
pub(super) struct Capture {
    pub root: Root,
    /// The plan's directory. `rollback_dir` is its subdirectory `back`.
    pub directory: PathBuf,
    pub back: PathBuf,
    pub before: Manifest,
}

impl Capture {
    /// Returns `None` if the plan's installation has not begun, or was begun by a version of
    /// lockkeeper that recorded no manifests.
    pub fn load(layout: &Layout, id: &PlanId) -> Result<Option<Self>, PackageError> {
        let (root, directory, back) = (Root::new(layout.root()), layout.plan(id), layout.back(id));
        let before = Manifest::load(&back, Moment::Before)?;
        Ok(before.map(|before| Self { root, directory, back, before }))
    }

    /// Returns the manifest from after the installation. If it is missing, for example after a
    /// power cut, it is recorded now.
    pub fn after(&mut self) -> Result<Manifest, PackageError> {
        if let Some(after) = Manifest::load(&self.back, Moment::After)? {
            return Ok(after);
        }
        let mut files = self.scan(&Files::new())?;
        copies::save(&mut self.root, &mut files, (&self.back, Moment::After), |path, _| {
            scope::is_state(path)
        })?;
        let foreign = changed_after(&self.directory.join("apply.log"), &self.before.files, &files);
        let after = Manifest { files, foreign, ..Manifest::default() };
        after.store(&self.back, Moment::After)?;
        Ok(after)
    }

    /// Records and returns the manifest for the start of the rollback, with copies of all files
    /// touched since the installation.
    pub fn start(&mut self, after: &Manifest) -> Result<Manifest, PackageError> {
        let manifest = match Manifest::load(&self.back, Moment::Start)? {
            None => {
                let mut files = self.scan(&after.files)?;
                copies::save(
                    &mut self.root,
                    &mut files,
                    (&self.back, Moment::Start),
                    |path, entry| {
                        after.foreign.contains(path)
                            || self.before.foreign.contains(path)
                            || !after
                                .files
                                .get(path)
                                .is_some_and(|then| entry.is_untouched_since(then))
                    },
                )?;
                Manifest { files, ..Manifest::default() }
            }
            // An earlier rollback was interrupted halfway, so only add the files that were changed
            // after the interruption.
            Some(mut manifest) => {
                let mut now = self.scan(&manifest.files)?;
                let foreign =
                    changed_after(&self.directory.join("undo.log"), &manifest.files, &now);
                now.retain(|path, _| foreign.contains(path));
                copies::save(&mut self.root, &mut now, (&self.back, Moment::Start), |_, _| true)?;
                manifest.files.retain(|path, _| !foreign.contains(path));
                manifest.files.extend(now);
                manifest.foreign.extend(foreign);
                manifest
            }
        };
        manifest.store(&self.back, Moment::Start)?;
        Ok(manifest)
    }

    /// Scans all paths that a rollback restores, plus the paths in the `later` manifest.
    fn scan(&mut self, later: &Files) -> Result<Files, PackageError> {
        let scanner =
            Scanner::new(&mut self.root)?.configuration()?.packages(&self.before.owned)?;
        let mut files = scanner.paths(self.before.files.keys().chain(later.keys()))?.take();
        copies::reuse(&mut files, later);
        copies::reuse(&mut files, &self.before.files);
        Ok(files)
    }
}

/// Returns the paths that were changed after the transaction that wrote `log` had stopped.
fn changed_after(log: &Path, earlier: &Files, now: &Files) -> BTreeSet<String> {
    let Ok(last_line) = fs::metadata(log).map(|metadata| metadata.mtime()) else {
        return BTreeSet::new();
    };
    let boot = clock::wall().as_second().saturating_sub_unsigned(clock::since_boot().as_secs());
    let stopped = Some(boot)
        .filter(|boot| *boot > last_line)
        .unwrap_or(i64::MAX)
        .min(last_line + SILENT_SECONDS);
    let is_late = |entry: &Entry| entry.stamp.ctime.0 > stopped;
    let changed = differing(earlier, now).filter(|path| match (now.get(*path), split(path).0) {
        (Some(entry), _) => is_late(entry) && !entry.is_directory(),
        // Only the parent directory's ctime dates a deletion. That does not work for /etc itself,
        // which changes on every boot.
        (None, parent) => parent.starts_with("/etc/") && now.get(parent).is_some_and(is_late),
    });
    changed.cloned().collect()
}
