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
    time::Duration,
};

use jiff::{SignedDuration, Timestamp};
use lockkeeper_core::digest::encode_hex;
use lockkeeper_fleet::record::RelayedRecord;
use sha2::{Digest as _, Sha256};
use tokio::time::Instant;

use crate::{
    document_dir::DocumentDir,
    error::{LockStoreError, MAX_CLIENT_RECORDS, too_many_clients},
};

const HUB_CLIENT_RECORD_RETENTION: SignedDuration = SignedDuration::from_hours(30 * 24);
const DOCUMENT_SWEEP_INTERVAL: Duration = Duration::from_secs(3600);

/// The status records of a hub's clients, by node id.
#[derive(Debug)]
pub(crate) struct HubClientRecords {
    dir: PathBuf,
    records: Mutex<BTreeMap<String, RelayedRecord>>,
    last_document_sweep: Mutex<Option<Instant>>,
}

impl HubClientRecords {
    pub(super) fn open(dir: PathBuf) -> Self {
        let files = fs::read_dir(&dir).into_iter().flatten().flatten();
        let read = |file: fs::DirEntry| {
            serde_json::from_slice::<RelayedRecord>(&fs::read(file.path()).ok()?).ok()
        };
        let records =
            files.filter_map(read).map(|relayed| (relayed.node.clone(), relayed)).collect();
        Self { dir, records: Mutex::new(records), last_document_sweep: Mutex::default() }
    }

    pub fn insert(&self, relayed: RelayedRecord) -> Result<(), LockStoreError> {
        let mut records = self.lock_records();
        if !records.contains_key(&relayed.node) {
            // Delete expired records occasionally, as new machines are added.
            if records.len().is_multiple_of(100) {
                records.retain(|node, old| {
                    is_client_record_within_retention(old, relayed.received_at)
                        || self.remove_file(node).is_err()
                });
            }
            if records.len() >= MAX_CLIENT_RECORDS {
                return Err(too_many_clients());
            }
        }
        let written = fs::create_dir_all(&self.dir).and_then(|()| {
            fs::write(self.record_path(&relayed.node), serde_json::to_vec(&relayed)?)
        });
        records.insert(relayed.node.clone(), relayed);
        written.map_err(|error| self.write_error(&error))
    }

    /// Stores a client's document in `dir`, and occasionally deletes those that no record refers to.
    pub fn put_document(&self, dir: &DocumentDir, text: &str) -> Result<(), LockStoreError> {
        let mut last = self.last_document_sweep.lock().unwrap_or_else(PoisonError::into_inner);
        if last.is_none_or(|at| at.elapsed() > DOCUMENT_SWEEP_INTERVAL) {
            *last = Some(Instant::now());
            let records = self.lock_records();
            let reports = records.values().filter_map(|relayed| relayed.record.report.as_ref());
            dir.retain(&reports.flat_map(|report| report.documents.ids()).collect());
        }
        dir.put(text).map(drop).map_err(|error| self.write_error(&error))
    }

    pub fn forget(&self, node: &str) -> Result<(), LockStoreError> {
        self.lock_records().remove(node);
        self.remove_file(node)
    }

    pub fn get(&self, node: &str) -> Option<RelayedRecord> {
        self.lock_records().get(node).cloned()
    }

    pub fn count(&self) -> usize {
        self.lock_records().len()
    }

    pub fn visit(&self, now: Timestamp, visit: impl FnMut(&RelayedRecord)) {
        let records = self.lock_records();
        records
            .values()
            .filter(|relayed| is_client_record_within_retention(relayed, now))
            .for_each(visit);
    }

    fn remove_file(&self, node: &str) -> Result<(), LockStoreError> {
        match fs::remove_file(self.record_path(node)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(self.write_error(&error)),
            _ => Ok(()),
        }
    }

    /// Returns the path of a node's record. A node id may be any text, so the file is named after
    /// its digest.
    fn record_path(&self, node: &str) -> PathBuf {
        self.dir.join(encode_hex(&Sha256::digest(node)))
    }

    fn write_error(&self, error: &io::Error) -> LockStoreError {
        LockStoreError::Unreachable {
            message: format!("cannot write in {}: {error}", self.dir.display()),
        }
    }

    fn lock_records(&self) -> MutexGuard<'_, BTreeMap<String, RelayedRecord>> {
        self.records.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn is_client_record_within_retention(relayed: &RelayedRecord, now: Timestamp) -> bool {
    now.duration_since(relayed.received_at) < HUB_CLIENT_RECORD_RETENTION
}
