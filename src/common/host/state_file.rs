//! Reads and writes JSON state files that survive a power cut. A new version is written next to the
//! old one, synced, and renamed over it.

use std::{
    fs::{self, File, Permissions},
    io::{self, Read, Write as _},
    os::unix::fs::{OpenOptionsExt, PermissionsExt as _, fchown},
    path::{Path, PathBuf},
};

use rustix::{
    fs::{CWD, FallocateFlags, RenameFlags, renameat_with},
    io::Errno,
};
use serde::{Serialize, de::DeserializeOwned};

/// A state file could not be written or read. After a failed write, the file holds either the old
/// or the new document, never a partial one.
#[derive(Debug, thiserror::Error)]
pub enum StateFileError {
    /// A file system operation failed.
    #[error("cannot {action} {path}")]
    Io {
        /// The operation that failed: `write`, `read` or `remove`.
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    /// The file is not valid JSON of the expected shape. It is not taken as missing, because the
    /// machine may be in the middle of an update.
    #[error(
        "{path} is damaged ({why}): see that this machine works, then delete that file to go on \
         without what it recorded"
    )]
    Damaged { path: PathBuf, why: serde_json::Error },
    /// A newer lockkeeper wrote the file. It is rejected, because guessing at its meaning could
    /// lose data.
    #[error(
        "{path} has schema {found}, but this version of lockkeeper only reads schemas up to {newest}"
    )]
    NewerSchema {
        path: PathBuf,
        /// The schema version in the file.
        found: u64,
        /// The newest schema version that this program supports.
        newest: u32,
    },
}

fn state_file_io_error(
    action: &'static str,
    path: &Path,
) -> impl FnOnce(io::Error) -> StateFileError {
    move |source| StateFileError::Io { action, path: path.to_owned(), source }
}

/// Writes `document` atomically and durably. Once this returns, the document survives a power cut.
/// If it fails or is interrupted, the old document is intact.
///
/// The document must have a numeric `schema` field at the top level, see [`read_state_file`].
pub fn write_state_file<T: Serialize>(path: &Path, document: &T) -> Result<(), StateFileError> {
    serialize_document(document)
        .and_then(|text| replace_file_atomically(path, &text, 0o640))
        .map_err(state_file_io_error("write", path))
}

/// Writes a document that changes often and must stay writable on a full disk. Each version
/// overwrites a spare file that is already allocated, which is then swapped with the current file.
pub fn write_state_file_in_place<T: Serialize>(
    path: &Path,
    document: &T,
) -> Result<(), StateFileError> {
    serialize_document(document)
        .and_then(|text| write_spare_and_swap(path, text))
        .map_err(state_file_io_error("write", path))
}

fn serialize_document<T: Serialize>(document: &T) -> io::Result<Vec<u8>> {
    let mut text = serde_json::to_vec_pretty(document)?;
    text.push(b'\n');
    Ok(text)
}

/// A spare file is padded to twice the document's size, and at least to this size, so that the
/// document can grow.
const MIN_SPARE_FILE_BYTES: usize = 16 << 10;

fn write_spare_and_swap(path: &Path, mut text: Vec<u8>) -> io::Result<()> {
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(".spare");
    let spare = path.with_file_name(name);
    let open_spare =
        || File::options().write(true).create(true).truncate(false).mode(0o640).open(&spare);
    let mut file = open_spare()?;
    let allocated = usize::try_from(file.metadata()?.len()).unwrap_or(usize::MAX);
    // Pad with spaces, which JSON ignores. Truncating the file would give up its allocated blocks.
    let padded_len = if text.len() <= allocated {
        allocated
    } else {
        (text.len() * 2).max(MIN_SPARE_FILE_BYTES)
    };
    text.resize(padded_len, b' ');
    if let Err(error) = file.write_all(&text) {
        if allocated == 0 {
            fs::remove_file(&spare)?;
        }
        return Err(error);
    }
    file.sync_all()?;
    match renameat_with(CWD, &spare, CWD, path, RenameFlags::EXCHANGE) {
        // The target does not exist yet, or the file system does not support `RENAME_EXCHANGE`.
        Err(Errno::NOENT | Errno::INVAL | Errno::NOSYS) => fs::rename(&spare, path)?,
        exchanged => exchanged?,
    }
    fsync_parent_dir(path)?;
    // The next write needs its space now: the disk may be full by then.
    if !fs::metadata(&spare).is_ok_and(|old| old.len() >= text.len() as u64) {
        let _ = open_spare().and_then(|mut next| next.write_all(&text));
    }
    Ok(())
}

/// Reserves some disk space in `dir`, which [`write`] releases when the disk is full.
pub fn reserve_emergency_disk_space(dir: &Path) {
    let path = dir.join(DISK_RESERVE_FILE_NAME);
    if path.exists() {
        return;
    }
    let made = File::create(&path).and_then(|file| {
        rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, DISK_RESERVE_BYTES)?;
        file.sync_all()
    });
    if let Err(error) = made {
        let _ = fs::remove_file(&path);
        tracing::debug!("cannot reserve disk space in {}: {error}", dir.display());
    }
}

