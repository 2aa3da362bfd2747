//! Stores the canary records of a hub's clients next to the embedded database, in one file
//! `GROUP@NODE.json` each.
//!
//! They are too large for the database, which is copied with each change. Unlike status records
//! they are synced to disk, because a power cut must not bring back versions that a canary has
//! withdrawn.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use lockkeeper_core::{error::format_error_chain, lock::semaphore::is_valid_lock_group_name};
use lockkeeper_host::{node::is_shell_safe_name, state_file};
use lockkeeper_selection::canary::CanaryVerifiedVersions;

use crate::{error::LockStoreError, stored::parse_versioned};

/// The directory with a hub's canary records.
#[derive(Debug)]
pub(crate) struct CanaryFiles(PathBuf);

impl CanaryFiles {
    pub(super) fn new(dir: PathBuf) -> Self {
        Self(dir)
    }

    /// Returns the group and the node id of every record, sorted.
    pub fn list(&self) -> Result<Vec<(String, String)>, LockStoreError> {
        let entries = match fs::read_dir(&self.0) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.and_then(Iterator::collect::<io::Result<Vec<_>>>),
        };
        let parse_name = |entry: &fs::DirEntry| {
            let name = entry.file_name().into_string().ok()?;
            let (group, node) = name.strip_suffix(".json")?.split_once('@')?;
            Some((group.to_owned(), node.to_owned()))
        };
        let entries = entries.map_err(|error| io_error("read", &self.0, &error))?;
        let mut all: Vec<_> = entries.iter().filter_map(parse_name).collect();
        all.sort();
        Ok(all)
    }

    pub fn nodes(&self, group: &str) -> Result<Vec<String>, LockStoreError> {
        let in_group = self.list()?.into_iter().filter(|(other, _)| other == group);
        Ok(in_group.map(|(_, node)| node).collect())
    }

    pub fn read_group(&self, group: &str) -> Result<Vec<CanaryVerifiedVersions>, LockStoreError> {
        let mut records = Vec::new();
        for node in self.nodes(group)? {
            let path = self.record_path(group, &node)?;
            let bytes = fs::read(&path).map_err(|error| io_error("read", &path, &error))?;
            records.push(parse_versioned(&bytes, &path.display().to_string())?);
        }
        Ok(records)
    }

    /// Stores a record, unless it is unchanged.
    pub fn write(
        &self,
        group: &str,
        node: &str,
        verified: &CanaryVerifiedVersions,
    ) -> Result<(), LockStoreError> {
        let path = self.record_path(group, node)?;
        let write = || -> io::Result<()> {
            let text = serde_json::to_vec(verified)?;
            if fs::read(&path).is_ok_and(|stored| stored == text) {
                return Ok(());
            }
            fs::create_dir_all(&self.0)?;
            state_file::replace_file_atomically(&path, &text, 0o640)
        };
        write().map_err(|error| io_error("write", &path, &error))
    }

    pub fn remove(&self, group: &str, node: &str) -> Result<(), LockStoreError> {
        state_file::remove_state_file(&self.record_path(group, node)?)
            .map_err(|error| LockStoreError::Unreachable { message: format_error_chain(&error) })
    }

    fn record_path(&self, group: &str, node: &str) -> Result<PathBuf, LockStoreError> {
        if is_valid_lock_group_name(group) && is_shell_safe_name(node) {
            return Ok(self.0.join(format!("{group}@{node}.json")));
        }
        let message = format!("{node:?} in group {group:?} is not a valid name for a canary");
        Err(LockStoreError::Unusable { message })
    }
}

fn io_error(action: &str, path: &Path, error: &io::Error) -> LockStoreError {
    LockStoreError::Unreachable { message: format!("cannot {action} {}: {error}", path.display()) }
}
