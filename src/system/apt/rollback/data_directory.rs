//! Notices that a directory's data has been moved aside or deleted, by comparing the directory with
//! an earlier sample of its files. It never reads or changes a file.

use std::{
    cell::LazyCell,
    collections::{BTreeSet, VecDeque},
    fs::{self, Metadata},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    time::SystemTime,
};

use jiff::Timestamp;
use lockkeeper_host::clock;
use serde::{Deserialize, Serialize};

/// A sample has the entries nearest to the top, up to this number.
const MAX_SAMPLED_ENTRIES: usize = 2000;
/// Besides the directory's neighbours, the places to which scripts move data.
const PLACES_FOR_OLD_DATA: [&str; 3] = ["var/backups", "var/tmp", "tmp"];

/// A sample of the files in a directory.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct DataDirectory {
    /// The path on the managed system, which may be a symbolic link.
    pub path: String,
    /// The location that the path led to.
    pub location: PathBuf,
    taken: SystemTime,
    /// When the rollback ended. A file that is created later has been put back from a copy.
    pub ended: Option<SystemTime>,
    /// The directory itself, then its entries with relative paths, parents first.
    entries: Vec<Entry>,
    /// The entries that existed in the places to which data might be moved.
    neighbours: BTreeSet<PathBuf>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Entry {
    path: PathBuf,
    inode: u64,
    /// Tells a file from a later one that has got the same inode number.
    born: Option<SystemTime>,
    /// `None` for a directory.
    bytes: Option<u64>,
}

impl Entry {
    fn new(path: PathBuf, metadata: &Metadata) -> Self {
        let bytes = (!metadata.is_dir()).then_some(metadata.len());
        Self { path, inode: metadata.ino(), born: metadata.created().ok(), bytes }
    }

    fn is_same_inode(&self, other: &Self) -> bool {
        (self.inode, self.born) == (other.inode, other.born)
    }
}

/// The bytes of the sampled files in one directory.
#[derive(Default)]
struct Tally<'a> {
    sampled: u64,
    /// The bytes now, of the same files and of any at the same paths.
    intact: u64,
    present: u64,
    largest: Option<&'a Entry>,
}

impl<'a> Tally<'a> {
    /// `pairs` has each sampled entry, with the one that is at its path now.
    fn of(pairs: &[(&'a Entry, Option<Entry>)], directory: &Path) -> Self {
        let mut tally = Self::default();
        for (file, now) in pairs.iter().filter(|(file, _)| file.path.starts_with(directory)) {
            let Some(bytes) = file.bytes else { continue };
            let bytes_now = |now: &Entry| now.bytes.unwrap_or(0);
            tally.sampled += bytes;
            tally.intact += now.as_ref().filter(|now| now.is_same_inode(file)).map_or(0, bytes_now);
            tally.present += now.as_ref().map_or(0, bytes_now);
            tally.largest = tally.largest.filter(|other| other.bytes >= file.bytes).or(Some(file));
        }
        tally
    }
}

/// A directory whose data is no longer where it was.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Displacement {
    pub from: PathBuf,
    /// Where the data is now; `None` if it was not found.
    pub to: Option<PathBuf>,
    /// Whether the directory is still the same, and its files have not left their directories. A service that
    /// rotates or compacts its files looks like that too.
    pub is_in_place: bool,
}

impl DataDirectory {
    /// Samples the files below `path` that `is_data` accepts. Returns `None` if there are none.
    pub fn sample(root: &Path, path: &str, is_data: impl Fn(&Path) -> bool) -> Option<Self> {
        let mut entries = list_tree(&under(root, path));
        entries
            .retain(|entry| entry.bytes.is_none() || is_data(&Path::new(path).join(&entry.path)));
        entries.iter().find(|entry| entry.bytes.unwrap_or(0) > 0)?;
        let location =
            under(root, path).canonicalize().ok().filter(|real| real.to_str().is_some())?;
        Some(Self {
            path: path.to_owned(),
            taken: now(),
            ended: None,
            entries,
            neighbours: list_neighbours(root, path, &location).collect(),
            location,
        })
    }

    /// Takes over changes [in place](Displacement::is_in_place), which a service that has just stopped has made.
    pub fn accept_changes_in_place(&mut self, root: &Path) {
        if self.find_displacement(root).is_some_and(|found| found.is_in_place) {
            let mut now = list_tree(&under(root, &self.path));
            now.retain(|entry| {
                entry.bytes.is_none()
                    || entry.born >= Some(self.taken)
                    || self.entries.iter().any(|old| old.is_same_inode(entry))
            });
            self.entries = now;
        }
    }