const DISK_RESERVE_FILE_NAME: &str = ".reserve";
const DISK_RESERVE_BYTES: u64 = 128 << 10;

/// Releases the disk space reserved in the directory of `path`, or in a nearby parent. Returns
/// whether there was any.
#[must_use]
pub fn free_reserved_disk_space(path: &Path) -> bool {
    let dirs = path.ancestors().skip(1).take(4);
    dirs.map(|dir| dir.join(DISK_RESERVE_FILE_NAME)).any(|reserve| fs::remove_file(reserve).is_ok())
}

/// Returns whether the error means that the disk is full, over quota or read-only.
#[must_use]
pub fn is_disk_full_or_read_only(error: &io::Error) -> bool {
    use io::ErrorKind::{QuotaExceeded, ReadOnlyFilesystem, StorageFull};
    matches!(error.kind(), StorageFull | QuotaExceeded | ReadOnlyFilesystem)
}

impl StateFileError {
    /// Returns whether a write failed because the disk is full, over quota or read-only.
    #[must_use]
    pub fn is_disk_full_or_read_only(&self) -> bool {
        matches!(self, Self::Io { action: "write", source, .. } if is_disk_full_or_read_only(source))
    }
}

/// Reads a state file, or returns `None` if it does not exist. `newest` is the newest schema
/// version that the caller supports.
pub fn read_state_file<T: DeserializeOwned>(
    path: &Path,
    newest: u32,
) -> Result<Option<T>, StateFileError> {
    let text = match fs::read(path) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(state_file_io_error("read", path)(error)),
    };
    let damaged = |why| StateFileError::Damaged { path: path.to_owned(), why };
    let header: SchemaHeader = serde_json::from_slice(&text).map_err(damaged)?;
    if header.schema > u64::from(newest) {
        return Err(StateFileError::NewerSchema {
            path: path.to_owned(),
            found: header.schema,
            newest,
        });
    }
    serde_json::from_slice(&text).map(Some).map_err(damaged)
}

