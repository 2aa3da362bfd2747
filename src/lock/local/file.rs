//! The stored format of the local lock, and its file backend. The file is read and replaced as a
//! whole, under a file lock.

use std::{
    collections::BTreeMap,
    fs::{self, File, OpenOptions},
    io,
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
};

use lockkeeper_core::{
    fleet::record::NodeRecord,
    lock::{
        history::Entry,
        semaphore::{SCHEMA, Slots, Ticket},
    },
};
use lockkeeper_host::state_file;
use serde::{Deserialize, Serialize};

use crate::{
    error::StoreError,
    stored::{Token, parse},
};

/// The number of most recent history entries that are kept for each group.
const KEPT: usize = 500;

/// All persistent data of a local lock store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Content {
    /// The version of the stored format, as in [`Slots::schema`].
    pub schema: u32,
    /// The lock groups, by name.
    pub groups: BTreeMap<String, Group>,
    /// The most recently issued fencing token.
    pub last_token: Token,
    /// The status records that nodes have published, by node id.
    pub nodes: BTreeMap<String, NodeRecord>,
    /// The tickets of polling clients in queue order, each with the name of its group.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pollers: Vec<(String, Ticket)>,
}

/// The persistent state of one lock group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Group {
    pub slots: Slots,
    /// The fencing token of each slot holder, by node id.
    pub tokens: BTreeMap<String, Token>,
    /// The group's lock history, oldest entry first.
    pub history: Vec<Entry>,
}

impl Default for Content {
    fn default() -> Self {
        Self {
            schema: SCHEMA,
            groups: BTreeMap::new(),
            last_token: 0,
            nodes: BTreeMap::new(),
            pollers: Vec::new(),
        }
    }
}

impl Content {
    /// Parses the stored JSON, and refuses a newer schema. `location` is used in error messages.
    pub fn parse(bytes: &[u8], place: &str) -> Result<Self, StoreError> {
        parse(bytes, place)
    }

    /// Returns the semaphore of `group`, or an empty one if the group is unknown.
    pub(super) fn slots(&self, group: &str) -> Slots {
        self.groups.get(group).map(|group| group.slots.clone()).unwrap_or_default()
    }

    /// Returns the fencing token of the claim's slot in `group`, if it holds one.
    pub(super) fn token(&self, group: &str, node: &str, nonce: &str) -> Option<Token> {
        let group = self.groups.get(group).filter(|group| group.slots.held_by(node, nonce))?;
        Some(group.tokens.get(node).copied().unwrap_or(self.last_token))
    }

    /// Stores changed semaphores and appends their history entries. A new holder gets the next
    /// fencing token, which is the same in all groups.
    pub(super) fn set(&mut self, changes: BTreeMap<String, (Slots, Entry)>) {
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
            group.history.push(entry);
            let old = group.history.len().saturating_sub(KEPT);
            group.history.drain(..old);
        }
    }
}

/// Reads the lock file. A missing file counts as a store without groups.
///
/// # Errors
/// `Unusable` if the file cannot be read or parsed.
pub(super) fn read(path: &Path) -> Result<Content, StoreError> {
    match fs::read(path) {
        Ok(bytes) => parse(&bytes, &path.display().to_string()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Content::default()),
        Err(error) => {
            Err(StoreError::Unusable { what: format!("cannot read {}: {error}", path.display()) })
        }
    }
}

/// Applies `edit` to the lock file while excluding other processes. Writes nothing if the data is
/// unchanged.
///
/// # Errors
/// Any error from `edit`; `Unusable` if the file cannot be parsed; `Unreachable` if it cannot be
/// written, because a full disk may have space later.
pub(super) fn change<T>(
    path: &Path,
    edit: impl FnOnce(&mut Content) -> Result<T, StoreError>,
) -> Result<T, StoreError> {
    let failed = |error: io::Error| StoreError::Unreachable {
        what: format!("cannot write {}: {error}", path.display()),
    };
    let _alone = lock(path).map_err(failed)?;
    let before = read(path)?;
    let mut content = before.clone();
    let answer = edit(&mut content)?;
    if content != before {
        let text = serde_json::to_vec(&content).map_err(|error| failed(error.into()))?;
        state_file::replace(path, &text, 0o644).map_err(failed)?;
    }
    Ok(answer)
}

/// Locks a separate `.lock` file, because the data file itself gets replaced. Read access suffices,
/// so it does not matter which user created the lock file.
fn lock(path: &Path) -> io::Result<File> {
    let beside = suffixed(path, ".lock");
    let file = match File::open(&beside) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            OpenOptions::new().write(true).create(true).truncate(false).mode(0o644).open(&beside)
        }
        found => found,
    }?;
    file.lock()?;
    Ok(file)
}

fn suffixed(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_that_changes_nothing_does_not_write() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("slots.json");
        change(&path, |_| Ok(())).unwrap();
        assert!(!path.exists());
        change(&path, |c| {
            c.last_token = 3;
            Ok(())
        })
        .unwrap();
        assert_eq!(read(&path).unwrap().last_token, 3);
    }

    #[test]
    fn a_file_of_a_newer_schema_or_of_another_kind_is_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("slots.json");
        for text in [r#"{"schema":9}"#, "", "not json"] {
            fs::write(&path, text).unwrap();
            let error = change(&path, |c| {
                c.last_token = 3;
                Ok(())
            });
            assert!(matches!(error, Err(StoreError::Unusable { .. })), "{text:?}");
            assert_eq!(fs::read_to_string(&path).unwrap(), text);
        }
    }

    #[test]
    fn a_directory_that_is_not_there_is_told_with_the_path() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("none/slots.json");
        let error = change(&path, |_| Ok(())).unwrap_err();
        assert!(error.to_string().starts_with(&format!("cannot write {}", path.display())));
    }
}