    /// Returns the directory, or a part of it, that has lost nine tenths of its data. A service
    /// rewrites and deletes files too. So a part counts only if it was renamed and replaced, or had
    /// most of the data.
    pub fn find_displacement(&self, root: &Path) -> Option<Displacement> {
        let top = under(root, &self.path);
        let current = |entry: &Entry| {
            let metadata = fs::metadata(top.join(&entry.path)).ok()?;
            let now = Entry::new(entry.path.clone(), &metadata);
            let is_put_back = now.bytes.is_some() && self.ended.is_some() && now.born > self.ended;
            Some(if is_put_back {
                Entry { inode: entry.inode, born: entry.born, ..now }
            } else {
                now
            })
        };
        let pairs: Vec<_> = self.entries.iter().map(|entry| (entry, current(entry))).collect();
        let total = Tally::of(&pairs, Path::new("")).sampled;
        let elsewhere = LazyCell::new(|| self.list_other_places(root));
        pairs.iter().filter(|(entry, _)| entry.bytes.is_none()).find_map(|(directory, now)| {
            let Tally { sampled, intact, present, largest } = Tally::of(&pairs, &directory.path);
            let largest = largest.filter(|_| intact < sampled.div_ceil(10))?;
            let to = find_moved_file(&elsewhere, largest, self.taken);
            let is_same = now.as_ref().is_some_and(|now| now.is_same_inode(directory));
            let has_most = sampled >= total / 2;
            let is_displaced = match (to, now) {
                (None, Some(_)) if is_same && present >= sampled.div_ceil(10) => false,
                _ if directory.path.as_os_str().is_empty() => true,
                (Some(_), Some(_)) => has_most || !is_same,
                (Some(_), None) | (None, Some(_)) => has_most,
                (None, None) => false,
            };
            let old_parent = top.join(&largest.path).with_file_name("");
            let is_in_place =
                is_same && to.is_none_or(|file| file.with_file_name("") == old_parent);
            let mut from =
                Path::new(&self.path).join(to.map_or(&directory.path, |_| &largest.path));
            let mut to = to.map(|file| on_system(root, file));
            // Name what was moved: the two paths without their common end.
            while let Some(to) = to.as_mut().filter(|to| to.file_name() == from.file_name())
                && from != Path::new(&self.path)
            {
                from.pop();
                to.pop();
            }
            let from = from.components().collect();
            is_displaced.then_some(Displacement { from, to, is_in_place })
        })
    }

    /// Returns the new entries, among which moved data may be, with their absolute paths.
    fn list_other_places(&self, root: &Path) -> Vec<Entry> {
        let new = list_neighbours(root, &self.path, &self.location)
            .filter(|path| !self.neighbours.contains(path));
        let top = under(root, &self.path);
        // A script may have replaced a link to the data with a directory.
        let unlinked =
            Some(self.location.clone()).filter(|old| top.canonicalize().ok().as_ref() != Some(old));
        let places = new.chain([top.clone()]).chain(unlinked);
        let with_full_paths = |place: PathBuf| {
            list_tree(&place)
                .into_iter()
                .map(move |entry| Entry { path: place.join(&entry.path), ..entry })
        };
        let is_old = |entry: &Entry| {
            let known = entry.path.strip_prefix(&top).ok();
            known.is_some_and(|path| self.entries.iter().any(|old| old.path == path))
        };
        places.flat_map(with_full_paths).filter(|entry| !is_old(entry)).collect()
    }
}

/// Returns where `file` is among `entries`. A move to another file system keeps only its name,
/// in a file that was created after the sample was `taken`.
fn find_moved_file<'a>(entries: &'a [Entry], file: &Entry, taken: SystemTime) -> Option<&'a Path> {
    let is_copy = |entry: &&Entry| {
        entry.path.file_name() == file.path.file_name()
            && entry.born.is_none_or(|born| born >= taken)
            && entry.bytes >= file.bytes.map(|bytes| bytes / 2)
    };
    let moved = entries.iter().find(|entry| entry.is_same_inode(file));
    Some(&moved.or_else(|| entries.iter().find(is_copy))?.path)
}

/// Lists `top` and the directories and regular files below it, breadth first, on one file system.
fn list_tree(top: &Path) -> Vec<Entry> {
    let Ok(own) = fs::metadata(top) else { return Vec::new() };
    let mut entries = vec![Entry::new(PathBuf::new(), &own)];
    let mut pending = VecDeque::from([PathBuf::new()]);
    while let Some(directory) = pending.pop_front() {
        let children = fs::read_dir(top.join(&directory)).into_iter().flatten().flatten();
        for child in children.take(MAX_SAMPLED_ENTRIES.saturating_sub(entries.len())) {
            let (Ok(name), Ok(metadata)) = (child.file_name().into_string(), child.metadata())
            else {
                continue;
            };
            if metadata.is_dir() && metadata.dev() == own.dev() {
                pending.push_back(directory.join(&name));
            }
            if metadata.is_dir() || metadata.is_file() {
                entries.push(Entry::new(directory.join(name), &metadata));
            }
        }
    }
    entries
}

