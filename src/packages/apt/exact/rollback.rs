//! Restores files and databases during a rollback. Each restore pass can be interrupted at any
//! point, and repeated.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io::Write as _,
    path::PathBuf,
};

use lockkeeper_core::packages::plan::Plan;
use lockkeeper_host::layout::Layout;
use rustix::fs::{FlockOperation, fcntl_lock};

use super::{
    capture::Capture,
    changes::{self, Change},
    copies,
    database::{self, Presence},
    history::History,
    manifest::Entry,
    records::{DIVERSIONS, Format, STATUS},
    root::Root,
    scope::Scanner,
    shared::Merger,
    target::{Decision, Pass, Staying, Targets, Versions},
};
use crate::{
    PackageError,
    apt::{hooks::Hooks, program::program},
};

/// The result of a restore pass, as messages for the administrator.
#[derive(Debug, Default)]
pub struct Report {
    /// One message for each item that could not be restored.
    pub failures: Vec<String>,
    /// One message for each item that was deliberately left unchanged.
    pub notes: Vec<String>,
}

#[derive(Debug)]
pub struct Rollback {
    /// The plan's directory. `rollback_dir` is its subdirectory `back`.
    directory: PathBuf,
    back: PathBuf,
    history: History,
    packages_before: BTreeMap<String, Presence>,
    packages_after: BTreeMap<String, Presence>,
    previous: BTreeMap<String, Option<String>>,
    /// Directories with unsaved data that the update has moved. Each symbolic link is followed by
    /// its target.
    moved: Vec<String>,
}

impl Rollback {
    /// Starts a rollback by recording the current state of the files. Returns `None` if no manifest
    /// was recorded before the installation.
    pub fn begin(layout: &Layout, plan: &Plan) -> Result<Option<Self>, PackageError> {
        let Some(mut capture) = Capture::load(layout, &plan.id)? else { return Ok(None) };
        let after = capture.after()?;
        let start = capture.start(&after)?;
        let Capture { mut root, directory, back, before } = capture;
        let history = History::new(before, after, start);
        let moved =
            history.linked_directories().filter(|path| history.before.incomplete.contains(*path));
        let moved = moved.flat_map(|path| [path.to_owned(), root.resolve(path)]).collect();
        let History { before, after, .. } = &history;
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
            packages_before: database::present(&copies::read(&back, &before.files, STATUS)?),
            packages_after: database::present(&copies::read(&back, &after.files, STATUS)?),
            previous: previous.into_iter().collect(),
            moved,
            history,
            directory,
            back,
        }))
    }

    /// Runs one restore pass. The caller must hold dpkg's lock, and dpkg's journal must be empty.
    pub async fn restore(
        &self,
        layout: &Layout,
        pass: Pass,
        staying: &Staying,
        log: &File,
    ) -> Result<Report, PackageError> {
        let mut root = Root::new(layout.root());
        let now = database::present(&root.read(STATUS).map_err(PackageError::io("read", STATUS))?);
        let versions = Versions {
            before: &self.packages_before,
            after: &self.packages_after,
            now: &now,
            previous: &self.previous,
        };
        let targets = Targets::new(&self.history, &self.moved, pass, staying, versions);
        let (files, shared) = self.compare(&mut root, pass, &targets)?;
        if files.is_empty() && pass == Pass::Configuration {
            return Ok(Report::default());
        }
        // apt's hooks may have to make a read-only /usr writable, or commit /etc.
        let hooks = Hooks::read(layout).await;
        hooks.before(layout, log).await?;
        for change in &files {
            let _ = writeln!(&*log, "lockkeeper: restoring {}", change.path);
        }
        let report = self.apply(layout, &mut root, &targets, &files, &shared);
        hooks.after(layout, log).await?;
        let has_units = files.iter().any(|change| change.path.contains("/systemd/system"));
        if has_units && layout.is_running_system() {
            program(layout, "systemctl").arg("daemon-reload").run_apart(log).await?;
        }
        report
    }

    /// Returns the changes that this pass makes to ordinary files, and the shared files that it
    /// merges.
    fn compare(
        &self,
        root: &mut Root,
        pass: Pass,
        targets: &Targets<'_>,
    ) -> Result<(Vec<Change>, Vec<Shared>), PackageError> {
        let History { before, start, .. } = &self.history;
        let known = || before.files.keys().chain(start.files.keys());
        let mut scanner = Scanner::new(root)?.configuration()?;
        scanner = match pass {
            Pass::Configuration => scanner.paths(known().filter(|path| targets.is_early(path)))?,
            Pass::Everything => scanner.packages(&before.owned)?.paths(known())?,
        };
        let now = scanner.take();
        let paths: BTreeSet<&String> =
            known().chain(now.keys()).filter(|path| !scanner.is_excluded(path)).collect();
        let (mut files, mut shared) = (Vec::new(), Vec::new());
        for path in paths {
            let now = now.get(path);
            match targets.decide(path, now) {
                Decision::Leave => {}
                Decision::Restore(target) => files.extend(Change::between(root, path, now, target)),
                Decision::Merge(format) => {
                    shared.push(Shared { path: path.clone(), format, now: now.cloned() });
                }
            }
        }
        Ok((files, shared))
    }

    /// Applies the changes of a pass. Shared files come last, because whether an account is kept
    /// depends on the files that remain.
    fn apply(
        &self,
        layout: &Layout,
        root: &mut Root,
        targets: &Targets<'_>,
        files: &[Change],
        shared: &[Shared],
    ) -> Result<Report, PackageError> {
        let place = (self.directory.as_path(), self.back.as_path());
        let mut failures = changes::apply(root, place, files)?;
        let mut merger = Merger {
            root,
            back: &self.back,
            history: &self.history,
            targets,
            users: Vec::new(),
            groups: Vec::new(),
        };
        if shared.iter().any(|file| file.path == DIVERSIONS) {
            merger.undo_renames()?;
        }
        if shared.iter().any(|file| file.format == Format::Accounts) {
            merger.find_used_accounts(layout.state())?;
        }
        // passwd(1) and useradd(8) also lock `/etc/.pwd.lock` (see lckpwdf(3)).
        let accounts_lock = File::options().write(true).open(layout.at("etc/.pwd.lock"));
        if let Ok(lock) = &accounts_lock {
            let _ = fcntl_lock(lock, FlockOperation::LockExclusive);
        }
        let mut records = Vec::new();
        for file in shared {
            records.extend(merger.change(&file.path, file.format, file.now.as_ref())?);
        }
        let moved = self
            .moved
            .chunks_exact(2)
            .map(|pair| format!("the update has moved {} to {}, where it stays", pair[0], pair[1]));
        let notes = [moved.collect(), self.history.notes(), merger.notes()?].concat();
        if targets.is_partial {
            failures.push("files that no package owns were not restored".to_owned());
        }
        // Reverse the order, so that dpkg's overrides are removed before the accounts that they
        // name.
        records.reverse();
        failures.extend(changes::apply(root, place, &records)?);
        Ok(Report { failures, notes })
    }
}

/// A file that many packages share, and that is restored record by record.
struct Shared {
    path: String,
    format: Format,
    now: Option<Entry>,
}
