//! The hub's embedded lock store, which keeps a fleet's semaphores in a redb database. Each change
//! is one durable transaction that writes only the modified entries.

use std::{
    io::{self, Read as _},
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use lockkeeper_fleet::record::NodeRecord;
use lockkeeper_lock::{
    LockStoreError,
    local::{LocalLockData, LocalStore, LockDataEdit, LockDatabase, StoredGroup},
};
use redb::{
    ReadableDatabase as _, ReadableTable as _, StorageBackend as _, TableDefinition,
    backends::InMemoryBackend,
};
use serde::Serialize;

use crate::locked_file::LockedFile;

/// The table of lock groups, as JSON by group name.
const GROUPS_TABLE: TableDefinition<&str, &[u8]> = TableDefinition::new("groups");
/// The table of node records, as JSON by node id.
const NODE_RECORDS_TABLE: TableDefinition<&str, &[u8]> = TableDefinition::new("nodes");
/// The single-row table that holds [`LocalLockData`] without its groups and nodes, as JSON.
const METADATA_TABLE: TableDefinition<(), &[u8]> = TableDefinition::new("rest");

/// Opens or creates the database at `path` as a lock store. No other process may have it open.
/// Clients that were polling before a restart keep their queue positions if they poll again within
/// `ttl`.
///
/// # Errors
/// `Unusable` if the database cannot be opened or parsed.
pub fn open_embedded_lock_store(path: &Path, ttl: Duration) -> Result<LocalStore, LockStoreError> {
    LocalStore::with_database(
        Arc::new(EmbeddedDatabase::open(path)?),
        path.with_extension("machines"),
        ttl,
    )
}

/// An open redb database with a cached copy of its content.
#[derive(Debug)]
struct EmbeddedDatabase {
    path: PathBuf,
    state: Mutex<DatabaseHandleAndCache>,
}

#[derive(Debug)]
struct DatabaseHandleAndCache {
    /// `None` after a failed write: redb accepts no more writes until it is reopened, and only then
    /// is it known whether that write took effect.
    redb: Option<redb::Database>,
    /// The cached content of the database, replaced only once a change is durable.
    content: Arc<LocalLockData>,
    last_write_failed: bool,
}

impl LockDatabase for EmbeddedDatabase {
    fn read_data(&self) -> Result<Arc<LocalLockData>, LockStoreError> {
        Ok(Arc::clone(&self.lock_and_reopen_if_closed()?.content))
    }

    fn edit_data(&self, edit: LockDataEdit<'_>) -> Result<(), LockStoreError> {
        let mut state = self.lock_and_reopen_if_closed()?;
        let mut next = LocalLockData::clone(&state.content);
        edit(&mut next)?;
        if next != *state.content {
            self.commit(&mut state, next)?;
        }
        Ok(())
    }

    fn check_writable(&self) -> Result<(), LockStoreError> {
        let mut state = self.lock_and_reopen_if_closed()?;
        if state.last_write_failed {
            let unchanged = LocalLockData::clone(&state.content);
            self.commit(&mut state, unchanged)?;
        }
        Ok(())
    }
}

impl EmbeddedDatabase {
    fn open(path: &Path) -> Result<Self, LockStoreError> {
        let (redb, content) = open_and_read_database(path)?;
        let state = DatabaseHandleAndCache {
            redb: Some(redb),
            content: Arc::new(content),
            last_write_failed: false,
        };
        Ok(Self { path: path.to_owned(), state: Mutex::new(state) })
    }

    /// Locks the database state, and reopens the database if a failed write has closed it.
    fn lock_and_reopen_if_closed(
        &self,
    ) -> Result<MutexGuard<'_, DatabaseHandleAndCache>, LockStoreError> {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        if state.redb.is_none() {
            let opened = open_and_read_database(&self.path);
            // The database has worked before, so treat the error as temporary: disk space may be
            // freed later.
            let (redb, content) = opened
                .map_err(|error| LockStoreError::Unreachable { message: error.to_string() })?;
            (state.redb, state.content) = (Some(redb), Arc::new(content));
        }
        Ok(state)
    }

    fn commit(
        &self,
        state: &mut DatabaseHandleAndCache,
        mut next: LocalLockData,
    ) -> Result<(), LockStoreError> {
        *next.revision.get_or_insert_default() += 1;
        let written = match &state.redb {
            Some(redb) => write_changed_database_rows(redb, &state.content, &next),
            None => Err(redb::Error::DatabaseClosed),
        };
        state.last_write_failed = written.is_err();
        if let Err(error) = written {
            state.redb = None;
            let what = format!("cannot write {}: {error}", self.path.display());
            return Err(LockStoreError::Unreachable { message: what });
        }
        state.content = Arc::new(next);
        Ok(())
    }
}

