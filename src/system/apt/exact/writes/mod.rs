//! Tells the writes of a transaction from those of other programs, in `/etc` and the other
//! configuration directories.
//!
//! fanotify(7) reports each write with its thread ([`notifications`]), and the kernel's record of
//! forks says whether that thread descends from the transaction ([`lineage`]). Both only observe:
//! no process waits for lockkeeper, or runs differently. See docs/design/packages.md.

mod journal;
mod lineage;
mod notifications;

use std::{
    collections::{BTreeSet, HashMap},
    io,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        mpsc::{self, RecvTimeoutError},
    },
    thread,
    time::Duration,
};

use self::{
    journal::{Journal, Record},
    lineage::Lineage,
    notifications::{Notification, Notifications},
};
pub use self::{
    journal::{Writer, Writes},
    notifications::{Event, parse_events},
};
use super::{
    limits::LeftAlone,
    root::SystemRoot,
    scope::{self, FileScanner},
};
use crate::exact::paths::parent_dirs;

/// How often the kernel's queues are emptied. They hold thousands of entries.
const READ_INTERVAL: Duration = Duration::from_millis(5);

/// Records who writes which path, until it is dropped. The transaction is the thread that has
/// started the watcher, with all that this thread starts.
#[derive(Debug)]
pub(crate) struct WriteWatcher {
    state: Arc<Mutex<State>>,
    /// Dropping this ends the reading thread.
    _running: mpsc::Sender<()>,
}

#[derive(Debug)]
struct State {
    journal: Journal,
    /// `None` if the kernel cannot report the writes.
    observer: Option<Observer>,
}

impl WriteWatcher {
    /// Starts to add to the journal in the file `journal`. Where the kernel cannot report the writes,
    /// the journal says that they are unknown.
    pub(super) fn start(root: &Path, journal: &Path, left_alone: &LeftAlone) -> Self {
        let state = State { journal: Journal::open(journal), observer: None };
        let state = Arc::new(Mutex::new(state));
        let (running, stopped) = mpsc::channel();
        let shared = Arc::clone(&state);
        let reader = thread::Builder::new().spawn(move || {
            while stopped.recv_timeout(READ_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                lock(&shared).read_notifications();
            }
        });
        match reader.and_then(|_| Observer::start(root, left_alone)) {
            Ok(observer) => lock(&state).observer = Some(observer),
            Err(error) => {
                tracing::warn!(
                    "cannot observe who writes to /etc, so a rollback restores only the files that packages own or manage: {error}"
                );
                lock(&state).journal.add(Record::Lost);
            }
        }
        Self { state, _running: running }
    }

    /// Returns the writes so far. Call this only while none of the transaction's programs runs.
    pub(super) fn writes(&self) -> Writes {
        let mut state = lock(&self.state);
        state.settle();
        state.journal.writes().clone()
    }
}

impl Drop for WriteWatcher {
    fn drop(&mut self) {
        let mut state = lock(&self.state);
        state.settle();
        state.journal.add(Record::End);
        state.observer = None;
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

impl State {
    fn read_notifications(&mut self) {
        if let Some(observer) = &mut self.observer
            && observer.read_into(&mut self.journal).is_err()
        {
            self.journal.add(Record::Lost);
        }
    }

    /// A process that outlives the script that has started it is a daemon, and so another program.
    fn settle(&mut self) {
        self.read_notifications();
        let Some(observer) = &self.observer else { return };
        for (process, paths) in &observer.written_by {
            if observer.lineage.is_running_descendant(*process) {
                for path in paths {
                    self.journal.add(Record::Other(path.clone()));
                }
            }
        }
    }
}

#[derive(Debug)]
struct Observer {
    root: PathBuf,
    left_alone: LeftAlone,
    lineage: Lineage,
    notifications: Notifications,
    /// The paths that each of the transaction's processes has written.
    written_by: HashMap<u32, BTreeSet<String>>,
    /// The threads that are renaming a path which another program has written.
    renaming: BTreeSet<u32>,
}

impl Observer {
    fn start(root: &Path, left_alone: &LeftAlone) -> io::Result<Self> {
        let mut observer = Self {
            root: root.to_owned(),
            left_alone: left_alone.clone(),
            lineage: Lineage::start()?,
            notifications: Notifications::default(),
            written_by: HashMap::new(),
            renaming: BTreeSet::new(),
        };
        observer.watch("")?;
        Ok(observer)
    }

    /// Watches the configuration directories at or below `top`, and those that lead to them.
    fn watch(&mut self, top: &str) -> io::Result<()> {
        let mut root = SystemRoot::new(&self.root);
        let scanner = FileScanner::new(&mut root, self.left_alone.clone());
        let found = scanner.and_then(|scanner| scanner.scan_configuration_below(top));
        let files = found.map_err(io::Error::other)?.take_entries();
        let directories = files.iter().filter(|(_, entry)| entry.is_directory());
        let parents = scope::RESTORED_CONFIG_PATHS.into_iter().flat_map(parent_dirs);
        let parents = parents.filter(|parent| parent.starts_with(top));
        let all: BTreeSet<&str> =
            directories.map(|(path, _)| path.as_str()).chain(parents).collect();
        all.into_iter().try_for_each(|path| self.notifications.watch(&mut root, path))
    }

    fn read_into(&mut self, journal: &mut Journal) -> io::Result<()> {
        // A thread is created before it writes, so this order finds every writer of the transaction.
        let (notifications, are_all) = self.notifications.read();
        let are_known = self.lineage.read_forks();
        for notification in notifications {
            self.record(notification, journal)?;
        }
        self.lineage.forget_exited();
        if are_all && are_known { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
    }

    fn record(&mut self, event: Notification, journal: &mut Journal) -> io::Result<()> {
        let Notification { path, thread, .. } = &event;
        if !scope::is_config_path(path) && !scope::leads_to_config_path(path) {
            return Ok(());
        }
        let keeps_foreign_content = event.is_moved_in && self.renaming.remove(thread);
        let process = self.lineage.process_of(*thread).filter(|_| !keeps_foreign_content);
        let Some(process) = process else {
            let record = if event.is_whole_tree { Record::OtherTree } else { Record::Other };
            journal.add(record(event.path));
            return Ok(());
        };
        if event.is_moved_out && journal.writes().has_other_within(path) {
            self.renaming.insert(*thread);
        }
        self.written_by.entry(process).or_default().insert(path.clone());
        if !event.is_whole_tree {
            journal.add(Record::Own(event.path));
            return Ok(());
        }
        journal.add(Record::OwnTree(path.clone()));
        self.watch(path)
    }
}