/// Removes a state file durably. A missing file is not an error.
pub fn remove_state_file(path: &Path) -> Result<(), StateFileError> {
    match fs::remove_file(path) {
        Ok(()) => fsync_parent_dir(path).map_err(state_file_io_error("remove", path)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(state_file_io_error("remove", path)(error)),
    }
}

#[derive(serde::Deserialize)]
struct SchemaHeader {
    schema: u64,
}

/// Returns the temporary file for `path`. The name is fixed, so the next write overwrites any
/// leftover from a power cut.
fn temporary_path_for_atomic_write(path: &Path) -> PathBuf {
    let mut name = std::ffi::OsString::from(".");
    name.push(path.file_name().unwrap_or_default());
    name.push(".new");
    path.with_file_name(name)
}

/// Replaces a file's content with `text`, atomically and durably. `mode` sets the permissions of
/// the new file.
pub fn replace_file_atomically(path: &Path, mut text: &[u8], mode: u32) -> io::Result<()> {
    let full_text = text;
    match replace_file_from_reader(path, &mut text, mode) {
        Err(error) if is_disk_full_or_read_only(&error) && free_reserved_disk_space(path) => {
            replace_file_from_reader(path, &mut &*full_text, mode)
        }
        done => done,
    }
}

/// Like [`replace_file_atomically`], but takes the content from a reader.
pub fn replace_file_from_reader(path: &Path, source: &mut impl Read, mode: u32) -> io::Result<()> {
    let temporary = temporary_path_for_atomic_write(path);
    let mut file =
        File::options().write(true).create(true).truncate(true).mode(mode).open(&temporary)?;
    io::copy(source, &mut file)?;
    file.sync_all()?;
    fs::rename(&temporary, path)?;
    fsync_parent_dir(path)
}

/// Like [`replace_file_atomically`], but the file has exactly `mode`, whatever the umask is, and the
/// group `gid` before it gets its name. Until then only its owner can read it.
pub fn replace_file_with_group(
    path: &Path,
    content: &[u8],
    mode: u32,
    gid: Option<u32>,
) -> io::Result<()> {
    let temporary = temporary_path_for_atomic_write(path);
    let _ = fs::remove_file(&temporary);
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(&temporary)?;
    file.write_all(content)?;
    fchown(&file, None, gid)?;
    file.set_permissions(Permissions::from_mode(mode))?;
    file.sync_all()?;
    fs::rename(&temporary, path)?;
    fsync_parent_dir(path)
}

/// Syncs the parent directory of `path`, which makes the file's creation or removal durable.
pub fn fsync_parent_dir(path: &Path) -> io::Result<()> {
    let dir = match path.parent() {
        Some(dir) if !dir.as_os_str().is_empty() => dir,
        _ => Path::new("."),
    };
    File::open(dir)?.sync_all()
}

#[cfg(test)]
mod tests {
    use std::{
        ffi::OsStr,
        os::unix::{ffi::OsStrExt, fs::MetadataExt},
    };

    use serde::Deserialize;

    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct TestDocument {
        schema: u32,
        text: String,
    }

    fn sample_document(text: &str) -> TestDocument {
        TestDocument { schema: 2, text: text.to_owned() }
    }

    fn temporary_state_path() -> (tempfile::TempDir, PathBuf) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state.json");
        (dir, path)
    }

    fn read_document(path: &Path) -> TestDocument {
        read_state_file(path, 2).unwrap().unwrap()
    }

    #[test]
    fn document_round_trips_and_leaves_no_temporary_file() {
        let (dir, path) = temporary_state_path();
        assert!(read_state_file::<TestDocument>(&path, 2).unwrap().is_none());
        write_state_file(&path, &sample_document("one")).unwrap();
        write_state_file(&path, &sample_document("two")).unwrap();
        assert_eq!(read_document(&path), sample_document("two"));
        let names: Vec<_> =
            fs::read_dir(dir.path()).unwrap().map(|e| e.unwrap().file_name()).collect();
        assert_eq!(names, ["state.json"]);
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o007, 0);
    }

    #[test]
    fn write_in_place_needs_no_new_disk_space() {
        let (dir, path) = temporary_state_path();
        write_state_file(&path, &sample_document("of an older release")).unwrap();
        write_state_file_in_place(&path, &sample_document("one")).unwrap();
        let files = || -> Vec<_> {
            let names = ["state.json", "state.json.spare"].map(|name| dir.path().join(name));
            let mut files: Vec<_> = names
                .iter()
                .map(|name| fs::metadata(name).unwrap())
                .map(|m| (m.ino(), m.len()))
                .collect();
            files.sort_unstable();
            files
        };
        let before = files();
        assert!(before.iter().all(|(_, size)| *size == MIN_SPARE_FILE_BYTES as u64), "{before:?}");
        for text in ["two", &"x".repeat(MIN_SPARE_FILE_BYTES - 100), "three"] {
            write_state_file_in_place(&path, &sample_document(text)).unwrap();
            assert_eq!(read_document(&path), sample_document(text));
            assert_eq!(files(), before, "a file was created or changed its size");
        }
    }

    #[test]
    fn partial_temporary_file_is_ignored_and_overwritten() {
        let (_dir, path) = temporary_state_path();
        write_state_file(&path, &sample_document("old")).unwrap();
        fs::write(
            temporary_path_for_atomic_write(&path),
            b"{\"schema\": 2, \"text\": \"a much longer text, to",
        )
        .unwrap();
        assert_eq!(read_document(&path), sample_document("old"));
        write_state_file(&path, &sample_document("new")).unwrap();
        assert_eq!(read_document(&path), sample_document("new"));
        assert!(!temporary_path_for_atomic_write(&path).exists());
    }

    #[test]
    fn a_write_that_fails_leaves_the_old_document() {
        let (_dir, path) = temporary_state_path();
        write_state_file(&path, &sample_document("old")).unwrap();
        // A directory in place of the temporary file makes the write fail.
        fs::create_dir(temporary_path_for_atomic_write(&path)).unwrap();
        let not_utf8 = Path::new(OsStr::from_bytes(b"\xff"));
        for written in [
            write_state_file(&path, &sample_document("new")),
            write_state_file(&path, &not_utf8),
            write_state_file_in_place(&path, &not_utf8),
        ] {
            let error = written.unwrap_err();
            assert!(matches!(error, StateFileError::Io { action: "write", .. }), "{error:?}");
        }
        assert_eq!(read_document(&path), sample_document("old"));
    }

    #[test]
    fn a_newer_schema_is_refused_even_when_its_shape_is_unknown() {
        let (_dir, path) = temporary_state_path();
        fs::write(&path, r#"{"schema": 3, "words": ["of", "tomorrow"]}"#).unwrap();
        let error = read_state_file::<TestDocument>(&path, 2).unwrap_err();
        assert!(
            matches!(error, StateFileError::NewerSchema { found: 3, newest: 2, .. }),
            "{error:?}"
        );
    }

    #[test]
    fn truncated_or_foreign_document_is_reported_as_damaged() {
        let (_dir, path) = temporary_state_path();
        for text in
            ["", "{\"schema\": 2, \"te", "[]", "{\"text\": \"no schema\"}", "{\"schema\": 2}"]
        {
            fs::write(&path, text).unwrap();
            let error = read_state_file::<TestDocument>(&path, 2).unwrap_err();
            assert!(matches!(error, StateFileError::Damaged { .. }), "{text}: {error:?}");
            assert!(error.to_string().contains("then delete that file"), "{text}: {error:?}");
        }
    }

    #[test]
    fn removing_is_idempotent() {
        let (_dir, path) = temporary_state_path();
        write_state_file(&path, &sample_document("one")).unwrap();
        remove_state_file(&path).unwrap();
        remove_state_file(&path).unwrap();
        assert!(!path.exists());
    }
}