/// Opens and verifies the database at `path`, and reads its content.
fn open_and_read_database(path: &Path) -> Result<(redb::Database, LocalLockData), LockStoreError> {
    let location = path.display().to_string();
    let unusable = |error: redb::Error| {
        let what = if is_database_corruption(&error) {
            format!("{}: {error}", corruption_message(path))
        } else {
            format!("cannot open {location}: {error}")
        };
        LockStoreError::Unusable { message: what }
    };
    let file = LockedFile::open(path).map_err(unusable)?;
    let mut bytes = Vec::new();
    (&file.0).read_to_end(&mut bytes).map_err(|error| unusable(error.into()))?;
    verify_last_database_commit(&bytes).map_err(unusable)?;
    drop(bytes);
    let redb =
        redb::Builder::new().create_with_backend(file).map_err(|error| unusable(error.into()))?;
    let content =
        read_all_database_rows(&redb).map_err(unusable)?.parse_into_lock_data(&location)?;
    Ok((redb, content))
}

/// Checks that the last commit is complete. Works on a copy in memory, because redb writes to a
/// file that it opens.
///
/// redb verifies no checksums after a clean shutdown. After a crash it replaces a damaged one-phase commit, as
/// version 0.1 wrote them, by the commit before, which may lack a holder or be empty.
pub(crate) fn verify_last_database_commit(bytes: &[u8]) -> Result<(), redb::Error> {
    /// The repair progress that redb reports only when it is about to discard the last commit.
    const REPAIR_PROGRESS_DISCARDING_COMMIT: std::ops::Range<f64> = 0.25..0.35;
    let copy = InMemoryBackend::new();
    copy.set_len(bytes.len() as u64)?;
    copy.write(0, bytes)?;
    let opened = redb::Builder::new()
        .set_repair_callback(|repair| {
            if REPAIR_PROGRESS_DISCARDING_COMMIT.contains(&repair.progress()) {
                repair.abort();
            }
        })
        .create_with_backend(copy);
    match opened {
        Err(redb::DatabaseError::RepairAborted) => {
            Err(redb::Error::Corrupted("the last commit is incomplete".to_owned()))
        }
        opened => Ok(opened?.check_integrity().map(drop)?),
    }
}

fn is_database_corruption(error: &redb::Error) -> bool {
    match error {
        redb::Error::Corrupted(_) => true,
        redb::Error::Io(error) => {
            [io::ErrorKind::InvalidData, io::ErrorKind::UnexpectedEof].contains(&error.kind())
        }
        _ => false,
    }
}

/// Returns the message for a corrupt database. redb panics on some kinds of corruption, so the
/// hub's panic hook prints this too.
#[must_use]
pub fn corruption_message(path: &Path) -> String {
    format!(
        "cannot open {0}: it is damaged. Restore it from a backup with `lockkeeper-hub restore`; or move the file \
            away, so that the hub creates a new one, which the agents refill. Clients without an agent then lose their slots",
        path.display()
    )
}

fn write_changed_database_rows(
    redb: &redb::Database,
    before: &LocalLockData,
    after: &LocalLockData,
) -> Result<(), redb::Error> {
    let mut transaction = redb.begin_write()?;
    // A power cut cannot leave half of a two-phase commit, so `verify_last_commit` may treat an
    // incomplete commit as corruption.
    transaction.set_two_phase_commit(true);
    {
        let mut groups = transaction.open_table(GROUPS_TABLE)?;
        for (name, group) in &after.groups {
            if before.groups.get(name) != Some(group) {
                groups.insert(name.as_str(), encode_as_json(group).as_slice())?;
            }
        }
        let mut nodes = transaction.open_table(NODE_RECORDS_TABLE)?;
        for (node, record) in &after.nodes {
            if before.nodes.get(node) != Some(record) {
                nodes.insert(node.as_str(), encode_as_json(record).as_slice())?;
            }
        }
        let rest = LocalLockData { groups: [].into(), nodes: [].into(), ..after.clone() };
        transaction.open_table(METADATA_TABLE)?.insert((), encode_as_json(&rest).as_slice())?;
    }
    // By default, a redb commit is durable when it returns.
    transaction.commit()?;
    Ok(())
}

/// All rows of the database, not yet parsed.
#[derive(Default)]
struct RawDatabaseRows {
    groups: Vec<(String, Vec<u8>)>,
    nodes: Vec<(String, Vec<u8>)>,
    metadata: Option<Vec<u8>>,
}