fn list_neighbours(root: &Path, path: &str, location: &Path) -> impl Iterator<Item = PathBuf> {
    let parents = [under(root, path), location.to_owned()].map(|path| path.with_file_name(""));
    let places: BTreeSet<PathBuf> =
        parents.into_iter().chain(PLACES_FOR_OLD_DATA.map(|place| root.join(place))).collect();
    let children = places.into_iter().filter_map(|place| fs::read_dir(place).ok());
    let children = children.flat_map(|children| children.flatten().take(MAX_SAMPLED_ENTRIES));
    children.map(|child| child.path()).filter(|path| path.to_str().is_some())
}

/// Returns the time in the form that files' birth times have.
pub(super) fn now() -> SystemTime {
    SystemTime::UNIX_EPOCH
        + clock::wall_clock_now().duration_since(Timestamp::UNIX_EPOCH).unsigned_abs()
}

fn under(root: &Path, path: &str) -> PathBuf {
    root.join(path.trim_start_matches('/'))
}

fn on_system(root: &Path, path: &Path) -> PathBuf {
    Path::new("/").join(path.strip_prefix(root).unwrap_or(path))
}

#[cfg(test)]
mod tests {
    use lockkeeper_host::command::HostCommand;

    use super::*;

    #[tokio::test]
    async fn moved_or_deleted_data_is_told_from_a_services_own_work() {
        let fill = "fill() { mkdir -p $(dirname $1); head -c $2 /dev/urandom > $1; }";
        let start = "fill db/main/rows 9000; fill db/main/log 1000; fill db/small/rows 500; fill db/.flag 1; fill other/rows 9000";
        for (script, expected) in [
            ("echo more >> db/main/rows; rm db/main/log", None),
            ("fill db/main/new 8000; mv db/main/new db/main/rows; rm db/main/log", None),
            ("rm -r db/small", None),
            ("cp -a db db.backup", None),
            ("mv db db-2; fill db/main/rows 9000", Some(("db", Some("/var/lib/db-2")))),
            ("cp -a db ../backups/old; rm -r db", Some(("db", Some("/var/backups/old")))),
            ("mkdir old; mv db/* old; fill db/main/rows 9000", Some(("db", Some("/var/lib/old")))),
            (
                "mv db/small db/small.old; fill db/small/rows 500",
                Some(("db/small", Some("/var/lib/db/small.old"))),
            ),
            (
                "rm db/main/log; mv db/main/rows db/main/rows~",
                Some(("db/main/rows", Some("/var/lib/db/main/rows~"))),
            ),
            ("rm -r db; fill db/main/rows 9000", Some(("db", None))),
            ("mv db/main db/old; mkdir db/main", Some(("db/main", Some("/var/lib/db/old")))),
            ("mv other other.old; rm -r db", Some(("db", None))),
            ("rm db/main/*", Some(("db", None))),
            (": > db/main/rows; : > db/main/log", Some(("db", None))),
        ] {
            let root = tempfile::tempdir().unwrap();
            let run = async |script: &str| {
                let script = format!(
                    "set -e; {fill}; cd $0; mkdir -p var/lib var/backups; cd var/lib; {script}"
                );
                HostCommand::new("sh")
                    .args(["-c", &script])
                    .arg(root.path())
                    .output()
                    .await
                    .unwrap();
            };
            run(start).await;
            let mut sample = DataDirectory::sample(root.path(), "/var/lib/db", |_| true).unwrap();
            // Birth times advance in the kernel's ticks.
            run(&format!("sleep 0.02; {script}")).await;
            let expected = expected.map(|(from, to): (_, Option<&str>)| Displacement {
                from: Path::new("/var/lib").join(from),
                to: to.map(PathBuf::from),
                is_in_place: script.contains("db/main/log") || script == "rm db/main/*",
            });
            assert_eq!(sample.find_displacement(root.path()), expected, "{script}");
            let mut stopped = sample.clone();
            stopped.accept_changes_in_place(root.path());
            let lasting = expected.as_ref().filter(|found| !found.is_in_place);
            assert_eq!(
                stopped.find_displacement(root.path()).as_ref(),
                lasting,
                "{script}, by the service"
            );
            sample.ended = Some(now());
            assert_eq!(sample.find_displacement(root.path()), expected, "{script}");
            run(&format!("sleep 0.02; rm -rf db; {start}")).await;
            assert_eq!(sample.find_displacement(root.path()), None, "{script}, then a backup");
        }
    }
}
