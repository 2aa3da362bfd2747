//! Stores the status records of a hub's clients, in memory and in one file each next to the
//! embedded database.
//!
//! The records are kept out of the database so that their number does not slow down the lock. They
//! are not synced to disk, because a machine sends its record again with its next check.

use std::{
    collections::BTreeMap,
    fs, io,
    path::PathBuf,
    sync::{Mutex, MutexGuard, PoisonError},
};

use jiff::{SignedDuration, Timestamp};
use lockkeeper_core::{
    digest::hex,
    fleet::{overview::Machine, record::Relayed},
};
use sha2::{Digest as _, Sha256};

use crate::error::StoreError;

const KEPT: SignedDuration = SignedDuration::from_hours(30 * 24);
/// Limits the number of records, so that clients that invent ids cannot fill memory and disk.
const MOST: usize = 20_000;

/// The status records of a hub's clients, by node id.
#[derive(Debug)]
pub(crate) struct Clients {
    folder: PathBuf,
    records: Mutex<BTreeMap<String, Relayed>>,
}

impl Clients {
    pub(super) fn open(folder: PathBuf) -> Self {
        let files = fs::read_dir(&folder).into_iter().flatten().flatten();
        let read = |file: fs::DirEntry| {
            serde_json::from_slice::<Relayed>(&fs::read(file.path()).ok()?).ok()
        };
        let records =
            files.filter_map(read).map(|relayed| (relayed.node.clone(), relayed)).collect();
        Self { folder, records: Mutex::new(records) }
    }

    pub fn keep(&self, relayed: Relayed) -> Result<(), StoreError> {
        let mut records = self.records();
        if !records.contains_key(&relayed.node) {
            // Delete expired records occasionally, as new machines are added.
            if records.len().is_multiple_of(100) {
                records
                    .retain(|node, old| is_kept(old, relayed.heard) || self.remove(node).is_err());
            }
            if records.len() >= MOST {
                return Err(StoreError::Unusable {
                    what: format!("the embedded store keeps at most {MOST} records"),
                });
            }
        }
        let written = fs::create_dir_all(&self.folder)
            .and_then(|()| fs::write(self.file(&relayed.node), serde_json::to_vec(&relayed)?));
        records.insert(relayed.node.clone(), relayed);
        written.map_err(|error| self.failed(&error))
    }

    pub fn forget(&self, node: &str) -> Result<(), StoreError> {
        self.records().remove(node);
        self.remove(node)
    }

    pub fn get(&self, node: &str) -> Option<Relayed> {
        self.records().get(node).cloned()
    }

    pub fn machines(&self, now: Timestamp) -> BTreeMap<String, Machine> {
        let machine = |relayed: &Relayed| (relayed.node.clone(), Machine::relayed(relayed, now));
        self.records().values().filter(|relayed| is_kept(relayed, now)).map(machine).collect()
    }

    fn remove(&self, node: &str) -> Result<(), StoreError> {
        match fs::remove_file(self.file(node)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(self.failed(&error)),
            _ => Ok(()),
        }
    }

    /// Returns the path of a node's record. A node id may be any text, so the file is named after
    /// its digest.
    fn file(&self, node: &str) -> PathBuf {
        self.folder.join(hex(&Sha256::digest(node)))
    }

    fn failed(&self, error: &io::Error) -> StoreError {
        StoreError::Unreachable {
            what: format!("cannot write in {}: {error}", self.folder.display()),
        }
    }

    fn records(&self) -> MutexGuard<'_, BTreeMap<String, Relayed>> {
        self.records.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn is_kept(relayed: &Relayed, now: Timestamp) -> bool {
    now.duration_since(relayed.heard) < KEPT
}