fn read_all_database_rows(redb: &redb::Database) -> Result<RawDatabaseRows, redb::Error> {
    // The tables may not exist yet: the first write creates them.
    let transaction = redb.begin_read()?;
    let rows = |definition| -> Result<Vec<(String, Vec<u8>)>, redb::Error> {
        let table: redb::ReadOnlyTable<&str, &[u8]> = match transaction.open_table(definition) {
            Err(redb::TableError::TableDoesNotExist(_)) => return Ok(Vec::new()),
            table => table?,
        };
        let mut rows = Vec::new();
        for row in table.iter()? {
            let (key, value) = row?;
            rows.push((key.value().to_owned(), value.value().to_vec()));
        }
        Ok(rows)
    };
    let rest = match transaction.open_table(METADATA_TABLE) {
        Err(redb::TableError::TableDoesNotExist(_)) => None,
        table => table?.get(())?.map(|value| value.value().to_vec()),
    };
    Ok(RawDatabaseRows {
        groups: rows(GROUPS_TABLE)?,
        nodes: rows(NODE_RECORDS_TABLE)?,
        metadata: rest,
    })
}

impl RawDatabaseRows {
    fn parse_into_lock_data(self, location: &str) -> Result<LocalLockData, LockStoreError> {
        let mut content = match &self.metadata {
            Some(rest) => LocalLockData::parse_json(rest, location)?,
            None => LocalLockData::default(),
        };
        let bad = |error: serde_json::Error| LockStoreError::Unusable {
            message: format!("{location}: contains data that lockkeeper cannot parse ({error})"),
        };
        for (name, value) in self.groups {
            content
                .groups
                .insert(name, serde_json::from_slice::<StoredGroup>(&value).map_err(bad)?);
        }
        for (node, value) in self.nodes {
            content.nodes.insert(node, serde_json::from_slice::<NodeRecord>(&value).map_err(bad)?);
        }
        Ok(content)
    }
}

/// Serializes a value as JSON. This cannot fail, because the stored values are plain structures
/// with string keys.
fn encode_as_json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::fs::{File, TryLockError};

    use super::*;

    #[test]
    fn changes_persist_after_reopening() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("slots.redb");
        let database = EmbeddedDatabase::open(&path).unwrap();
        let before = std::fs::metadata(&path).unwrap().modified().unwrap();
        database.edit_data(&mut |_| Ok(())).unwrap();
        assert_eq!(std::fs::metadata(&path).unwrap().modified().unwrap(), before, "no write");
        database
            .edit_data(&mut |content| {
                content.last_token = 7;
                content.groups.entry("g".to_owned()).or_default().slots.max = 3;
                Ok(())
            })
            .unwrap();
        let kept = database.read_data().unwrap();
        drop(database);
        assert_eq!(EmbeddedDatabase::open(&path).unwrap().read_data().unwrap(), kept);
        assert_eq!((kept.last_token, kept.groups["g"].slots.max), (7, 3));
    }

    #[test]
    fn a_refused_change_changes_nothing_and_a_second_process_is_kept_out() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("slots.redb");
        let database = EmbeddedDatabase::open(&path).unwrap();
        let refused = database.edit_data(&mut |content| {
            content.last_token = 7;
            Err(LockStoreError::Unusable { message: "no".to_owned() })
        });
        assert!(refused.is_err());
        assert_eq!(database.read_data().unwrap().last_token, 0);
        let error = EmbeddedDatabase::open(&path).unwrap_err();
        assert!(
            error.to_string().starts_with(&format!("cannot open {}", path.display())),
            "{error}"
        );
    }

    #[test]
    fn an_open_database_holds_the_lock_that_every_release_checks() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("slots.redb");
        let _database = EmbeddedDatabase::open(&path).unwrap();
        let locked = File::open(&path).unwrap().try_lock();
        assert!(matches!(locked, Err(TryLockError::WouldBlock)), "{locked:?}");
    }

    #[test]
    fn values_of_a_newer_schema_and_files_of_another_kind_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("slots.redb");
        let redb = redb::Database::create(&path).unwrap();
        let write = redb.begin_write().unwrap();
        write.open_table(METADATA_TABLE).unwrap().insert((), &br#"{"schema":9}"#[..]).unwrap();
        write.commit().unwrap();
        drop(redb);
        let error = EmbeddedDatabase::open(&path).unwrap_err();
        assert!(error.to_string().contains("written by a newer lockkeeper"), "{error}");
        std::fs::write(&path, "not a database").unwrap();
        let error = EmbeddedDatabase::open(&path).unwrap_err();
        assert!(matches!(error, LockStoreError::Unusable { .. }));
        assert!(error.to_string().starts_with(&corruption_message(&path)), "{error}");
    }
}
