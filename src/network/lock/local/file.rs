//! The stored format of the local lock, and its file backend. The file is read and replaced as a
//! whole, under a file lock.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File, OpenOptions},
    io,
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    sync::Arc,
};

use lockkeeper_core::{
    lock::{
        history::LockHistoryEntry,
        semaphore::{GroupSemaphore, LockQueueTicket, SEMAPHORE_SCHEMA},
    },
    quarantine::Quarantine,
};
use lockkeeper_fleet::record::NodeRecord;
use lockkeeper_host::state_file;
use serde::{Deserialize, Serialize};

use crate::{
    error::LockStoreError,
    stored::{FencingToken, SharedValue, parse_versioned},
};

/// The number of most recent history entries that are kept for each group.
const MAX_HISTORY_ENTRIES: usize = 500;

/// All persistent data of a local lock store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalLockData {
    /// The version of the stored format, as in `GroupSemaphore::schema`.
    pub schema: u32,
    /// The lock groups, by name.
    pub groups: BTreeMap<String, StoredGroup>,
    /// The most recently issued fencing token.
    pub last_token: FencingToken,
    /// The status records that nodes have published, by node id.
    pub nodes: BTreeMap<String, NodeRecord>,
    /// The tickets of polling clients in queue order, each with the name of its group.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pollers: Vec<(String, LockQueueTicket)>,
    /// The groups whose number of slots the hub's configuration listed when the hub last started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub configured_groups: Option<BTreeSet<String>>,
    #[serde(default, skip_serializing_if = "Quarantine::is_empty")]
    pub quarantine: Quarantine,
    /// The fleet's other shared values, as JSON by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub values: BTreeMap<String, String>,
    /// The number of changes to a hub's database.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<i64>,
}

/// The persistent state of one lock group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredGroup {
    pub slots: GroupSemaphore,
    /// The fencing token of each slot holder, by node id.
    pub tokens: BTreeMap<String, FencingToken>,
    /// The group's lock history, oldest entry first. Shared, because each change copies all groups.
    #[serde(with = "lockkeeper_fleet::record::shared")]
    pub history: Arc<Vec<LockHistoryEntry>>,
}

impl Default for LocalLockData {
    fn default() -> Self {
        Self {
            schema: SEMAPHORE_SCHEMA,
            groups: BTreeMap::new(),
            last_token: 0,
            nodes: BTreeMap::new(),
            pollers: Vec::new(),
            configured_groups: None,
            quarantine: Quarantine::default(),
            values: BTreeMap::new(),
            revision: None,
        }
    }
}

impl LocalLockData {
    /// Parses the stored JSON, and refuses a newer schema. `location` is used in error messages.
    pub fn parse_json(bytes: &[u8], location: &str) -> Result<Self, LockStoreError> {
        parse_versioned(bytes, location)
    }

    pub(super) fn value<T: SharedValue>(&self) -> Result<T, LockStoreError> {
        let parse = |json: &String| parse_versioned(json.as_bytes(), T::NAME);
        self.values.get(T::NAME).map_or_else(|| Ok(T::default()), parse)
    }

    /// Returns the semaphore of `group`, or an empty one if the group is unknown.
    pub(super) fn group_semaphore(&self, group: &str) -> GroupSemaphore {
        self.groups.get(group).map_or_default(|group| group.slots.clone())
    }

    /// Returns the fencing token of the claim's slot in `group`, if it holds one.
    pub(super) fn fencing_token(
        &self,
        group: &str,
        node: &str,
        nonce: &str,
    ) -> Option<FencingToken> {
        let group = self.groups.get(group).filter(|group| group.slots.is_held_by(node, nonce))?;
        Some(group.tokens.get(node).copied().unwrap_or(self.last_token))
    }

    /// Stores changed semaphores and appends their history entries. A new holder gets the next
    /// fencing token, which is the same in all groups.
    pub(super) fn store_changed_semaphores(
        &mut self,
        changes: BTreeMap<String, (GroupSemaphore, LockHistoryEntry)>,
    ) {
        let token = self.last_token + 1;
        for (name, (slots, entry)) in changes {
            let group = self.groups.entry(name).or_default();
            group.tokens.retain(|node, _| slots.holder(node).is_some());
            for holder in &slots.holders {
                if group.slots.holder(&holder.node).is_none() {
                    self.last_token = token;
                    group.tokens.insert(holder.node.clone(), token);
                }
            }
            group.slots = slots;
            let history = Arc::make_mut(&mut group.history);
            history.push(entry);
            history.drain(..history.len().saturating_sub(MAX_HISTORY_ENTRIES));
        }
    }
}

/// Reads the lock file. A missing file counts as a store without groups.
///
/// # Errors
/// `Unusable` if the file cannot be read or parsed.
pub(super) fn read_lock_data(path: &Path) -> Result<LocalLockData, LockStoreError> {
    match fs::read(path) {
        Ok(bytes) => parse_versioned(&bytes, &path.display().to_string()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(LocalLockData::default()),
        Err(error) => Err(LockStoreError::Unusable {
            message: format!("cannot read {}: {error}", path.display()),
        }),
    }
}

/// Applies `edit` to the lock file while excluding other processes. Writes nothing if the data is
/// unchanged.
///
/// # Errors
/// Any error from `edit`; `Unusable` if the file cannot be parsed; `Unreachable` if it cannot be
/// written, because a full disk may have space later.
pub(super) fn update_lock_data<T>(
    path: &Path,
    edit: impl FnOnce(&mut LocalLockData) -> Result<T, LockStoreError>,
) -> Result<T, LockStoreError> {
    let failed = |error: io::Error| LockStoreError::Unreachable {
        message: format!("cannot write {}: {error}", path.display()),
    };
    let _lock = flock_companion_file(path).map_err(failed)?;
    let before = read_lock_data(path)?;
    let mut content = before.clone();
    let result = edit(&mut content)?;
    if content != before {
        let text = serde_json::to_vec(&content).map_err(|error| failed(error.into()))?;
        state_file::replace_file_atomically(path, &text, 0o644).map_err(failed)?;
    }
    Ok(result)
}

/// Locks a separate `.lock` file, because the data file itself gets replaced. Read access suffices,
/// so it does not matter which user created the lock file.
fn flock_companion_file(path: &Path) -> io::Result<File> {
    let lock_path = path_with_suffix(path, ".lock");
    let file = match File::open(&lock_path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            OpenOptions::new().write(true).create(true).truncate(false).mode(0o644).open(&lock_path)
        }
        found => found,
    }?;
    file.lock()?;
    Ok(file)
}

fn path_with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unchanged_data_is_not_written() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("slots.json");
        update_lock_data(&path, |_| Ok(())).unwrap();
        assert!(!path.exists());
        update_lock_data(&path, |c| {
            c.last_token = 3;
            Ok(())
        })
        .unwrap();
        assert_eq!(read_lock_data(&path).unwrap().last_token, 3);
    }

    #[test]
    fn newer_or_unparsable_file_is_not_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("slots.json");
        for text in [r#"{"schema":9}"#, "", "not json"] {
            fs::write(&path, text).unwrap();
            let error = update_lock_data(&path, |c| {
                c.last_token = 3;
                Ok(())
            });
            assert!(matches!(error, Err(LockStoreError::Unusable { .. })), "{text:?}");
            assert_eq!(fs::read_to_string(&path).unwrap(), text);
        }
    }

    #[test]
    fn missing_directory_error_names_the_path() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("none/slots.json");
        let error = update_lock_data(&path, |_| Ok(())).unwrap_err();
        assert!(error.to_string().starts_with(&format!("cannot write {}", path.display())));
    }
}
