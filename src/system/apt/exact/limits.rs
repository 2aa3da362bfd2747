//! The paths that a rollback neither saves nor restores: those that the administrator names, and
//! those beyond a limit. Service accounts can write to parts of `/etc`, so the limits keep them from
//! filling the disk or delaying an update.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    iter,
    path::Path,
};

use lockkeeper_core::glob::matches_glob;
use serde::{Deserialize, Serialize};

use super::paths::{parent_dirs, percent_encode_bytes};

/// The largest configuration file that is saved. Holes count, because they have to be read.
pub(super) const MAX_FILE_BYTES: u64 = 32 << 20;
/// The most entries and bytes that other users than root may own below one directory of `/etc`.
pub(super) const MAX_USER_ENTRIES: usize = 10_000;
const MAX_USER_BYTES: u64 = 64 << 20;
const MAX_DEPTH: usize = 32;
/// How many skipped paths are named in messages.
const MAX_NAMED_PATHS: usize = 20;

/// The paths that a rollback leaves alone, each with everything below it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct LeftAlone {
    /// The globs of `packages.never_restore`.
    globs: BTreeSet<String>,
    /// The paths that could not be saved, each with the reason.
    skipped: BTreeMap<String, String>,
}

impl LeftAlone {
    /// Reads `packages.never_restore`. An invalid configuration must not stop a rollback, which
    /// still has the globs that its manifests have recorded.
    pub fn configured(root: &Path) -> Self {
        let loaded = lockkeeper_config::load_config(root).into_iter();
        let globs = loaded.flat_map(|loaded| loaded.settings.packages.never_restore);
        let globs =
            globs.map(|glob| percent_encode_bytes(glob.trim_end_matches('/').as_bytes())).collect();
        Self { globs, skipped: BTreeMap::new() }
    }

    #[must_use]
    pub fn and(mut self, other: &Self) -> Self {
        self.globs.extend(other.globs.iter().cloned());
        self.skipped.extend(other.skipped.clone());
        self
    }

    pub fn skip(&mut self, path: &str, why: String) {
        self.skipped.insert(path.to_owned(), why);
    }

    pub fn contains(&self, path: &str) -> bool {
        iter::once(path).chain(parent_dirs(path)).any(|path| {
            self.skipped.contains_key(path)
                || self.globs.iter().any(|glob| matches_glob(glob, path))
        })
    }

    /// Returns a sentence for each path that could not be saved.
    pub fn describe_skipped(&self) -> Vec<String> {
        let is_topmost = |(path, _): &(&String, _)| {
            !parent_dirs(path).any(|parent| self.skipped.contains_key(parent))
        };
        let topmost: Vec<_> = self.skipped.iter().filter(is_topmost).collect();
        let named = topmost.iter().take(MAX_NAMED_PATHS);
        let named = named.map(|(path, why)| format!("{path} is not saved or restored: {why}"));
        let more = topmost.len().saturating_sub(MAX_NAMED_PATHS);
        named.chain((more > 0).then(|| format!("{more} more paths are not saved"))).collect()
    }
}

/// Counts the entries and bytes that other users than root own, for each directory of `/etc`.
#[derive(Debug, Default)]
pub(super) struct Quota(HashMap<String, (usize, u64)>);

impl Quota {
    /// Counts a file of `size` bytes. If that passes a limit, returns the path to skip, and why.
    pub fn charge<'p>(&mut self, path: &'p str, uid: u32, size: u64) -> Option<(&'p str, String)> {
        if size > MAX_FILE_BYTES {
            return Some((path, format!("it is larger than {} MiB", MAX_FILE_BYTES >> 20)));
        }
        if path.matches('/').count() > MAX_DEPTH {
            return Some((path, format!("it is more than {MAX_DEPTH} directories deep")));
        }
        if uid == 0 {
            return None;
        }
        let top = path.match_indices('/').nth(2).map_or(path, |(index, _)| &path[..index]);
        let (entries, bytes) = self.0.entry(top.to_owned()).or_default();
        (*entries, *bytes) = (*entries + 1, *bytes + size);
        let parent = path.rsplit_once('/').map_or(path, |(parent, _)| parent);
        (*entries > MAX_USER_ENTRIES || *bytes > MAX_USER_BYTES).then(|| (parent, over_quota()))
    }
}

pub(super) fn over_quota() -> String {
    let mebibytes = MAX_USER_BYTES >> 20;
    format!(
        "other users than root have more than {MAX_USER_ENTRIES} files or {mebibytes} MiB there"
    )
}
